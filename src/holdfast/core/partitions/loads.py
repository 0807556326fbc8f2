"""Saves the application's reports of how much work each partition causes, so that the work can
be balanced among processes.

The figures are stored on the server together with the partitions' owners. They remain there after the
reporting process has left.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

from ...errors import Misuse, Unsupported, shown
from ...model import NEVER_S, Turnstile
from ..claim_state import ClaimState
from ..session import Session
from . import intervals
from .assigner import Assigner
from .assignment import BYTES_PER_PARTITION

MAX_LOAD = 1e30
"""The largest value that an application may report as a partition's load. It must fit into a 32-bit float, since
loads are stored that way.
"""

NOTICEABLE = 0.1
"""How much the loads of a process's partitions must change before the process saves them on the server again.

The changes are added up, and must exceed this fraction of the total load that was last saved for those partitions.
"""

CHECKS = 3
"""How many consecutive checks must find the load unevenly spread over the processes before partitions are moved.

Processes save their loads at different times. So a load that rises everywhere looks uneven
until all of them have saved.
"""


class LoadReporter:
    """Tells the server regularly how busy this worker process is. If some workers stay busier than others, it
    has their work redistributed.

    The caller must run `check` at the time ``self.due_at``, and whenever this object calls ``wake``.
    """

    def __init__(self, session: Session, turnstile: Turnstile, assigner: Assigner, wake: Callable[[], None]) -> None:
        self.due_at = NEVER_S
        self._session = session
        self._turnstile = turnstile
        self._assigner = assigner
        self._wake = wake
        # The application's latest report of how busy each partition of the workload is. The key is our lease on the
        # partition, and the value is (partition number, load).
        self._reports: dict[ClaimState, tuple[int, float | None]] = {}
        # This worker holds one lease per partition that it works on. Once we have told the server how busy a partition
        # is, its lease goes in this set. A new lease is missing here, which forces a first report.
        self._stored: set[ClaimState] = set()
        self._uneven_checks = 0

    def report(self, partition: int, claim_state: ClaimState, load: float | None) -> None:
        """Note how busy one ``partition`` of the shared workload is, to be saved on the server later.

        ``load`` is a number in any unit that the application chooses, or None to clear the last figure. ``claim_state``
        is this process's lease on the partition.

        The application's thread may call this method while a background thread is saving earlier figures.
        """
        if load is not None and not (isinstance(load, int | float) and 0 <= load <= MAX_LOAD):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise Misuse(
                f"a partition's load must be a number from 0 to {MAX_LOAD:g}, not {shown(load)}; pass None to "
                "clear the load that was reported earlier"
            )
        engine = self._session.engine.capabilities
        # The server keeps one number per partition, saying how busy it is. All these numbers must fit into 3/4 of one
        # record; the rest is for other data.
        most = engine.max_value_bytes * 3 // 4 // BYTES_PER_PARTITION
        if self._turnstile.capacity > most:
            raise Unsupported(
                f"report_load() works with at most {most} partitions on the {engine.engine} engine, but "
                f"{self._turnstile.name!r} has {self._turnstile.capacity}; use fewer partitions or another "
                "engine"
            )
        is_first = claim_state not in self._reports
        self._reports[claim_state] = partition, load
        if is_first:
            self._wake()

    async def check(self) -> None:
        """Do one round of load balancing, unless it is too early for the next round.

        Tell the server how busy this process is, if that has changed. Redistribute work among the processes if their
        load has been uneven for several rounds.
        """
        now, assigner = self._session.runtime.now(), self._assigner
        if self.due_at == NEVER_S and self._reports:
            self._plan(now)
        if now < self.due_at:
            return
        for ended in [claim_state for claim_state in list(self._reports) if claim_state.ended]:
            del self._reports[ended]
        reports = self._reports.copy()
        if not reports and not self._uneven_checks:
            self.due_at = NEVER_S
            return
        self._plan(now)
        loads = dict(reports.values())
        # Always report how busy a newly acquired partition is. `_has_changed` cannot be trusted for it, because it
        # compares with our copy of the server's data, which may be outdated.
        if self._uneven_checks or reports.keys() - self._stored or self._has_changed(loads):
            await assigner.store_loads(loads)
            self._stored = set(reports)
            self._uneven_checks = self._uneven_checks + 1 if assigner.known.is_uneven() else 0
        if self._uneven_checks >= CHECKS:
            await assigner.change(lambda known: known, "the load was uneven")
            self._uneven_checks = 0

    def _plan(self, now: float) -> None:
        self.due_at = now + intervals.report_s(len(self._assigner.known.workers))

    def _has_changed(self, loads: Mapping[int, float | None]) -> bool:
        """Return whether this process's load has changed enough to be reported to the server again.

        ``loads`` maps each piece of work (partition) to how busy it is, or to None. A change
        from or to None always counts.
        """
        pairs = [(load, self._assigner.known.load_of(partition)) for partition, load in loads.items()]
        # If the server has no measurement for one of our partitions, send it again. Older holdfast releases
        # can drop stored measurements.
        if any((new is None) != (old is None) for new, old in pairs):
            return True
        difference = sum(abs((new or 0) - (old or 0)) for new, old in pairs)
        return difference > NOTICEABLE * sum(old or 0 for _, old in pairs)
