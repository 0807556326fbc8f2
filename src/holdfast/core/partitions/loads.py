"""Stores the reported loads of partitions in the assignment, where they remain after their reporter has left."""

from collections.abc import Callable, Mapping

from ...errors import Misuse, Unsupported, shown
from ...model import NEVER_S, Turnstile
from ..claim_state import ClaimState
from ..session import Session
from . import intervals
from .assigner import Assigner, AssignmentBusy
from .assignment import BYTES_PER_PARTITION

MAX_LOAD = 1e30
"""Loads are stored as 32-bit floats."""

NOTICEABLE = 0.1
"""Loads are stored again once the sum of their changes exceeds this fraction of their stored total."""

CHECKS = 3
"""How many checks in a row must find the load uneven before partitions move.

Members store their loads at different times, so a load that rises everywhere looks uneven until all have.
"""


class LoadReporter:
    """Stores one member's loads, and has partitions moved if they stay uneven.

    The caller must run `check` at ``due_at``, and whenever ``wake`` is called.
    """

    def __init__(self, session: Session, turnstile: Turnstile, assigner: Assigner, wake: Callable[[], None]) -> None:
        self.due_at = NEVER_S
        self._session = session
        self._turnstile = turnstile
        self._assigner = assigner
        self._wake = wake
        # The latest (partition, load), by lease.
        self._reports: dict[ClaimState, tuple[int, float | None]] = {}
        # The leases whose load has been stored.
        self._stored: set[ClaimState] = set()
        self._uneven_checks = 0

    def report(self, partition: int, claim_state: ClaimState, load: float | None) -> None:
        """Note a load, in any unit, to be stored later; None clears it. This may run beside `check`."""
        if load is not None and not (isinstance(load, int | float) and 0 <= load <= MAX_LOAD):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise Misuse(
                f"a partition's load must be a number from 0 to {MAX_LOAD:g}, not {shown(load)}; pass None to "
                "clear the load that was reported earlier"
            )
        engine = self._session.engine.capabilities
        # The loads must fit into 3/4 of the cell's value; the rest is for other data.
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
        """If due, store the loads that have changed, and make a new assignment after `CHECKS` uneven rounds."""
        now = self._session.runtime.now()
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
        try:
            await self._store(reports)
        except AssignmentBusy:
            self.due_at = now
            raise

    async def _store(self, reports: Mapping[ClaimState, tuple[int, float | None]]) -> None:
        assigner = self._assigner
        loads = dict(reports.values())
        # A new lease always reports, because `_has_changed` compares with an assignment that may be outdated.
        has_new_lease = not reports.keys() <= self._stored
        if self._uneven_checks or has_new_lease or self._has_changed(loads):
            await assigner.store_loads(loads)
            self._stored = set(reports)
            self._uneven_checks = self._uneven_checks + 1 if assigner.known.is_uneven() else 0
        if self._uneven_checks >= CHECKS:
            await assigner.change(lambda known: known, "the load was uneven")
            self._uneven_checks = 0

    def _plan(self, now: float) -> None:
        self.due_at = now + intervals.report_s(len(self._assigner.known.workers))

    def _has_changed(self, loads: Mapping[int, float | None]) -> bool:
        pairs = [(load, self._assigner.known.load_of(partition)) for partition, load in loads.items()]
        if any((new is None) != (old is None) for new, old in pairs):
            return True
        difference = sum(abs((new or 0) - (old or 0)) for new, old in pairs)
        return difference > NOTICEABLE * sum(old or 0 for _, old in pairs)
