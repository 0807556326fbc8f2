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
    """A reporter that tells the server how much work each of this process's partitions causes.

    The application supplies the numbers, and the reporter saves them regularly. If some processes stay busier than
    others, the reporter triggers a rebalancing.

    The reporter has no timer. The caller must call `check` at the time in the attribute ``due_at``. The reporter calls
    the ``wake`` callback when it needs an earlier check.
    """

    def __init__(self, session: Session, turnstile: Turnstile, assigner: Assigner, wake: Callable[[], None]) -> None:
        self.due_at = NEVER_S
        self._session = session
        self._turnstile = turnstile
        self._assigner = assigner
        self._wake = wake
        # Maps the lease on each of this process's partitions to (partition number, reported load).
        self._reports: dict[ClaimState, tuple[int, float | None]] = {}
        # These are the partition leases for which this process has already stored a load report on the server.
        self._stored: set[ClaimState] = set()
        self._uneven_checks = 0

    def report(self, partition: int, claim_state: ClaimState, load: float | None) -> None:
        """Note how much work ``partition`` causes, to be saved on the server later.

        ``load`` is a number in a unit of the application's choice, or None to clear the last report. ``claim_state`` is
        this process's lease on the partition.

        With the blocking API, this runs in the application's thread. A background thread may be saving
        the reports at the same time.
        """
        if load is not None and not (isinstance(load, int | float) and 0 <= load <= MAX_LOAD):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise Misuse(
                f"a partition's load must be a number from 0 to {MAX_LOAD:g}, not {shown(load)}; pass None to "
                "clear the load that was reported earlier"
            )
        engine = self._session.engine.capabilities
        most = engine.max_value_bytes * 3 // 4 // BYTES_PER_PARTITION  # leave a quarter for other data
        if self._turnstile.capacity > most:
            raise Unsupported(
                f"cannot report a partition's load for balancing: the {engine.engine} engine can store the "
                f"loads of at most {most} partitions, and {self._turnstile.name!r} has "
                f"{self._turnstile.capacity}; use fewer partitions or another engine"
            )
        is_first = claim_state not in self._reports
        self._reports[claim_state] = partition, load
        if is_first:
            self._wake()

    async def check(self) -> None:
        """Run the periodic check of the partitions' loads, if it is due.

        First save the loads that the application has reported, if they have changed. Then reassign the partitions if
        some processes have been too busy for several checks in a row.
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
        # Always save the first load reported for a newly acquired partition, even if it looks unchanged. The previous
        # owner may have saved a different load that we have not read yet.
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
        """Return whether the newly reported ``loads`` of partitions differ enough from the
        stored ones to be worth saving.

        The result is also True if a reported load is missing on the server. An older version of
        holdfast may have dropped it.
        """
        pairs = [(load, self._assigner.known.load_of(partition)) for partition, load in loads.items()]
        if any((new is None) != (old is None) for new, old in pairs):
            return True
        difference = sum(abs((new or 0) - (old or 0)) for new, old in pairs)
        return difference > NOTICEABLE * sum(old or 0 for _, old in pairs)
