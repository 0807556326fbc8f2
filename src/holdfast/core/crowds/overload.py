"""Judges whether one lock is overloaded, and whether the engine still answers for it. No I/O."""

from __future__ import annotations

from collections import deque
from collections.abc import Sequence

from ...errors import Unavailable
from ...model import NEVER_S, ClaimView
from ..claim_state import ClaimState

LONG_QUEUES = {
    "memory": 8192,
    "redis": 8192,
    "postgres": 2048,
    "sqlite": 512,
    "zookeeper": 384,
    "etcd": 192,
    "quorum": 128,
}
"""By `Capabilities.engine`: about how many claims in one queue halve the rate of its hand-overs."""

LONG_QUEUE_ELSEWHERE = 64
"""The same for document stores, which rewrite the whole queue for each change."""

SERVED_PER_S = 200
"""A queue is also long if it takes more than its callers' timeout at this rate. All their claims would be in vain."""

GIVE_UPS = 16
GIVE_UPS_WITHIN_S = 1.0
"""A lock is overloaded if `GIVE_UPS` callers of one client give up within this time."""

LASTS_S = 1.5
"""An overload ends this long after its last sign."""


class Overload:
    """The signs that one lock has more callers than the engine should see."""

    def __init__(self, long_queue: int) -> None:
        self._long_queue = long_queue
        self._served_in_time = NEVER_S
        self._give_ups: deque[float] = deque(maxlen=GIVE_UPS)
        self.until = -NEVER_S
        self.giving_up_until = -NEVER_S
        """Until when callers count as giving up in numbers."""

    def note_timeout(self, timeout_s: float, room: int) -> None:
        """Take in the timeout of the newest caller, of whose kind ``room`` can hold together."""
        self._served_in_time = max(LONG_QUEUE_ELSEWHERE, room * (1 + timeout_s * SERVED_PER_S))

    def note_give_up(self, now: float) -> None:
        give_ups = self._give_ups
        give_ups.append(now)
        if len(give_ups) == GIVE_UPS and now - give_ups[0] <= GIVE_UPS_WITHIN_S:
            self.until = self.giving_up_until = now + LASTS_S

    def note_length(self, now: float, length: int) -> None:
        """Take in how long the queue would be if each caller had a claim."""
        if length > min(self._long_queue, self._served_in_time):
            self.until = now + LASTS_S

    def note_queue(self, now: float, waiting: Sequence[ClaimView], own_callers: int) -> None:
        """Take in a look at the engine's queue, which shows the waiters of other clients too."""
        self.note_length(now, len(waiting))
        if now < self.until:
            # The queue is short because the other clients keep their callers inside too. Each is taken to have as many
            # as this one, or all would end the overload together and bring it back. An id begins with its client's.
            clients = {claim.id.rpartition(".")[0] for claim in waiting}
            self.note_length(now, own_callers * len(clients))


class Answers:
    """What has become of a client's requests for one lock. By this, a guest knows whether the engine is down."""

    def __init__(self) -> None:
        self.awaited: dict[ClaimState, float] = {}
        """The claims whose request is under way, and since when."""
        self.look_asked_at = NEVER_S
        self.last_at = -NEVER_S
        self.is_taken = False
        """Whether the last answer has shown that a further claim would have to wait."""
        self.failure: Unavailable | None = None
        """The error of the last request, if that has failed."""
        self.has_lost_patience = False
        """Whether a request has failed since the last answer, although no caller's timeout cut it short."""
        self._failing_since = NEVER_S

    def note_answer(self, now: float, *, is_taken: bool) -> None:
        self.is_taken = is_taken
        self.last_at = now
        self.failure = None
        self.has_lost_patience = False
        self._failing_since = NEVER_S

    def note_failure(self, asked_at: float, error: Unavailable, *, was_cut_short: bool = False) -> None:
        if not was_cut_short:
            self.has_lost_patience = True
        self._failing_since = min(self._failing_since, asked_at)
        self.failure = error

    @property
    def silent_since(self) -> float:
        """Since when an answer is missing. This is `NEVER_S` if no request is under way, and none has failed."""
        asked_at = min(self.awaited.copy().values(), default=NEVER_S)  # a copy, since other threads change it
        return max(self.last_at, min(asked_at, self.look_asked_at, self._failing_since))
