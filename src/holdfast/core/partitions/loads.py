"""The loads that one member reports for its partitions. They are stored in the assignment, and outlast the member."""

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
"""The highest load. Loads are stored as floats of 32 bits."""

NOTICEABLE = 0.1
"""Reports are stored when together they differ from the stored loads by more than this part of the member's load."""

CHECKS = 3
"""At how many checks in a row the load has to be uneven before partitions move. Members store their reports at
different times, so a load that rises everywhere looks uneven until each of them has had its turn."""


class LoadReporter:
    """A collector of the load figures that the application reports for this process's partitions. It saves them on the
    server regularly, and triggers a rebalancing if the load stays uneven among the processes.

    The caller must call `check` at the time ``due_at``. This object calls ``wake`` to request an earlier check.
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
        """Record the ``load`` that the application reports for a partition, to be stored on the server later. In the
        blocking API, this runs in the application's own thread.
        """
        if load is not None and not (isinstance(load, int | float) and 0 <= load <= MAX_LOAD):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise Misuse(f"load must be a number from 0 to {MAX_LOAD:g}, or None to forget it, not {shown(load)}")
        engine = self._session.engine.capabilities
        most = engine.max_value_bytes * 3 // 4 // BYTES_PER_PARTITION  # leave a quarter for other data
        if self._turnstile.capacity > most:
            raise Unsupported(
                f"the {engine.engine} engine can store the loads of at most {most} partitions, and "
                f"{self._turnstile.name!r} has {self._turnstile.capacity}; use fewer partitions or another engine"
            )
        is_first = claim_state not in self._reports
        self._reports[claim_state] = partition, load
        if is_first:
            self._wake()

    async def check(self) -> None:
        """Save the loads that this process has reported for its partitions, if a save is due and they have changed.

        If the load stays unevenly spread over the group's processes for several checks in a
        row, reassign the partitions.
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
        # Always store the first load report for a newly acquired partition, even if it looks unchanged. This process
        # may not have read the load that the partition's previous owner stored.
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
        """Return whether ``loads``, the reported load of each partition, differ enough from the
        stored loads to be saved again.

        The stored loads can also go missing, because an older release of holdfast may drop them.
        """
        pairs = [(load, self._assigner.known.load_of(partition)) for partition, load in loads.items()]
        if any((new is None) != (old is None) for new, old in pairs):
            return True
        difference = sum(abs((new or 0) - (old or 0)) for new, old in pairs)
        return difference > NOTICEABLE * sum(old or 0 for _, old in pairs)
