"""Detects changes in the locks that one client holds or waits for, and in the groups that it watches. No I/O.

A plain document store sends no notifications. So the client polls the queue of each lock, and compares it
with what it saw last time.

The first waiter in a queue polls most often. The further back a waiter is, the less often it polls. A long queue
therefore costs the store hardly more than a short one.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Protocol

from ... import model
from ...contract import UNRENEWED_SHARE, Deliver
from ...model import NEVER_S, ClaimStatus, Signal, State, Turnstile
from ..common.queue_change import ClaimQueue, QueueEntry

GROWTH = 0.25
"""A client that waits for a lock polls less and less often. The pause between polls is this fraction of the time since
it last moved up in the queue.
"""

WAITING_S = 2.0
"""The longest pause, in seconds, between polls by the client that is next in line for a lock.

The pause is five times as long if the database can wake waiting clients.
"""

HELD_S = 2.0
"""How often a lock's holder polls to see whether other clients are waiting, as an interval in seconds.

The holder also finds that out whenever it renews its lease.
"""

FOLLOWED_S = 30.0
"""The seconds between two polls of a lock's queue if the database pushes changes to the client. Polling is then only a
safeguard against lost events.
"""

WATCHED_S = 1.0
"""How often a client polls the member list of a watched group of processes, as an interval in seconds."""

LATE_SHARE = 0.002
"""By how much of its TTL a waiter may ask too late without being signalled. Estimates of one time vary a little."""

HELD_LOOKS_PER_S = 5.0
"""The maximum number of polls per second that a client makes for all its held locks together."""


@dataclass(slots=True)
class _WatchedClaim:
    """The last status that was reported to the client about a lock that it holds or waits for.

    ``admitted`` says that the client holds the lock, and ``wanted`` that other clients wait for it.
    """

    admitted: bool
    wanted: bool
    check_at: float = NEVER_S
    """When the client of a waiting claim will ask for its status, because a claim ahead may have expired."""


@dataclass(slots=True)
class _Watched:
    """This client's polling state for the queue of one lock.

    A client polls a queue if it holds the lock, waits for it, or wants to know who joins and leaves.
    """

    turnstile: Turnstile
    follows: bool = False
    """Whether this client is woken when the client ahead in the queue leaves. That works by blocking on a database
    advisory lock, such as MySQL's GET_LOCK, that the other client holds.
    """
    is_followed: bool = False
    """Whether the database pushes every change of this lock's queue to this client."""
    places: dict[str, _WatchedClaim] = field(default_factory=dict[str, _WatchedClaim])
    members: tuple[tuple[str, bool], ...] | None = None
    """The lock's queue as last seen, as pairs of a request's id and whether it is granted. It is kept to detect
    changes. None if the application has not asked to be told who joins and leaves.
    """
    ahead: int = 0
    """How many other waiters are ahead of this client in the lock's queue."""
    moved_at: float = 0.0
    """When this client's position in the lock's queue last changed, in seconds on the client's own clock."""
    pace_s: float = 0.0
    """The average number of seconds that this client takes to move up one place in the lock's queue."""
    look_at: float = NEVER_S
    queue: ClaimQueue | None = None
    """The queue as this client last saw it."""


MOST_EARLY = 256
"""A notification such as "lock granted" can arrive before the reply to the lock request. A client keeps at most this
many of these early notifications.
"""


class QueueFollower(Protocol):
    """The interface of objects that watch the queues of locks and notify a client when they change."""

    def follow(self, turnstile: Turnstile) -> None:
        """Subscribe to changes in a lock's queue. ``turnstile`` identifies the lock."""
        ...

    def unfollow(self, turnstile: Turnstile) -> None:
        """Stop notifying this client of the changes of a lock's queue."""
        ...


class WakingLine(Protocol):
    """The interface for waking a lock's waiters one at a time. When a client leaves the lock's queue, the
    client behind it wakes up.
    """

    def join(self, turnstile: Turnstile, claim_id: str, waiters_ahead: int) -> bool:
        """Arrange for this client to be woken when the client ahead of it leaves a lock's
        queue. This call does not block.

        ``turnstile`` identifies the lock, and ``claim_id`` is this client's own entry in its queue.
        """
        ...

    def leave(self, claim_id: str) -> None:
        """Wake the next client that waits for a lock. Call this after the entry ``claim_id`` has been
        removed from the lock's queue.
        """


class News:
    """A poller that generates lock notifications for a document store (such as DynamoDB) that cannot send them itself.

    It decides when the client re-reads the queues of its locks, and notifies the client of any changes.
    """

    # `clock` returns the time in seconds, and `random` a number from 0 to 1.

    def __init__(
        self,
        clock: Callable[[], float],
        random: Callable[[], float],
        *,
        inbox: str,
        woken: bool,
        nudge: Callable[[float], None],
    ) -> None:
        self.deliver: Deliver | None = None
        self.line: WakingLine | None = None
        """A helper that wakes this client when the client ahead of it leaves a lock's queue. It needs a database with
        advisory locks, such as MySQL's GET_LOCK. None if it is not used.
        """
        self.follower: QueueFollower | None = None
        """A helper that subscribes to changes in the queues of locks. None if the database cannot push changes."""
        self.least_s = 0.001
        """The shortest pause, in seconds, between two polls of a lock's queue. The client sets it to twice the time
        that a database request takes.
        """
        self._clock = clock
        self._random = random
        self._inbox = inbox
        # Whether the store can wake clients that wait for a lock. If so, they need to poll less often.
        self._woken = woken
        # A callback that schedules a poll: `nudge(at)` makes the client read the database again by the time `at`.
        self._nudge = nudge
        self._queues: dict[str, _Watched] = {}
        # Maps the id of each of this client's queue entries to the address of its lock.
        self._address_of: dict[str, str] = {}
        # A notification, such as "lock granted", can arrive before the reply to the lock request. Such early
        # notifications are kept here.
        self._early: OrderedDict[Signal, None] = OrderedDict()

    # The following methods keep track of which lock queues and groups this client has to monitor.

    def add(self, turnstile: Turnstile, statuses: Mapping[str, ClaimStatus], queue: ClaimQueue | None) -> None:
        """Start watching this client's entries in the queue of the lock ``turnstile``, to notify
        the client when they change.

        ``statuses`` maps the id of each entry to its current status, and ``queue`` is the queue as it was last read.
        """
        new = {id: status for id, status in statuses.items() if status.token and id not in self._address_of}
        if new:
            self._queues.setdefault(turnstile.address, _Watched(turnstile, moved_at=self._clock()))
        watched = self._queues.get(turnstile.address)
        if watched is None:
            return
        for id, status in new.items():
            self._address_of[id] = turnstile.address
            admitted, wanted = (Signal(kind, id) in self._early for kind in (model.ADMITTED, model.WANTED))
            watched.places[id] = _WatchedClaim(admitted or status.state is State.ADMITTED, wanted or status.wanted)
        for id, status in statuses.items():
            if status.state is State.WAITING and (place := watched.places.get(id)) is not None:
                place.check_at = self._clock() + status.check_in_s
        if new:
            self.observe(turnstile, queue)
        elif queue is not None:
            self._hasten(watched, queue)

    def remove(self, turnstile: Turnstile, claim_id: str) -> None:
        """Stop notifying this client of changes to a lock that it has released."""
        watched = self._queues.get(turnstile.address)
        if watched is not None:
            self._forget(watched, claim_id)
            self._drop_unused(watched)

    def ahead(self, turnstile: Turnstile, claim_id: str) -> str:
        """Return the id of the request just ahead of the request ``claim_id`` in a lock's queue.

        ``turnstile`` identifies the lock. Return '' if ``claim_id`` is not waiting in that queue.
        """
        watched = self._queues.get(turnstile.address)
        queue = None if watched is None else watched.queue
        if queue is None or claim_id not in queue.claims or queue.claims[claim_id].admitted:
            return ""
        ids = list(queue.claims)
        return ids[ids.index(claim_id) - 1]

    def _forget(self, watched: _Watched, claim_id: str) -> None:
        watched.places.pop(claim_id, None)
        self._address_of.pop(claim_id, None)

    def watch(self, turnstile: Turnstile, queue: ClaimQueue | None) -> None:
        """Start to notify this client when others join or leave the queue of the lock ``turnstile``. ``queue`` is the
        queue's current state, against which changes are detected.
        """
        watched = self._queues.setdefault(turnstile.address, _Watched(turnstile))
        watched.members = _members(queue)
        self._plan(watched, queue)

    def unwatch(self, turnstile: Turnstile) -> None:
        """Stop notifying this client when others join or leave the queue of a lock."""
        watched = self._queues.get(turnstile.address)
        if watched is not None:
            watched.members = None
            self._drop_unused(watched)

    def _drop_unused(self, watched: _Watched) -> None:
        if not watched.places and watched.members is None:
            self._queues.pop(watched.turnstile.address, None)
            if watched.is_followed and self.follower is not None:
                self.follower.unfollow(watched.turnstile)

    def is_watched(self, turnstile: Turnstile) -> bool:
        """Return whether this client has a claim in the queue, or watches its members."""
        return turnstile.address in self._queues

    def is_admitted(self, turnstile: Turnstile, claim_id: str) -> bool:
        """Return whether this client knows that a claim of its own is admitted."""
        watched = self._queues.get(turnstile.address)
        place = None if watched is None else watched.places.get(claim_id)
        return place is not None and place.admitted

    def is_followed(self, turnstile: Turnstile) -> bool:
        """Return whether the database notifies this client when the given lock changes."""
        watched = self._queues.get(turnstile.address)
        return watched is not None and watched.is_followed

    def _follow(self, watched: _Watched) -> bool:
        if self.follower is None or watched.is_followed:
            return False
        watched.is_followed = True
        self.follower.follow(watched.turnstile)
        return True

    # The following methods decide when each queue is polled next.

    def next_at(self) -> float:
        """Return the earliest time at which one of the lock queues that this client polls is due to be read again."""
        return min((watched.look_at for watched in list(self._queues.values())), default=NEVER_S)

    def due(self) -> list[Turnstile]:
        """Return the locks whose state should now be read from the database again.

        The client polls the locks that it holds or waits for, to learn for example that its turn has come.
        """
        now = self._clock()
        found = [watched for watched in list(self._queues.values()) if watched.look_at <= now]
        for watched in found:
            # Schedule the next poll now, so that the queue is read again even if this poll fails.
            watched.look_at = now + WAITING_S
        return [watched.turnstile for watched in found if not self._follow(watched)]

    def _plan(self, watched: _Watched, queue: ClaimQueue | None) -> None:
        """Schedule the next poll of a lock that this client holds or waits for.

        ``watched`` is the client's record of that lock, and ``queue`` is the lock's queue as last read. A waiter near
        the front polls more often than one further back.
        """
        now, pauses, watched.queue = self._clock(), [NEVER_S], queue
        if watched.members is not None:
            pauses.append(WATCHED_S)
        waits = False
        if queue is not None and watched.places:
            ahead = 0
            for claim_id, entry in queue.claims.items():
                if not entry.admitted:
                    if claim_id in watched.places:
                        waits = True
                        if self.deliver is not None and self.line is not None and queue.turnstile.capacity == 1:
                            watched.follows = self.line.join(queue.turnstile, claim_id, ahead)
                        pauses.append(self._waiting_pause_s(watched, ahead, now))
                        break
                    ahead += 1
            if not waits or self._woken:
                pauses.append(max(HELD_S, len(self._queues) / HELD_LOOKS_PER_S) * (5 if self._woken else 1))
        if waits or watched.members is not None:
            self._follow(watched)
        if watched.is_followed:
            pauses = [FOLLOWED_S]
        watched.look_at = now + max(min(pauses), self.least_s) * (0.75 + self._random() / 2)
        self._nudge(watched.look_at)

    def _waiting_pause_s(self, watched: _Watched, ahead: int, now: float) -> float:
        if ahead != watched.ahead:
            if 0 <= ahead < watched.ahead:
                pace_s = (now - watched.moved_at) / (watched.ahead - ahead)
                watched.pace_s = (watched.pace_s + pace_s) / 2 if watched.pace_s else pace_s
            watched.ahead, watched.moved_at = ahead, now
        if self._woken or watched.follows:
            return 5 * WAITING_S
        return min(max(GROWTH * (now - watched.moved_at), watched.pace_s * ahead / 2), WAITING_S * (1 + ahead))

    # The following methods decide which notifications to deliver to the client.

    def observe(self, turnstile: Turnstile, queue: ClaimQueue | None) -> None:
        """Compare a lock's freshly read ``queue`` of holders and waiters with what this client saw before.

        Notify the client of each change that concerns it, such as "you now hold the lock".
        """
        watched = self._queues.get(turnstile.address)
        if watched is None:
            return
        for claim_id, place in list(watched.places.items()):
            entry = None if queue is None else queue.claims.get(claim_id)
            if entry is None or self._is_given_up(entry):
                self._forget(watched, claim_id)
            elif entry.admitted:
                if entry.wanted:
                    self.hear(Signal(model.WANTED, claim_id))
                if not place.admitted:
                    self.hear(Signal(model.ADMITTED, claim_id))
        if queue is not None:
            self._hasten(watched, queue)
        if watched.members is not None and (members := _members(queue)) != watched.members:
            watched.members = members
            self._tell(Signal(model.CHANGED, turnstile.address))
        if watched.places or watched.members is not None:
            self._plan(watched, queue)
        else:
            self._drop_unused(watched)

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
                ttl_s, left_s = entry.claim.ttl_s, ends_at - self._clock()
                if left_s < ttl_s * (1 - UNRENEWED_SHARE) and ends_at < place.check_at - ttl_s * LATE_SHARE:
                    place.check_at = ends_at
                    self._tell(Signal(model.CHECK, claim_id))
            return

    def hear(self, signal: Signal) -> None:
        """Deliver a notification, such as "lock granted", to the code that waits for it.

        Skip duplicates. For example, this client may learn that it got a lock both by polling
        and from the previous holder.
        """
        watched = self._queues.get(self._address_of.get(signal.key, ""))
        place = None if watched is None else watched.places.get(signal.key)
        if place is None:
            self._early[signal] = None
            while len(self._early) > MOST_EARLY:
                self._early.popitem(last=False)
            self._tell(signal)
        elif signal.kind == model.WANTED and not place.wanted:
            place.wanted = True
            self._tell(signal)
        elif signal.kind == model.ADMITTED and not place.admitted:
            place.admitted = True
            self._tell(signal)
        elif signal.kind == model.CHECK and not place.admitted:
            self._tell(signal)

    def _tell(self, signal: Signal) -> None:
        if self.deliver is not None:
            self.deliver(signal)


def _members(queue: ClaimQueue | None) -> tuple[tuple[str, bool], ...]:
    return () if queue is None else tuple((id, entry.admitted) for id, entry in queue.claims.items())
