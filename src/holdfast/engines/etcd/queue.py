"""The etcd keys that store a lock's queue, and a snapshot of the queue built from them. This module does no I/O.

The queue has one entry for each client that holds the lock or waits for it. All keys of a lock share a
prefix, followed by one of these:

    c/CAPACITY/SLOT!WEIGHT!TTL_S!A!1   one entry of the queue
    x/ID                               a record that the entry with this id was released
    w                                  "wanted": tells the holders that another client tried to get the lock
    l                                  "last released": the fencing token of a holder that has just left

The key of an entry has these parts:

    CAPACITY   how many permits the lock has
    SLOT       a small number that tells the entries apart
    WEIGHT     how many permits the entry asks for
    TTL_S      the length of the entry's lease, in seconds
    A          'a' if every change to the queue is announced to clients, otherwise '-'
    1          the version of the storage format

The etcd revision that created an entry's key is the entry's fencing token. It also determines the order of the queue.

An entry's id is stored in the value, not in the key. Every key that ever existed slows etcd down until its history is
compacted. So later entries reuse the same slots.

The value of ``x/ID`` is '1' if the entry was in the queue when it was released, and '0' otherwise.

``w`` is written when a non-blocking attempt is refused, because such an attempt leaves no entry in the queue. Its value
is the highest fencing token among the holders at that time.

``l`` is written on release, but only by a holder that had waited for the lock. Suppose that a waiter finds there the
token of the entry just ahead of it. Then that entry held the lock and did not merely give up waiting. So the waiter
knows that it now holds the lock, without reading the whole queue.
"""

from __future__ import annotations

import contextlib
import itertools
import json
from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache
from typing import Any, NamedTuple
from urllib.parse import quote

from ...chance import chance
from ...contract import LAYOUT
from ...core import turnstile as rule
from ...errors import other_layout
from ...model import Claim, Turnstile
from .replies import KeyValue, TxnResponse
from .requests import KeyRange, absent, after, get, under

MIN_SLOTS = 8
MAX_FREE_SLOTS = 1024

SMALL_CAPACITY = 16
"""The most permits that a lock or semaphore can have and still count as small. A client that joins a small one reads
only the newest entries of its queue. Those are enough to show that the client must wait.
"""


@lru_cache(maxsize=1 << 14)
def quoted(text: str) -> bytes:
    """Percent-encode ``text`` for use as one path segment of an etcd key."""
    return quote(text, safe=":@+,=~").encode()


def space_of(namespace: str) -> bytes:
    """Return the prefix of all etcd keys in a namespace."""
    return b"holdfast/%b/" % quoted(namespace)


class TurnstileKeys:
    """The etcd keys in which the queue of a lock is stored."""

    __slots__ = (
        "_free", "_used", "base", "claims", "last_released", "listing", "newest", "same_capacity", "turnstile",
        "wanted",
    )  # fmt: skip

    def __init__(self, space: bytes, turnstile: Turnstile) -> None:
        self.turnstile = turnstile
        self.base = b"%bt/%b/" % (space, quoted(turnstile.address))
        self.claims = under(self.base + b"c/")
        self.wanted = self.base + b"w"
        self.last_released = KeyRange(self.base + b"l")
        self.same_capacity: list[bytes] = []
        """Encoded conditions for an etcd transaction. They require that everyone in the lock's queue uses the
        same capacity as this client.

        The capacity is the lock's total number of permits. A semaphore may be resized while it is in use, so
        it has no such conditions.
        """
        if not turnstile.resizable:
            same = b"%b%d/" % (self.claims.key, turnstile.capacity)
            lower, higher = KeyRange(self.claims.key, same), KeyRange(after(same), self.claims.end)
            self.same_capacity = [absent(lower), absent(higher)]
        self.listing = [get(self.claims, keys_only=True), get(KeyRange(self.wanted))]
        """The etcd operations that read the queue."""
        self.newest = self.listing[0]
        """The etcd operation with which a client reads a lock's queue just after joining it.

        It normally reads the whole queue. For a lock with only a few permits, say n, it reads just the newest n + 1
        entries. One of them is the client's own, and n others are enough to show that the client must wait.
        """
        if turnstile.capacity <= SMALL_CAPACITY and not turnstile.announces:
            self.newest = get(self.claims, keys_only=True, newest_first=True, limit=turnstile.capacity + 1)
        self._free: list[int] = []
        self._used: set[int] = set()

    def claim_key(self, slot: int, claim: Claim) -> bytes:
        """Return the etcd key for an entry in the queue of a lock."""
        # `slot` is a number that no other entry has.
        announces = b"a" if self.turnstile.announces else b"-"
        return b"%b%d/%d!%d!%b!%b!%d" % (
            self.claims.key, self.turnstile.capacity, slot, claim.weight, repr(claim.ttl_s).encode(), announces, LAYOUT,
        )  # fmt: skip

    def tombstone(self, claim_id: str) -> KeyRange:
        """Return the etcd key of a tombstone: a note that the entry ``claim_id`` has been
        removed from this lock's queue.
        """
        return KeyRange(b"%bx/%b" % (self.base, quoted(claim_id)))

    def take_slot(self, taken: Collection[int] = ()) -> int:
        """Reserve and return a free slot number for a new entry in a lock's queue.

        The number becomes part of the entry's etcd key, to make the key unique. ``taken`` lists the
        numbers that other clients use.
        """
        while self._free:
            # `pop` fails if another thread has emptied the list since the check above.
            with contextlib.suppress(IndexError):
                if (slot := self._free.pop()) not in taken:
                    self._used.add(slot)
                    return slot
        slots = 2 * (len(taken) + len(self._used)) + MIN_SLOTS
        while (slot := chance.randrange(slots)) in self._used or slot in taken:
            pass
        self._used.add(slot)
        return slot

    def free_slot(self, slot: int, reusable: bool = True) -> None:
        """Give back ``slot``, a random number that this client used to make its etcd key for a lock unique.

        Pass ``reusable=False`` if another client has taken that number.
        """
        self._used.discard(slot)
        if reusable and len(self._free) < MAX_FREE_SLOTS:
            self._free.append(slot)


class QueuedClaim(NamedTuple):
    """One client's entry in the queue of a lock, as it is stored in etcd."""

    token: int
    key: bytes
    slot: int
    weight: int
    capacity: int
    ttl_s: float
    announces: bool
    # The etcd revision of the last write to `key`. Once created, the key is written again only to attach an etcd lease.
    changed: int
    # The id of the key's etcd lease. Do not rely on it after a keys-only read, for which etcd may report 0.
    lease: int
    # The JSON stored under the etcd key. It is empty after a keys-only read.
    value: bytes

    def details(self) -> Any:
        """Parse the JSON that etcd stores for this entry in a lock's queue. Return a dict with the entry's id, owner,
        payload and time of joining.
        """
        return json.loads(self.value)


@lru_cache(maxsize=1 << 14)
def parse_key(key: bytes, start: int) -> tuple[int, int, int, float, bool]:
    """Parse the etcd key of an entry in a lock's queue, skipping a prefix of ``start`` bytes. Return a tuple of:

    - a number that makes the key unique
    - the number of permits requested
    - the lock's total number of permits
    - the TTL in seconds
    - whether clients are notified of changes to the queue
    """
    capacity, _, rest = key[start:].decode().partition("/")
    fields = rest.split("!")
    if len(fields) != 5 or fields[4] != str(LAYOUT):
        raise other_layout(f"the lock queue entry with the etcd key {key!r}", fields[-1], LAYOUT)
    slot, weight, ttl_s, announces, _ = fields
    return int(slot), int(weight), int(capacity), float(ttl_s), announces == "a"


class ClaimQueue:
    """The queue of a lock at one moment, with an entry for each client in order of arrival."""

    # The attribute `admitted` is the number of clients at the front of the queue that hold the lock. `partial` is true
    # if only the tail of the queue was read from etcd.

    __slots__ = ("_marked", "_positions", "admitted", "claims", "partial", "revision")

    def __init__(
        self,
        kvs: Iterable[KeyValue],
        marks: Sequence[KeyValue],
        keys: TurnstileKeys,
        revision: int,
        *,
        partial: bool = False,
    ) -> None:
        start = len(keys.claims.key)
        self.claims = sorted(
            QueuedClaim(kv.created, kv.key, *parse_key(kv.key, start), kv.changed, kv.lease, kv.value) for kv in kvs
        )
        self._positions = {claim.key: position for position, claim in enumerate(self.claims)}
        self.admitted = 0 if partial else rule.admitted((claim.weight, claim.capacity) for claim in self.claims)
        self.revision = revision
        self.partial = partial
        self._marked = int(marks[0].value) if marks else 0

    def capacity_of(self, turnstile: Turnstile) -> int:
        """Return how many permits a lock has: 1 for an exclusive lock, more for a semaphore."""
        return self.claims[-1 if turnstile.resizable else 0].capacity if self.claims else 0

    def at(self, key: bytes, token: int = 0) -> QueuedClaim | None:
        """Return the entry of this lock's queue that is stored under the etcd key ``key``, or None if there is none.

        If ``token`` is not 0, the entry must also have that fencing token.
        """
        position = self._positions.get(key)
        if position is None or token not in (0, self.claims[position].token):
            return None
        return self.claims[position]

    def find(self, claim_id: str) -> QueuedClaim | None:
        """Return the queue entry with this id, or None."""
        # The id is stored in the value of the entry's etcd key, so nothing is found if the
        # queue was read with keys only.
        return next((claim for claim in self.claims if claim.value and claim.details()["id"] == claim_id), None)

    @property
    def slots(self) -> set[int]:
        return {claim.slot for claim in self.claims}

    def fits(self, weight: int, capacity: int) -> bool:
        """Return whether a new request for ``weight`` permits would be granted at once: nobody is waiting, and the
        permits in use plus ``weight`` do not exceed ``capacity``.
        """
        return self.admitted == len(self.claims) and sum(claim.weight for claim in self.claims) + weight <= capacity

    def is_admitted(self, claim: QueuedClaim) -> bool:
        return self._positions[claim.key] < self.admitted

    def is_next(self, claim: QueuedClaim) -> bool:
        """Return whether the entry ``claim`` is next in line for the lock, that is, the first entry of this
        queue that is still waiting.
        """
        return self._positions[claim.key] == self.admitted

    def is_wanted(self, claim: QueuedClaim) -> bool:
        """Return whether another client waits for the lock that this client has."""
        return self.admitted < len(self.claims) or self.is_marked(claim)

    def is_marked(self, claim: QueuedClaim) -> bool:
        """Return whether another client's try-lock has failed against the lock holder ``claim``.

        A failed try-lock leaves a mark in etcd, to tell the holder that someone wants the lock.
        """
        return claim.token <= self._marked

    def blockers(self, claim: QueuedClaim) -> list[QueuedClaim]:
        """Return the earlier requests in the lock's queue that keep the request ``claim`` waiting."""
        # At least one of the returned entries must leave the queue before `claim` can be granted the lock.
        position = self._positions[claim.key]
        weights = (self.claims[other].weight for other in range(position - 1, -1, -1))
        steps = rule.blockers(weights, claim.weight, claim.capacity)
        if not steps and self.admitted < position and not self.partial:
            # Clients can disagree on a semaphore's size while it is being resized. An earlier client may then still be
            # waiting although we see free permits. We must wait behind that client, not overtake it.
            first = self.claims[self.admitted]
            return [first, *self.blockers(first)]
        return [self.claims[position - 1 - step] for step in steps]

    def fits_without(self, claim: QueuedClaim, blocker: QueuedClaim) -> bool:
        """Return whether the lock request ``claim`` could be granted if the request ``blocker``
        were not in the lock's queue.
        """
        position = self._positions[claim.key]
        others = (one for one in itertools.islice(self.claims, position + 1) if one is not blocker)
        return not self.partial and rule.admitted((one.weight, one.capacity) for one in others) == position

    def predecessor(self, claim: QueuedClaim) -> QueuedClaim | None:
        """Return the entry directly ahead of ``claim`` in the lock's queue, provided that ``claim`` is certain to get
        the lock once that entry releases it. Otherwise return None.
        """
        position = self._positions[claim.key]
        ahead = self.claims[position - 1] if position else claim
        return ahead if position and claim.weight <= ahead.weight and claim.capacity >= ahead.capacity else None

    def check_in_s(self, claim: QueuedClaim) -> float:
        """Return the seconds until a waiting client should check whether the clients ahead of it have died.

        ``claim`` is the waiting client's entry in the lock's queue.
        """
        position = self._positions[claim.key]
        first = 0 if position <= self.admitted else position - 1
        return min(ahead.ttl_s for ahead in self.claims[first:position])


def queue_of(responses: Sequence[Any], keys: TurnstileKeys, reply: TxnResponse) -> ClaimQueue:
    """Decode the queue of a lock from the reply of etcd."""
    claims = responses[0]
    marks: Sequence[KeyValue] = responses[1].kvs if len(responses) > 1 else ()
    return ClaimQueue(claims.kvs, marks, keys, reply.revision, partial=claims.more)
