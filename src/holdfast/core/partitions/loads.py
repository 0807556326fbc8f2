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
"""The highest load. Loads are stored as floats of 32 bits."""

NOTICEABLE = 0.1
"""Reports are stored when together they differ from the stored loads by more than this part of the member's load."""

CHECKS = 3
"""At how many checks in a row the load has to be uneven before partitions move. Members store their reports at
different times, so a load that rises everywhere looks uneven until each of them has had its turn."""


class LoadReporter:
    """A buffer for the application's reports of how much work each of this process's partitions causes.

    It saves the reports on the server regularly. If some processes stay busier than others, it has
    the partitions rebalanced.

    It has no timer of its own: its owner must call `check` at the time in the attribute ``due_at``. To request an
    earlier check, it calls the constructor's ``wake`` callback.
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

        ``load`` is the application's figure, or None to clear it. ``claim_state`` is this process's lease on
        the partition. With the blocking API, the application's thread calls this method, possibly while
        `check` runs in the background.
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
        """Save the application's latest figures for how much work each partition causes, if a save is due
        and the figures have changed.

        If the work stays unevenly spread over the processes for several checks in a row, reassign the partitions.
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
        # Always save the first figure for a newly acquired partition, even if it looks unchanged. Our copy of the
        # stored figures may be outdated, because the previous owner may have saved a different one.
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
