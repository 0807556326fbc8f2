"""Turns the changes of queues into one client's signals, and decides when it reads each queue again. No I/O.

The further back a waiter is, the less often it polls, so a long queue costs the backend hardly more than a short one.
"""

import itertools
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Protocol

from ... import model
from ...contract import UNRENEWED_SHARE, Deliver
from ...model import NEVER_S, RATE_LIMITS, ClaimStatus, Signal, State, Turnstile
from ..common.queue_change import ClaimQueue
from ..common.queue_entry import QueueEntry
from .contents import ahead_of
from .documents import Environment
from .following import Following
from .store import Document
from .timing import EXACT

GROWTH = 0.25
"""The pause between a waiter's polls, as a share of the time since it last moved up."""

WAITING_S = 2.0
"""The longest pause between the polls of the first waiter. It is five times as long if the backend can wake it."""

PERMIT_S = 1.0
PERMIT_SHARE = 1 / 30
PERMIT_WAITERS = 8
"""The longest pause of a rate limit's waiter: `PERMIT_S`, or `PERMIT_SHARE` of its TTL if that is longer.

With more than `PERMIT_WAITERS` waiters, it grows with their number.
"""

HELD_S = 2.0
"""The pause between a holder's polls for waiters."""

FOLLOWED_S = 30.0
"""The pause between polls if the backend pushes changes, in case one is lost."""

REST_PLACES = 10
REST_S = 1.0
"""For how many hand-overs and seconds a waiter rests at most. The backend has to keep its changes meanwhile."""

WATCHED_S = 1.0
"""The pause between the polls of a queue whose members are watched."""

LATE_SHARE = 0.002
"""By how much of its TTL a waiter may ask too late without being signalled. Estimates of one time vary a little."""

HELD_LOOKS_PER_S = 5.0
"""The most polls a second for all held locks of a client together."""


@dataclass(slots=True)
class _WatchedClaim:
    """What the client has been told about one of its claims."""

    admitted: bool
    wanted: bool
    added_at: float
    is_repeated: bool
    """Whether the claim may have had another place, which was admitted and then expired, was evicted or was lost.

    A signal does not name its place. So this claim is only nudged, and its client asks for its status.
    """
    check_at: float = NEVER_S
    """When the client of a waiting claim will ask for its status, because a claim ahead may have expired."""


@dataclass(slots=True)
class _Watched:
    """A queue that the client has claims in, or whose members it watches."""

    turnstile: Turnstile
    has_waker: bool = False
    """Whether the `Waker` wakes this client."""
    is_followed: bool = False
    """Whether the backend pushes the changes of this queue."""
    places: dict[str, _WatchedClaim] = field(default_factory=dict[str, _WatchedClaim])
    members: tuple[tuple[str, bool], ...] | None = None
    """The id of each claim as last seen, and whether it is admitted. None unless the members are watched."""
    ahead: int = 0
    """How many waiters are ahead of this client's first."""
    moved_at: float = 0.0
    pace_s: float = 0.0
    """How long this client takes on average to move up one place."""
    look_at: float = NEVER_S
    queue: ClaimQueue | None = None
    renewals: list[str] | None = None
    """The renewals ahead of this client in the last copy that the backend has pushed."""
    skipped: Document | None = None
    """That copy, unless it has been parsed."""
    previous: str | None = None
    """The inbox of the previous holder, until that enters again."""
    returned_at: float = -NEVER_S
    """When a previous holder last entered again."""

    @property
    def is_used(self) -> bool:
        return bool(self.places) or self.members is not None

    def row(self, queue: ClaimQueue, first: str) -> list[str]:
        """Return the id ``first``, and those of this client's claims that stand directly behind it."""
        ids = list(queue.claims)
        return [first, *itertools.takewhile(self.places.__contains__, ids[ids.index(first) + 1 :])]

    def move_to(self, ahead: int, now: float) -> None:
        if ahead < self.ahead:
            pace_s = (now - self.moved_at) / (self.ahead - ahead)
            self.pace_s = (self.pace_s + pace_s) / 2 if self.pace_s else pace_s
        if ahead != self.ahead:
            self.ahead = ahead
            self.moved_at = now


_UNWATCHED = _Watched(Turnstile("", "", 0))
"""What the client knows of all other queues."""

MOST_EARLY = 256
"""How many signals a client keeps that arrived before the reply to their claim's `enter`."""


class Waker(Protocol):
    """Wakes a waiter when the claim ahead of it leaves. See `AdvisoryWaits`."""

    def join(self, turnstile: Turnstile, claim_ids: Sequence[str], waiters_ahead: int) -> bool: ...

    def leave(self, claim_id: str, *, may_block: bool = True) -> None: ...


class ObservedQueues:
    """What one client knows of the queues that concern it. Its threads share this object without a mutex.

    ``nudge(at)`` has `due` called by the time ``at``.
    """

    def __init__(self, environment: Environment, inbox: str, nudge: Callable[[float], None]) -> None:
        self.deliver: Deliver | None = None
        self.waker: Waker | None = None
        self.follower: Following | None = None
        self.least_s = 0.001
        """The shortest pause between two polls. The client sets it to twice the time of a read."""
        self._clock = environment.clock
        self._random = environment.random
        self._inbox = inbox
        self._has_inbox = environment.waits
        self._nudge = nudge
        self._queues: dict[str, _Watched] = {}
        self._address_of: dict[str, str] = {}  # by a claim's id, so that a signal does not search all queues
        self._early: OrderedDict[Signal, None] = OrderedDict()

    def add(
        self, turnstile: Turnstile, statuses: Mapping[str, ClaimStatus], queue: ClaimQueue | None, *, is_repeated: bool
    ) -> None:
        """Begin to signal the changes of this client's claims, whose ``statuses`` are by their ids."""
        new = {id: status for id, status in statuses.items() if status.token and id not in self._address_of}
        watched = self._queues.get(turnstile.address)
        if watched is None:
            if not new:
                return
            watched = self._queues.setdefault(turnstile.address, _Watched(turnstile, moved_at=self._clock()))
        for id, status in new.items():
            self._address_of[id] = turnstile.address
            has_heard_admitted = Signal(model.ADMITTED, id) in self._early
            has_heard_wanted = Signal(model.WANTED, id) in self._early
            watched.places[id] = _WatchedClaim(
                admitted=status.state is State.ADMITTED or (has_heard_admitted and not is_repeated),
                wanted=has_heard_wanted or status.wanted,
                added_at=self._clock(),
                is_repeated=is_repeated,
            )
        for id, status in statuses.items():
            if status.state is State.WAITING and (place := watched.places.get(id)) is not None:
                place.check_at = self._clock() + status.check_in_s
        if new:
            self._put_back(watched)
            self.observe(turnstile, queue)
        elif queue is not None:
            self._hasten(watched, queue)

    def remove(self, turnstile: Turnstile, claim_id: str) -> None:
        """Stop signalling the changes of a claim."""
        watched = self._queues.get(turnstile.address)
        if watched is not None:
            self._forget(watched, claim_id)
            self._drop_unused(watched)

    def ahead(self, turnstile: Turnstile, claim_id: str) -> str:
        """Return the id of the claim that a waiting one blocks on, or '' if it does not wait.

        That is the nearest claim ahead that belongs to another client, or else the holder's.
        """
        watched = self._queues.get(turnstile.address, _UNWATCHED)
        queue = watched.queue
        if queue is None or claim_id not in queue.claims or queue.claims[claim_id].admitted:
            return ""
        ids = list(queue.claims)
        return next((id for id in reversed(ids[: ids.index(claim_id)]) if id not in watched.places), ids[0])

    def _forget(self, watched: _Watched, claim_id: str) -> None:
        watched.places.pop(claim_id, None)
        self._address_of.pop(claim_id, None)

    def watch(self, turnstile: Turnstile, queue: ClaimQueue | None) -> None:
        """Begin to signal when the members differ from those of ``queue``."""
        watched = self._queues.setdefault(turnstile.address, _Watched(turnstile))
        watched.members = _members(queue)
        self._plan(watched, queue)
        self._put_back(watched)

    def unwatch(self, turnstile: Turnstile) -> None:
        watched = self._queues.get(turnstile.address)
        if watched is not None:
            watched.members = None
            self._drop_unused(watched)

    def _drop_unused(self, watched: _Watched) -> None:
        if not watched.is_used and (dropped := self._queues.pop(watched.turnstile.address, None)) is not None:
            if dropped.is_followed:
                self._tell_follower(dropped.turnstile)
            self._put_back(dropped)

    def _put_back(self, watched: _Watched) -> None:
        """Undo the dropping of a queue that another thread began to use at that moment. Both threads call this."""
        if watched.is_used and self._queues.get(watched.turnstile.address) is not watched:
            kept = self._queues.setdefault(watched.turnstile.address, watched)
            kept.places.update(watched.places)
            if kept.members is None:
                kept.members = watched.members
            self._tell_follower(kept.turnstile)
            self._look_soon(kept)

    def _look_soon(self, watched: _Watched) -> None:
        watched.look_at = self._clock() + self.least_s
        self._nudge(watched.look_at)

    def is_idle(self) -> bool:
        """Return whether this client has no claim and watches no members. ``nudge`` is called when that ends."""
        return not self._queues

    def is_watched(self, turnstile: Turnstile) -> bool:
        """Return whether this client has a claim in the queue, or watches its members."""
        return turnstile.address in self._queues

    def is_admitted(self, turnstile: Turnstile, claim_id: str) -> bool:
        """Return whether this client knows that a claim of its own is admitted."""
        place = self._queues.get(turnstile.address, _UNWATCHED).places.get(claim_id)
        return place is not None and place.admitted

    def is_followed(self, turnstile: Turnstile) -> bool:
        return self._queues.get(turnstile.address, _UNWATCHED).is_followed

    def skips(self, turnstile: Turnstile, pushed: Document, write_s: float) -> bool:
        """Put a pushed copy of a queue aside if it does not concern this client, and return whether that is so.

        A waiter far back needs only the renewals ahead of it, since it counts their leases from then on. In a mutex it
        also rests, for less time than those ahead need if each of their writes takes ``write_s``.
        """
        watched = self._queues.get(turnstile.address)
        if watched is None:
            return False
        now = self._clock()
        ahead, renewals = ahead_of(pushed.text, self._inbox)
        is_far = ahead >= 2 and watched.members is None
        if is_far and turnstile.capacity == 1 and self.follower is not None:
            watched.move_to(ahead, now)
            # Either estimate alone may be far too long: this client may be distant, or the next holders quicker.
            hand_over_s = min(3 * write_s, max(watched.pace_s, now - watched.moved_at))
            self.follower.rest(turnstile, min(REST_S, hand_over_s * min(REST_PLACES, ahead - 1)))
        skips = is_far and renewals == watched.renewals
        watched.renewals = renewals if is_far else None
        watched.skipped = pushed if skips else None
        return skips

    def take_skipped(self, turnstile: Turnstile) -> Document | None:
        watched = self._queues.get(turnstile.address, _UNWATCHED)
        skipped, watched.skipped = watched.skipped, None
        return skipped

    def expects_return(self, turnstile: Turnstile, within_s: float) -> bool:
        """Return whether the previous holder has not entered again, although one before it has just done so."""
        watched = self._queues.get(turnstile.address, _UNWATCHED)
        return watched.previous is not None and self._clock() - watched.returned_at < within_s

    def _follow(self, watched: _Watched) -> bool:
        """Have the backend push the changes of a queue, if it can. Return whether that begins now."""
        if self.follower is None or watched.is_followed:
            return False
        watched.is_followed = True
        self._tell_follower(watched.turnstile)
        return True

    def _tell_follower(self, turnstile: Turnstile) -> None:
        """Follow or unfollow a queue, and again if another thread has changed meanwhile which of them is right."""
        told = None
        while self.follower is not None and (is_followed := self.is_followed(turnstile)) != told:
            told = is_followed
            if is_followed:
                self.follower.follow(turnstile)
            else:
                self.follower.unfollow(turnstile)

    def next_at(self) -> float:
        """Return when the next poll is due."""
        return min((watched.look_at for watched in list(self._queues.values())), default=NEVER_S)

    def due(self) -> list[Turnstile]:
        """Return the queues that should be read again now."""
        now = self._clock()
        found = [watched for watched in list(self._queues.values()) if watched.look_at <= now]
        for watched in found:
            # In case this poll fails.
            watched.look_at = now + WAITING_S
        return [watched.turnstile for watched in found if not self._follow(watched)]

    def _plan(self, watched: _Watched, queue: ClaimQueue | None) -> None:
        """Schedule the next poll of a queue."""
        now = self._clock()
        watched.queue = queue
        pauses = [NEVER_S]
        if watched.members is not None:
            pauses.append(WATCHED_S)
        waits = False
        if queue is not None and watched.places:
            ahead = 0
            for claim_id, entry in queue.claims.items():
                if not entry.admitted:
                    if claim_id in watched.places:
                        waits = True
                        if self.deliver is not None and self.waker is not None and queue.turnstile.capacity == 1:
                            watched.has_waker = self.waker.join(queue.turnstile, watched.row(queue, claim_id), ahead)
                        pauses.append(min(self._waiting_pause_s(watched, ahead, now), _permit_pause_s(queue, entry)))
                        break
                    ahead += 1
            if not waits or self._has_inbox:
                pauses.append(max(HELD_S, len(self._queues) / HELD_LOOKS_PER_S) * (5 if self._has_inbox else 1))
        if waits or watched.members is not None:
            self._follow(watched)
        if watched.is_followed:
            pauses = [FOLLOWED_S]
        watched.look_at = now + max(min(pauses), self.least_s) * (0.75 + self._random() / 2)
        self._nudge(watched.look_at)

    def _waiting_pause_s(self, watched: _Watched, ahead: int, now: float) -> float:
        watched.move_to(ahead, now)
        if self._has_inbox or watched.has_waker:
            return 5 * WAITING_S
        pause_s = max(GROWTH * (now - watched.moved_at), watched.pace_s * ahead / 2)
        if self.waker is not None and ahead:
            # The waiter only has to block before its turn, and each one ahead needs several requests.
            return min(max(pause_s, 2 * self.least_s * ahead), 1.5 * WAITING_S)
        return min(pause_s, WAITING_S * (1 + ahead))

    def observe(self, turnstile: Turnstile, queue: ClaimQueue | None, asked_at: float = -NEVER_S) -> None:
        """Deliver the signals that follow from a new copy of a queue, which is no older than ``asked_at``."""
        watched = self._queues.get(turnstile.address)
        if watched is None:
            return
        places = list(watched.places.items())
        if any(asked_at <= place.added_at and (queue is None or id not in queue.claims) for id, place in places):
            # Another thread may have entered that claim since, so only a later copy can show that it is gone.
            self._look_soon(watched)
            return
        if queue is not None and (before := watched.queue) is not None:
            self._note_previous_holder(watched, before, queue)
        for claim_id, place in places:
            entry = None if queue is None else queue.claims.get(claim_id)
            if entry is None or self._is_given_up(entry):
                self._forget(watched, claim_id)
                if self.waker is not None:
                    self.waker.leave(claim_id, may_block=False)  # a hung connection must not hold up a renewal
            elif entry.admitted:
                self._tell_holder(claim_id, place, is_wanted=entry.wanted)
        if queue is not None:
            self._hasten(watched, queue)
        if watched.members is not None and (members := _members(queue)) != watched.members:
            watched.members = members
            self._tell(Signal(model.CHANGED, turnstile.address))
        if watched.is_used:
            self._plan(watched, queue)
        else:
            self._drop_unused(watched)

    def _note_previous_holder(self, watched: _Watched, before: ClaimQueue, after: ClaimQueue) -> None:
        """Note which other client has left the front of the queue, and whether it has entered again at the back."""
        for claim_id, entry in before.claims.items():
            if claim_id in after.claims:
                break
            # This client's own writes take turns, so they cannot collide.
            watched.previous = None if entry.claim.inbox == self._inbox else entry.claim.inbox
        newest = list(after.claims.values())[-1]
        if newest.claim.inbox == watched.previous:
            watched.previous = None
            watched.returned_at = self._clock()

    def _tell_holder(self, claim_id: str, place: _WatchedClaim, *, is_wanted: bool) -> None:
        """Signal that a claim is wanted, and then that it is admitted, unless its client knows."""
        # Both are noted before either is told, so that no other thread tells the second one first.
        was_wanted = place.wanted
        was_admitted = place.admitted
        place.wanted = was_wanted or is_wanted
        place.admitted = True
        if is_wanted and not was_wanted:
            self._tell(Signal(model.WANTED, claim_id))
        if not was_admitted:
            self._tell(Signal(model.NUDGE if place.is_repeated else model.ADMITTED, claim_id))

    def _is_given_up(self, entry: QueueEntry) -> bool:
        """Return whether a claim has expired or was detached. The client sends no `leave` for either."""
        return entry.ends_at <= self._clock() or entry.claim.inbox != self._inbox

    def _hasten(self, watched: _Watched, queue: ClaimQueue) -> None:
        """Signal the first waiter, if it is this client's and a holder's lease ends before it would ask again."""
        ends_at = NEVER_S
        for claim_id, entry in queue.claims.items():
            if entry.admitted:
                ends_at = min(ends_at, entry.ends_at)
                continue
            if (place := watched.places.get(claim_id)) is not None:
                ttl_s = entry.claim.ttl_s
                left_s = ends_at - self._clock()
                if left_s < ttl_s * (1 - UNRENEWED_SHARE) and ends_at < place.check_at - ttl_s * LATE_SHARE:
                    place.check_at = ends_at
                    self._tell(Signal(model.CHECK, claim_id))
            return

    def hear(self, signal: Signal) -> None:
        """Deliver a signal, unless a poll or another client has brought it before."""
        watched = self._queues.get(self._address_of.get(signal.key, ""), _UNWATCHED)
        if (place := watched.places.get(signal.key)) is None:
            self._early[signal] = None
            while len(self._early) > MOST_EARLY:
                self._early.popitem(last=False)
            if signal.kind == model.ADMITTED:  # the enter is still under way, and may yet be repeated
                signal = Signal(model.NUDGE, signal.key)
        elif signal.kind == model.ADMITTED and place.is_repeated:
            signal = Signal(model.NUDGE, signal.key)
        elif signal.kind == model.WANTED and not place.wanted:
            place.wanted = True
        elif signal.kind == model.ADMITTED and not place.admitted:
            place.admitted = True
        elif signal.kind != model.CHECK or place.admitted:
            return
        self._tell(signal)

    def _tell(self, signal: Signal) -> None:
        if self.deliver is not None:
            self.deliver(signal)


def _permit_pause_s(queue: ClaimQueue, waiter: QueueEntry) -> float:
    """Return how soon the waiter of a rate limit polls again, or `NEVER_S` for other waiters.

    No signal tells of a permit's last renewal, and without an exact clock its period counts from when that is seen.
    """
    if not queue.turnstile.address.startswith(RATE_LIMITS) or EXACT in dict(waiter.renewal.stamps):
        return NEVER_S
    waiters = sum(not entry.admitted for entry in queue.claims.values())
    return max(PERMIT_S, PERMIT_SHARE * waiter.claim.ttl_s) * max(1.0, waiters / PERMIT_WAITERS)


def _members(queue: ClaimQueue | None) -> tuple[tuple[str, bool], ...]:
    return () if queue is None else tuple((id, entry.admitted) for id, entry in queue.claims.items())
