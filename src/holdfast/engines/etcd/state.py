"""One client's record of the locks that it holds or waits for, and of the etcd leases that keep them alive.

Each held or awaited lock is an etcd key. All of a client's locks with the same TTL share one etcd lease. Acquiring or
releasing a lock then takes a single request, and one request renews all of them. The sharing needs three rules:

* A new lock must last for its full TTL, but part of the shared etcd lease has already elapsed. If too little remains,
  the etcd lease is extended first. To make that rare in a busy process, the etcd lease is 25% longer than the TTL.
* A lock that is no longer renewed must go away, even while the etcd lease lives on for other locks. So the keys of
  expired locks are deleted before each extension. Such a deletion may arrive late, so the lock cannot be renewed once
  it is sent. If nobody extends the etcd lease, all its keys expire with it.
* A client can hand a lock over to another client. The key has an etcd lease of its own during the handover, and then
  moves to a lease of the new client.
"""

from __future__ import annotations

import math
import sys
import threading
import time
from collections.abc import Callable, Generator, Sequence
from typing import Any, TypeVar

from ...clock import monotonic
from ...contract import TOMBSTONE_S
from ...errors import HoldfastError, Unavailable
from ...model import Turnstile
from .errors import EtcdLeaseExpired
from .queue import QueuedClaim, TurnstileKeys
from .replies import checked
from .requests import EtcdRequest, KeyRange, created_at, delete, grant, keepalive, on_lease, txn

T = TypeVar("T")
Operation = Generator[Sequence[EtcdRequest], list[Any], T]
"""A generator that yields requests to be sent together, receives their replies, and returns a ``T``."""

TRIES = 8
"""The maximum number of attempts for an etcd operation. It is retried when another client
changes a key that it has read.
"""

MAX_KEYS = 4096
"""The maximum number of locks whose etcd key names a client caches."""

DELETED_AT_ONCE = 60

# A client keeps its etcd leases in a dict, keyed by TTL. One extra lease is for the records of released locks
# (tombstones). Its dict key is -1, which no real TTL can equal.
_TOMBSTONE_LEASE_KEY = -1.0

if sys.platform == "linux":

    def now() -> float:
        """Return the time in seconds, from a clock that keeps running while the machine is suspended."""
        return time.clock_gettime(time.CLOCK_BOOTTIME)

else:
    now = monotonic


class EtcdLease:
    """An etcd lease. When it expires, etcd releases all locks of this client that are attached to it."""

    __slots__ = ("_check_at", "claims", "end", "id", "length_s", "mutex", "term")

    def __init__(self, id: int, length_s: int, sent: float, term: int) -> None:
        self.id = id
        self.length_s = length_s
        self.end = sent + length_s  # the lease lasts at least until this time
        self.term = term  # This is the Raft term of the etcd leader that granted or last extended the lease.
        self.claims: dict[tuple[str, str], OwnClaim] = {}
        self.mutex = threading.RLock()  # decides between a claim's renewal and its expiry; a signal handler may need it
        self._check_at = 0.0  # This is the earliest time for the next scan of `claims` for expired locks.

    def is_fresh(self, ttl_s: float) -> bool:
        """Return whether this etcd lease has enough time left to attach a new lock without renewing it first.

        Enough means at least ``ttl_s`` seconds, and at least 90% of the lease's full duration.
        """
        return self.end - now() >= max(ttl_s, 0.9 * self.length_s)

    def overdue(self) -> list[OwnClaim]:
        """Mark the claims on this etcd lease that were not renewed in time as expired, and return them.

        Many lock requests share one etcd lease. Renewing any of them keeps all their keys alive, so etcd does not
        delete the expired ones by itself.
        """
        at = now()
        if at < self._check_at:
            # Scan for expired locks only from time to time, because a scan at every call would
            # be too slow with many locks.
            return []
        claims = list(self.claims.values())
        next_end = min((claim.end for claim in claims if claim.end >= at), default=math.inf)
        self._check_at = max(at + self.length_s / 10, min(next_end, at + self.length_s))
        with self.mutex:
            for claim in claims:
                if claim.end < at:
                    claim.expired = True
        return [claim for claim in claims if claim.expired and claim.end < at]


class OwnClaim:
    """This client's entry in the queue of a lock on etcd."""

    __slots__ = (
        "admitted", "admitted_if", "changed", "end", "expired", "id", "key", "keys", "lease", "leaving", "list_at",
        "seen", "slot", "token", "waited", "waits_if", "wanted", "watches",
    )  # fmt: skip

    def __init__(self, keys: TurnstileKeys, id: str, queued: QueuedClaim, lease: EtcdLease) -> None:
        self.keys = keys
        self.id = id
        self.key = queued.key
        self.slot = queued.slot
        self.token = queued.token
        # The etcd revision at which this queue entry's key was last attached to an etcd lease.
        self.changed = queued.changed
        self.lease = lease
        self.end = 0.0
        self.expired = False  # whether its key is being deleted because it was not renewed in time
        self.leaving = False  # whether a request to delete this entry from the lock's queue was sent
        # Whether this client had to wait in the queue, rather than getting the lock at once.
        self.waited = False
        self.admitted = False
        self.wanted = False
        # Once this time has passed, the next lease renewal also reads the lock's whole queue. This guards against an
        # etcd watch that has silently stopped reporting changes.
        self.list_at = 0.0
        self.seen = 0  # the latest etcd revision at which this client was known to be waiting for the lock
        # A list of conditions on etcd keys. While they are all true, this client is still waiting for the lock.
        # Checking them is cheaper than reading the lock's whole queue.
        self.waits_if: Sequence[Any] = ()
        # When a client ahead of us leaves the lock's queue, we store conditions on etcd keys here. If a later check
        # finds them all true, we hold the lock.
        self.admitted_if: Sequence[Any] = ()
        self.watches: dict[bytes, Any] = {}

    def renew(self, at: float) -> None:
        """Extend the expiry time of this entry in a lock's queue after its etcd lease was renewed. ``at`` is the time
        at which the renewal was sent. An entry that has ``expired`` stays so.
        """
        with self.lease.mutex:
            if not self.expired:
                self.end = at + self.lease.length_s


class LinkState:
    """The local state of one etcd client: the locks that it holds or waits for, and the etcd
    leases that keep them alive.
    """

    def __init__(self, space: bytes) -> None:
        # Threads share this object without a mutex. They only make simple updates, such as setting a dict item,
        # which are atomic in CPython.
        self.space = space
        # Maps (lock name, request id) to this client's entry in that lock's queue.
        self.claims: dict[tuple[str, str], OwnClaim] = {}
        # Lock requests that got no reply, and so may or may not have created a key in etcd. The dict's values are the
        # random numbers in those keys' names, so that a retry uses the same key.
        self.unanswered: dict[tuple[str, str], int] = {}
        self.leases: dict[int, EtcdLease] = {}
        # Locks with the same TTL share one etcd lease. This maps each TTL in seconds to the lease to use for new locks.
        self._current: dict[float, EtcdLease] = {}
        self._keys: dict[Turnstile, TurnstileKeys] = {}
        self.stop_watching: Callable[[OwnClaim], None] = lambda claim: None
        # Called when a queue entry disappears without being released.
        self.on_gone: Callable[[OwnClaim], None] = lambda claim: None

    def keys_of(self, turnstile: Turnstile) -> TurnstileKeys:
        keys = self._keys.get(turnstile)
        if keys is None:
            if len(self._keys) >= MAX_KEYS:
                self._keys.clear()
            keys = self._keys[turnstile] = TurnstileKeys(self.space, turnstile)
        return keys

    # The following methods keep track of this client's claims (its entries in the queues of locks).

    def own_claim(self, turnstile: Turnstile, claim_id: str) -> OwnClaim | None:
        return self.claims.get((turnstile.address, claim_id))

    def add(self, keys: TurnstileKeys, id: str, queued: QueuedClaim, lease: EtcdLease, sent: float) -> OwnClaim:
        """Record that this client has joined a lock's queue in etcd, with an entry attached to the etcd
        ``lease``. Return the new record.
        """
        # Count the lock's TTL from `sent`, the time at which the lock request was sent to etcd.
        own = OwnClaim(keys, id, queued, lease)
        own.end = sent + lease.length_s
        name = keys.turnstile.address, id
        lease.claims[name] = self.claims[name] = own
        self.unanswered.pop(name, None)
        return own

    def remove(self, own: OwnClaim) -> None:
        """Stop tracking ``own``, an entry of this client in a lock's queue, and cancel the etcd watches for it."""
        name = own.keys.turnstile.address, own.id
        own.lease.claims.pop(name, None)
        if self.claims.get(name) is own:
            del self.claims[name]
            own.keys.free_slot(own.slot)
        self.stop_watching(own)

    def has(self, own: OwnClaim) -> bool:
        """Return whether ``own`` is still one of the lock requests, granted or waiting, that this client tracks."""
        return self.claims.get((own.keys.turnstile.address, own.id)) is own

    def forget_unanswered(self, keys: TurnstileKeys, claim_id: str) -> None:
        slot = self.unanswered.pop((keys.turnstile.address, claim_id), None)
        if slot is not None:
            keys.free_slot(slot)

    # The following methods manage the etcd leases that keep this client's locks alive.

    def lease(self, ttl_s: float) -> Operation[EtcdLease]:
        """Return an etcd lease with at least ``ttl_s`` seconds left, to which a new lock can be attached.

        Locks with the same ``ttl_s`` share one etcd lease, which is extended or replaced if
        it has too little time left.
        """
        lease = self._current.get(ttl_s)
        if lease is not None and lease.end - now() >= ttl_s:
            return lease
        if lease is not None and lease.end > now():
            yield from self.extend([lease])
            if lease.id in self.leases:
                return lease
        granted = yield from self.grant(max(1, math.ceil(1.25 * ttl_s)))
        lease = self._current.get(ttl_s)
        if lease is None or lease.end - now() < ttl_s:
            lease = self._current[ttl_s] = granted
            self.leases[lease.id] = lease
        return lease

    def tombstone_lease(self) -> Operation[EtcdLease]:
        lease = self._current.get(_TOMBSTONE_LEASE_KEY)
        if lease is None or lease.end - now() < TOMBSTONE_S:
            lease = self._current[_TOMBSTONE_LEASE_KEY] = yield from self.grant(int(1.5 * TOMBSTONE_S))
        return lease

    def grant(self, length_s: int) -> Operation[EtcdLease]:
        """Create a new etcd lease. etcd may make it longer than ``length_s``."""
        sent = now()
        (reply,) = yield [grant(length_s)]
        granted = checked(reply)
        return EtcdLease(granted.id, granted.ttl_s, sent, granted.header.term)

    def extend(self, leases: Sequence[EtcdLease]) -> Operation[None]:
        """Renew the etcd ``leases`` with one keep-alive request.

        Several locks can share one etcd lease, yet each has its own expiry time. Expired locks are deleted first, so
        that the renewal does not keep them alive.
        """
        yield from self._delete_overdue(leases)
        sent = now()
        (reply,) = yield [keepalive([lease.id for lease in leases])]
        extended = {response.id: response for response in checked(reply)}
        for lease in leases:
            response = extended.get(lease.id)
            if response is None:
                raise Unavailable("etcd did not confirm the renewal of every lease")
            if response.ttl_s > 0:
                lease.end, lease.term = sent + response.ttl_s, response.header.term
            else:
                self.forget_lease(lease)

    def _delete_overdue(self, leases: Sequence[EtcdLease]) -> Operation[None]:
        overdue = [claim for lease in leases for claim in lease.overdue()]
        for start in range(0, len(overdue), DELETED_AT_ONCE):
            batch = overdue[start : start + DELETED_AT_ONCE]
            replies = yield [_delete(claim) for claim in batch]
            for claim, reply in zip(batch, replies, strict=True):
                if not isinstance(reply, HoldfastError):
                    self.remove(claim)

    def forget_lease(self, lease: EtcdLease) -> None:
        """Forget an etcd lease that has expired, and all locks that were attached to it."""
        self.leases.pop(lease.id, None)
        for ttl_s in [ttl_s for ttl_s, current in list(self._current.items()) if current is lease]:
            self._current.pop(ttl_s, None)
        for claim in list(lease.claims.values()):
            self.remove(claim)
            self.on_gone(claim)

    def has_expired(self, lease: EtcdLease, reply: Any) -> bool:
        """Return whether a request failed because the etcd lease has expired. Raise any other error."""
        if isinstance(reply, EtcdLeaseExpired):
            self.forget_lease(lease)
            return True
        checked(reply)
        return False


def _delete(own: OwnClaim) -> EtcdRequest:
    """Build the etcd transaction that deletes the key of ``own``, a lock request that this
    client did not renew in time.

    We cannot count on the key to expire. It shares its etcd lease with other lock requests, and their
    renewals keep that lease alive.
    """
    # Delete the key only if it is still attached to this client's etcd lease, and has not been recreated. Otherwise it
    # belongs to another lock request by now.
    key = KeyRange(own.key)
    return txn([on_lease(key, own.lease.id), created_at(key, own.token)], [delete(key)])
