"""The etcd keys of a turnstile, and a snapshot of its queue. This module does no I/O.

The keys of a turnstile share a prefix, and end in:

- ``c/CAPACITY/SLOT!WEIGHT!TTL_S!A!1``: a claim. SLOT is a small number that tells the claims apart, A is 'a' if the
  turnstile announces its changes and '-' otherwise, and 1 is the layout.
- ``x/ID``: a tombstone. Its value is '1' if the claim was in the queue when it was released, and '0' otherwise.
- ``w``, "wanted": the highest token among the holders when a try-lock was refused, which leaves no claim behind.
- ``l``, "last released": the token of a holder that has just left.

The revision that created a claim's key is its token, and orders the queue. The claim's id is in the value, and later
claims reuse the slots, because every key that ever existed slows etcd down until its history is compacted.

Only a holder that had waited writes ``l``. A waiter that finds there the token of the claim just ahead knows that this
claim was admitted and did not merely give up. So the waiter knows that it is admitted, without reading the whole queue.

``w`` and ``l`` expire 1 to 1.5 times the holders' TTL after they were written.
"""

import contextlib
import itertools
import json
from collections.abc import Collection, Iterable, Sequence
from functools import lru_cache
from typing import Any, NamedTuple
from urllib.parse import quote

from ..._util.chance import chance
from ...contract import LAYOUT
from ...core import turnstile as rule
from ...errors import other_layout
from ...model import RATE_LIMITS, Claim, Turnstile
from .replies import KeyValue, TxnResponse
from .requests import KeyRange, absent, after, get, under

MIN_SLOTS = 8
MAX_FREE_SLOTS = 1024

SPARE_SLOTS = 64
MAX_SPARE_SLOTS = 1 << 14
"""How many more slots a client picks from after a collision: for each claim that it has, and in all.

Other clients probably have as many claims, which this one does not see, and each collision makes etcd send the whole
queue. Clients need not agree on these numbers, since etcd refuses a key that exists.
"""

SMALL_CAPACITY = 16
"""Up to this capacity, a new claim reads only the newest claims of the queue."""


@lru_cache(maxsize=256)
def quoted(text: str) -> bytes:
    """Percent-encode ``text`` for use as one path segment of an etcd key."""
    return quote(text, safe=":@+,=~").encode()


def space_of(namespace: str) -> bytes:
    """Return the prefix of all etcd keys in a namespace."""
    return b"holdfast/%b/" % quoted(namespace)


class PermitSweep(NamedTuple):
    """The Raft term in which a link last swept a rate limit, and the time of day when the next permit ends."""

    term: int = 0
    next_at: float = 0.0


_NO_SWEEP = PermitSweep()


class TurnstileKeys:
    """The etcd keys of a turnstile."""

    __slots__ = (
        "_free", "_has_collided", "_used", "base", "claims", "is_rate_limit", "last_released", "last_sweep", "listing",
        "newest", "same_capacity", "turnstile", "wanted",
    )  # fmt: skip

    def __init__(self, space: bytes, turnstile: Turnstile) -> None:
        self.turnstile = turnstile
        self.base = b"%bt/%b/" % (space, quoted(turnstile.address))
        self.claims = under(self.base + b"c/")
        self.wanted = self.base + b"w"
        self.last_released = KeyRange(self.base + b"l")
        self.is_rate_limit = turnstile.address.startswith(RATE_LIMITS)
        self.last_sweep = _NO_SWEEP
        self.same_capacity: list[bytes] = []
        """The conditions that all claims have this client's capacity. A semaphore may be resized, so it has none."""
        if not turnstile.resizable:
            same = b"%b%d/" % (self.claims.key, turnstile.capacity)
            lower = KeyRange(self.claims.key, same)
            higher = KeyRange(after(same), self.claims.end)
            self.same_capacity = [absent(lower), absent(higher)]
        self.listing = [get(self.claims, keys_only=True), get(KeyRange(self.wanted))]
        """The etcd actions that read the queue."""
        self.newest = self.listing[0]
        """The read of the queue just after entering. With a small capacity n, it reads only the newest n + 1 claims:
        the client's own, and n others, which are enough to show that it must wait.
        """
        if turnstile.capacity <= SMALL_CAPACITY and not turnstile.announces:
            self.newest = get(self.claims, keys_only=True, newest_first=True, limit=turnstile.capacity + 1)
        self._free: list[int] = []
        self._used: set[int] = set()
        self._has_collided = False

    @property
    def claims_and_want_note(self) -> KeyRange:
        """All keys but the tombstones."""
        return KeyRange(self.claims.key, after(self.wanted))

    def claim_key(self, slot: int, claim: Claim) -> bytes:
        announces = b"a" if self.turnstile.announces else b"-"
        return b"%b%d/%d!%d!%b!%b!%d" % (
            self.claims.key, self.turnstile.capacity, slot, claim.weight, repr(claim.ttl_s).encode(), announces, LAYOUT,
        )  # fmt: skip

    def tombstone(self, claim_id: str) -> KeyRange:
        return KeyRange(b"%bx/%b" % (self.base, quoted(claim_id)))

    def take_slot(self, taken: Collection[int] = ()) -> int:
        """Reserve and return a free slot. ``taken`` has the slots of other clients."""
        while self._free:
            # `pop` fails if another thread has emptied the list since the check above.
            with contextlib.suppress(IndexError):
                if (slot := self._free.pop()) not in taken:
                    self._used.add(slot)
                    return slot
        slots = 2 * (len(taken) + len(self._used)) + MIN_SLOTS
        if self._has_collided:
            slots += min(SPARE_SLOTS * len(self._used), MAX_SPARE_SLOTS)
        while (slot := chance.randrange(slots)) in self._used or slot in taken:
            pass
        self._used.add(slot)
        return slot

    def free_slot(self, slot: int, reusable: bool = True) -> None:
        """Give back a slot. Pass ``reusable=False`` if another client has taken it."""
        self._used.discard(slot)
        if not reusable:
            self._has_collided = True
        elif len(self._free) < MAX_FREE_SLOTS:
            self._free.append(slot)


class QueuedClaim(NamedTuple):
    """A claim as it is stored in etcd."""

    token: int
    key: bytes
    slot: int
    weight: int
    capacity: int
    ttl_s: float
    announces: bool
    # The revision of the last write. Once created, the key is written again only to attach an etcd lease, or
    # to note how long it waited.
    changed: int
    # After a keys-only read, etcd may report 0 here.
    lease: int
    # JSON, or empty after a keys-only read.
    value: bytes

    def details(self) -> Any:
        """Return a dict with the claim's id, owner, payload and time of entering. See `permits` for "end"."""
        return json.loads(self.value)


def parse_key(key: bytes, start: int) -> tuple[int, int, int, float, bool]:
    """Return the slot, weight, capacity, TTL and "announces" of a claim's key, whose prefix has ``start`` bytes."""
    parsed = _parse_ending(key[start:])
    if isinstance(parsed, str):
        raise other_layout(f"the lock queue entry with the etcd key {key!r}", parsed, LAYOUT)
    return parsed


@lru_cache(maxsize=1 << 14)  # the ending lacks the turnstile's name, so only long queues fill this
def _parse_ending(ending: bytes) -> tuple[int, int, int, float, bool] | str:
    """Return the fields in a key's ending, or its layout if that is unknown."""
    capacity, _, rest = ending.decode().partition("/")
    fields = rest.split("!")
    if len(fields) != 5 or fields[4] != str(LAYOUT):
        return fields[-1]
    slot, weight, ttl_s, announces, _ = fields
    return int(slot), int(weight), int(capacity), float(ttl_s), announces == "a"


def slot_of(key: bytes) -> tuple[bytes, int] | None:
    """Return the quoted address and the slot in a claim's key, or None for any other key."""
    match key.split(b"/"):
        case [b"holdfast", _, b"t", address, b"c", _, name] if (slot := name.partition(b"!")[0]).isdigit():
            return address, int(slot)
        case _:
            return None


class ClaimQueue:
    """The claims of a turnstile at one revision, in token order.

    ``admitted`` is the number of holders. ``partial`` is true if only the tail of the queue was read.
    """

    __slots__ = ("_positions", "_wanted_up_to", "admitted", "claims", "partial", "revision")

    def __init__(
        self,
        kvs: Iterable[KeyValue],
        want_notes: Sequence[KeyValue],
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
        self._wanted_up_to = int(want_notes[0].value) if want_notes else 0

    def capacity_of(self, turnstile: Turnstile) -> int:
        return self.claims[-1 if turnstile.resizable else 0].capacity if self.claims else 0

    def at(self, key: bytes, token: int = 0) -> QueuedClaim | None:
        """Return the claim at ``key``, or None. It must also have ``token``, unless that is 0."""
        position = self._positions.get(key)
        if position is None or token not in (0, self.claims[position].token):
            return None
        return self.claims[position]

    def find(self, claim_id: str) -> QueuedClaim | None:
        """Return the claim with this id, or None. Nothing is found after a keys-only read."""
        return next((claim for claim in self.claims if claim.value and claim.details()["id"] == claim_id), None)

    @property
    def slots(self) -> set[int]:
        return {claim.slot for claim in self.claims}

    def fits(self, weight: int, capacity: int) -> bool:
        """Return whether a new claim would be admitted at once."""
        return self.admitted == len(self.claims) and sum(claim.weight for claim in self.claims) + weight <= capacity

    def is_admitted(self, claim: QueuedClaim) -> bool:
        return self._positions[claim.key] < self.admitted

    def is_next(self, claim: QueuedClaim) -> bool:
        """Return whether ``claim`` is the first waiter."""
        return self._positions[claim.key] == self.admitted

    def is_wanted(self, claim: QueuedClaim) -> bool:
        """Return whether a claim waits, or a try-lock has failed against ``claim``."""
        return self.admitted < len(self.claims) or self.has_want_note(claim)

    def has_want_note(self, claim: QueuedClaim) -> bool:
        """Return whether a try-lock has failed against the holder ``claim``."""
        return claim.token <= self._wanted_up_to

    def blockers(self, claim: QueuedClaim) -> list[QueuedClaim]:
        """Return the claims of which at least one must leave before ``claim`` can be admitted."""
        position = self._positions[claim.key]
        weights = (self.claims[other].weight for other in range(position - 1, -1, -1))
        steps = rule.blockers(weights, claim.weight, claim.capacity)
        if not steps and self.admitted < position and not self.partial:
            # While a semaphore is resized, an earlier claim may wait although this one fits. It must not be overtaken.
            first = self.claims[self.admitted]
            return [first, *self.blockers(first)]
        return [self.claims[position - 1 - step] for step in steps]

    def fits_without(self, claim: QueuedClaim, blocker: QueuedClaim) -> bool:
        """Return whether ``claim`` would be admitted if ``blocker`` left."""
        position = self._positions[claim.key]
        others = (other for other in itertools.islice(self.claims, position + 1) if other is not blocker)
        return not self.partial and rule.admitted((other.weight, other.capacity) for other in others) == position

    def predecessor(self, claim: QueuedClaim) -> QueuedClaim | None:
        """Return the claim just ahead if ``claim`` is certain to be admitted when that one releases, else None."""
        position = self._positions[claim.key]
        if not position:
            return None
        ahead = self.claims[position - 1]
        return ahead if claim.weight <= ahead.weight and claim.capacity >= ahead.capacity else None

    def check_in_s(self, claim: QueuedClaim) -> float:
        """Return the seconds until the waiter ``claim`` should check whether the claims ahead have expired."""
        position = self._positions[claim.key]
        # The first waiter looks after all holders, and each other waiter after the one just ahead.
        first = 0 if position <= self.admitted else position - 1
        return min(ahead.ttl_s for ahead in self.claims[first:position])


def queue_of(responses: Sequence[Any], keys: TurnstileKeys, reply: TxnResponse) -> ClaimQueue:
    """Return the queue in the ``responses`` to a read of the claims and, optionally, of the want note."""
    claims = responses[0]
    want_notes: Sequence[KeyValue] = responses[1].kvs if len(responses) > 1 else ()
    return ClaimQueue(claims.kvs, want_notes, keys, reply.revision, partial=claims.more)
