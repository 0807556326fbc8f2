"""The schedule that says when each of a client's leases must next be renewed or released. No I/O."""

import heapq
import itertools
from collections.abc import Iterable

from ...model import NEVER_S
from ..claim_state import ClaimState

BATCH_SIZE = 500
"""How many leases are taken before other tasks may run. That many block an event loop for about a millisecond."""


class RenewalSchedule:
    """A client's leases by the time of their next renewal or release.

    When that time changes, the lease is pushed again. Its old entry stays in the heap, and is skipped when it comes up.
    """

    def __init__(self) -> None:
        # Each entry is (due time, a counter that breaks ties, the leases due at that time).
        self._heap: list[tuple[float, int, list[ClaimState]]] = []
        self._numbers = itertools.count()
        self._entries = 0

    def __len__(self) -> int:
        """Return the number of entries, including outdated ones."""
        return self._entries

    @property
    def next_at(self) -> float:
        """The time at which the next lease has to be renewed or released."""
        while self._heap:
            at, _, claim_states = self._heap[0]
            if any(claim_state.scheduled_at == at for claim_state in claim_states):
                return at
            heapq.heappop(self._heap)
            self._entries -= len(claim_states)
        return NEVER_S

    def add(self, claim_states: Iterable[ClaimState]) -> None:
        """Schedule each claim for its ``wake_at``."""
        times: dict[float, list[ClaimState]] = {}
        for claim_state in claim_states:
            at = claim_state.wake_at
            if at != claim_state.scheduled_at:
                claim_state.scheduled_at = at
                times.setdefault(at, []).append(claim_state)
        for at, together in times.items():
            if at < NEVER_S:
                self._push(at, together)

    def _push(self, at: float, claim_states: list[ClaimState]) -> None:
        self._entries += len(claim_states)
        heapq.heappush(self._heap, (at, next(self._numbers), claim_states))

    def take(self, now: float) -> list[ClaimState]:
        """Remove and return up to about `BATCH_SIZE` claims that are due.

        If there is room, add those that are due shortly, so that one request renews them all.
        """
        taken: list[ClaimState] = []
        not_yet: list[tuple[float, list[ClaimState]]] = []
        early_s = 0.0  # stays 0 until a claim is really due, so that nothing is renewed early by itself
        checked = 0
        while self.next_at <= now + early_s and checked < BATCH_SIZE:
            at, _, claim_states = heapq.heappop(self._heap)
            self._entries -= len(claim_states)
            checked += len(claim_states)
            staying: list[ClaimState] = []
            for claim_state in claim_states:
                if claim_state.scheduled_at != at:  # an outdated entry
                    continue
                if at <= now or claim_state.is_due(now):
                    claim_state.scheduled_at = NEVER_S
                    taken.append(claim_state)
                    early_s = max(early_s, claim_state.early_s)
                else:
                    staying.append(claim_state)
            if staying:
                not_yet.append((at, staying))
        for at, staying in not_yet:
            self._push(at, staying)
        return taken
