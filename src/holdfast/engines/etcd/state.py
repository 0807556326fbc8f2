"""A link's record of its claims, and of the etcd leases that keep them alive.

All claims of a client with the same TTL share one etcd lease. Entering or leaving then takes a single request, and one
request renews all claims. The sharing needs four rules:

- A new claim must last for its full TTL, so the etcd lease is extended first if too little of it remains. To make that
  rare in a busy process, the etcd lease is 25% longer than the TTL.
- A claim that is no longer renewed must go away, even while the etcd lease lives on. So the keys of expired claims are
  deleted before each extension. Such a deletion may arrive late, so the claim cannot be renewed once it is sent. If
  nobody extends the etcd lease, all its keys expire with it.
- A claim that is handed over has an etcd lease of its own meanwhile, and then moves to one of the new client.
- A restored snapshot can bring back a claim that was released since. So before an extension, the keys on the etcd lease
  are compared with the claims. If one is stray, the etcd lease is left to expire, and the claims move to another.

Nobody deletes tombstones and notes. They are on etcd leases that are never extended, or an active client would keep
them forever.
"""

import math
import threading
from collections.abc import Callable, Generator, Sequence
from typing import Any, NamedTuple

from ..._insides.interruptions import raise_interruption
from ..._util.clock import now as now
from ...core.claim_state import DRIFT_SHARE
from ...core.recovery import LOSS
from ...errors import HoldfastError, Unavailable
from ...model import CHECK, GONE, ClaimStatus, Signal, Turnstile
from .cluster import JoinedCluster
from .errors import EtcdLeaseExpired, PermissionDenied
from .history import LeaseProof, has_stray_claim, was_revoked
from .queue import QueuedClaim, TurnstileKeys, quoted, slot_of
from .replies import KeyValue, checked
from .requests import EtcdRequest, KeyRange, created_at, delete, get, grant, keepalive, on_lease, txn

type Operation[T] = Generator[Sequence[EtcdRequest], list[Any], T]
"""A generator that yields requests to be sent together, receives their replies, and returns a ``T``."""

TRIES = 8
"""The maximum number of attempts for an etcd operation. It is retried when another client
changes a key that it has read.
"""

MAX_KEYS = 512
"""The most turnstiles whose keys a link caches, and the most etcd leases that it keeps for tombstones and notes."""

DELETED_AT_ONCE = 60


class EtcdLease:
    """An etcd lease, and the claims of this client that expire with it."""

    __slots__ = (
        "_check_at",
        "claims",
        "compare_at",
        "end",
        "for_ttl_s",
        "had_removal",
        "id",
        "length_s",
        "mutex",
        "proof",
        "term",
    )

    def __init__(self, id: int, length_s: int, sent: float, term: int) -> None:
        self.id = id
        self.length_s = length_s
        self.for_ttl_s = 0.0  # the TTL of the claims that share it
        self.end = sent + length_s  # the lease lasts at least until this time
        self.term = term  # the Raft term of the leader that granted or last extended the lease
        self.claims: dict[tuple[str, str], OwnClaim] = {}
        self.mutex = threading.RLock()  # decides between a claim's renewal and its expiry; a signal handler may need it
        self.had_removal = False  # whether a claim has left it, which a restore could bring back
        self.compare_at = 0.0  # the earliest time for the next comparison of its keys with its claims
        self.proof: LeaseProof | None = None
        self._check_at = 0.0  # the earliest time for the next scan for expired claims

    def is_fresh(self, ttl_s: float) -> bool:
        """Return whether this lease needs no extension yet: ``ttl_s`` and 90% of its length are left."""
        return self.end - now() >= max(ttl_s, 0.9 * self.length_s)

    def overdue(self) -> list[OwnClaim]:
        """Mark the claims that were not renewed in time as expired, and return them."""
        at = now()
        if at < self._check_at:
            # A scan at every call would be too slow with many claims.
            return []
        claims = list(self.claims.values())
        next_end = min((claim.end for claim in claims if claim.end >= at), default=math.inf)
        # The next scan is due when the next claim ends, but after a tenth of the lease's length at the earliest.
        self._check_at = max(at + self.length_s / 10, min(next_end, at + self.length_s))
        with self.mutex:
            for claim in claims:
                if claim.end < at:
                    claim.expired = True
        return [claim for claim in claims if claim.expired and claim.end < at]


def _lease_in(grant_reply: Any, sent: float) -> EtcdLease:
    granted = checked(grant_reply)
    return EtcdLease(granted.id, granted.ttl_s, sent, granted.header.term)


class LastWait(NamedTuple):
    """The status of a waiter when its queue was last read, and the watcher that the link had then."""

    blockers: list[QueuedClaim]
    status: ClaimStatus
    watcher: object


class OwnClaim:
    """A claim of this client."""

    __slots__ = (
        "admitted", "admitted_if", "changed", "end", "expired", "id", "key", "keys", "last_wait", "lease", "leaving",
        "noted", "read_at", "seen", "slot", "token", "waited", "waits_if", "wanted", "watches",
    )  # fmt: skip

    def __init__(self, keys: TurnstileKeys, id: str, queued: QueuedClaim, lease: EtcdLease) -> None:
        self.keys = keys
        self.id = id
        self.key = queued.key
        self.slot = queued.slot
        self.token = queued.token
        # The revision at which the key was last attached to an etcd lease.
        self.changed = queued.changed
        self.lease = lease
        self.end = 0.0
        self.expired = False  # whether its key is being deleted because it was not renewed in time
        self.leaving = False  # whether a request to delete its key was sent
        self.waited = False
        self.noted = False  # whether its key tells how long it waited
        self.admitted = False
        self.wanted = False
        self.last_wait: LastWait | None = None
        self.read_at = queued.token  # the latest revision at which `wanted` was up to date
        self.seen = 0  # the latest revision at which the claim was known to wait
        # While these conditions on keys are met, the claim still waits. They are cheaper to check than the queue.
        self.waits_if: Sequence[Any] = ()
        # Set when a blocker leaves. If a later check finds these conditions met, the claim is admitted.
        self.admitted_if: Sequence[Any] = ()
        # A waiter's watches, by the key of each blocker. A holder has at most one, under the prefix `keys.base`.
        self.watches: dict[bytes, Any] = {}

    def renew(self, at: float) -> None:
        """Extend the claim by a renewal at the time ``at``. A claim that has ``expired`` stays so."""
        with self.lease.mutex:
            if not self.expired:
                self.end = at + self.lease.length_s


class LinkState:
    """The claims and etcd leases of one link."""

    def __init__(self, space: bytes, cluster: JoinedCluster) -> None:
        # Threads share this object without a mutex. They only make simple updates, such as setting a dict item,
        # which are atomic in CPython.
        self.space = space
        self.cluster = cluster
        # The keys are (address, claim id).
        self.claims: dict[tuple[str, str], OwnClaim] = {}
        # The slots of claims whose request got no reply and may have created a key. A retry uses the same slot.
        self.unanswered: dict[tuple[str, str], int] = {}
        self.leases: dict[int, EtcdLease] = {}
        # The etcd lease for new claims, by TTL.
        self._current: dict[float, EtcdLease] = {}
        # The etcd lease for new tombstones and notes, by the seconds that they must last.
        self._expiring: dict[float, EtcdLease] = {}
        self.vanished: set[EtcdLease] = set()
        """The etcd leases that have ended early. Nobody is admitted until they are explained."""
        self._loss_marks: Sequence[KeyValue] = ()
        self._keys: dict[Turnstile, TurnstileKeys] = {}
        self.stop_watching: Callable[[OwnClaim], None] = lambda claim: None
        self.deliver: Callable[[Signal], None] = lambda signal: None

    def keys_of(self, turnstile: Turnstile) -> TurnstileKeys:
        keys = self._keys.get(turnstile)
        if keys is None:
            if len(self._keys) >= MAX_KEYS:
                self._keys.clear()
            keys = self._keys[turnstile] = TurnstileKeys(self.space, turnstile)
        return keys

    def own_claim(self, turnstile: Turnstile, claim_id: str) -> OwnClaim | None:
        return self.claims.get((turnstile.address, claim_id))

    def add(self, keys: TurnstileKeys, id: str, queued: QueuedClaim, lease: EtcdLease, sent: float) -> OwnClaim:
        """Record a claim that is attached to ``lease``. Its TTL counts from ``sent``, the time of the request."""
        own = OwnClaim(keys, id, queued, lease)
        own.end = sent + lease.length_s
        name = keys.turnstile.address, id
        lease.claims[name] = self.claims[name] = own
        self.unanswered.pop(name, None)
        return own

    def remove(self, own: OwnClaim) -> None:
        """Forget a claim, and cancel its watches."""
        name = own.keys.turnstile.address, own.id
        own.lease.had_removal = True
        own.lease.claims.pop(name, None)
        if self.claims.get(name) is own:
            del self.claims[name]
            own.keys.free_slot(own.slot)
        self.stop_watching(own)

    def has(self, own: OwnClaim) -> bool:
        return self.claims.get((own.keys.turnstile.address, own.id)) is own

    def forget_unanswered(self, keys: TurnstileKeys, claim_id: str) -> None:
        slot = self.unanswered.pop((keys.turnstile.address, claim_id), None)
        if slot is not None:
            keys.free_slot(slot)

    def lease(self, ttl_s: float) -> Operation[EtcdLease]:
        """Return the etcd lease for claims with this TTL, extended or replaced if it has less than ``ttl_s`` left."""
        lease = self._current.get(ttl_s)
        if lease is not None and lease.end - now() >= ttl_s:
            return lease
        if lease is not None and lease.end > now():
            yield from self.extend([lease])
            if lease.id in self.leases:
                return lease
        # A new, forked or idle client may see no sign of a loss. But it needs an etcd lease for its first claim, and
        # reads in the same round trip whether another client has left a mark.
        sent = now()
        read_mark = txn([], [get(self.keys_of(LOSS).claims, keys_only=True)], reads=True)
        grant_reply, mark_reply = yield [grant(max(1, math.ceil(1.25 * ttl_s))), read_mark]
        granted = _lease_in(grant_reply, sent)
        self._heed_loss_mark(mark_reply)
        lease = self._current.get(ttl_s)  # another thread or task may have got a new one meanwhile
        if lease is None or lease.end - now() < ttl_s:
            granted.for_ttl_s = ttl_s
            lease = self._current[ttl_s] = granted
            self.leases[lease.id] = lease
        return lease

    def _heed_loss_mark(self, reply: Any) -> None:
        """Have the client find out about the recovery delay, if ``reply`` shows a mark that is new to this link."""
        if isinstance(reply, PermissionDenied):  # the role may use only certain locks
            return
        marks = checked(reply).responses[0].kvs
        if marks and marks != self._loss_marks:
            self.cluster.continuity.suspect()
            self._loss_marks = marks  # only now, or another thread could be admitted before the suspicion

    def expiring_lease(self, needed_s: float) -> Operation[EtcdLease]:
        """Return an etcd lease that nobody extends. It has between 1 and 1.5 times ``needed_s`` left."""
        lease = self._expiring.get(needed_s)
        if lease is None or lease.end - now() < needed_s:
            lease = yield from self.grant(math.ceil(1.5 * needed_s))
            if len(self._expiring) >= MAX_KEYS:  # other clients' TTLs are among the keys
                self._expiring.clear()
            self._expiring[needed_s] = lease
        return lease

    def grant(self, length_s: int) -> Operation[EtcdLease]:
        """Create a new etcd lease. etcd may make it longer than ``length_s``."""
        sent = now()
        (reply,) = yield [grant(length_s)]
        return _lease_in(reply, sent)

    def extend(self, leases: Sequence[EtcdLease], reads: Sequence[EtcdRequest] = ()) -> Operation[list[Any]]:
        """Renew the etcd leases with one request. Send ``reads`` with it, and return their replies.

        Expired claims are deleted first, so that the renewal does not keep them alive.
        """
        life = self.cluster.life
        yield from self._delete_overdue(leases)
        for lease in leases:
            if lease.had_removal and now() >= lease.compare_at:
                yield from self._compare(lease)
        self.check_life(life)
        sent = now()
        reply, *replies = yield [keepalive([lease.id for lease in leases]), *reads]
        extended = {response.id: response for response in checked(reply)}
        for lease in leases:
            response = extended.get(lease.id)
            # If its own keep-alive fails, etcd's gRPC proxy answers with the time that is left.
            if response is None or 0 < response.ttl_s < lease.length_s:
                raise Unavailable("etcd did not confirm the renewal of every lease")
            if response.ttl_s > 0:
                lease.end = sent + response.ttl_s
                lease.term = response.header.term
            else:
                self.forget_lease(lease)
        return replies

    def _compare(self, lease: EtcdLease) -> Operation[None]:
        """Report a restore if ``lease`` keeps a claim alive that this link has removed."""
        # Set beforehand, since all batches of one round of renewals extend the same lease.
        lease.compare_at = now() + lease.length_s / 10
        try:
            is_restored = yield from has_stray_claim(lease.id, lambda keys: self._unknown_claims(lease, keys))
        except HoldfastError as error:
            raise_interruption(error)
            # The holders must not lose their renewal for this. The next extension asks again.
            lease.compare_at = 0.0
            return
        if is_restored and lease.id in self.leases:
            self.cluster.forgot("etcd has a claim again that this client had released")

    def _unknown_claims(self, lease: EtcdLease, keys: Sequence[bytes]) -> list[bytes]:
        """Return those of ``keys`` that are claims, and that this link neither has on ``lease`` nor is entering."""
        # In this order, because a claim is recorded before it stops being unanswered.
        entering = {(quoted(address), slot) for (address, _), slot in self.unanswered.copy().items()}
        recorded = {own.key for own in list(lease.claims.values())}
        return [key for key in keys if key not in recorded and (slot := slot_of(key)) and slot not in entering]

    def check_life(self, life: int) -> None:
        """Raise if all claims were forgotten since the cluster's ``life``. The caller would take them for gone."""
        if life != self.cluster.life:
            raise Unavailable("etcd was restored or replaced during a request")

    def explain_vanished(self) -> Operation[None]:
        """Report a loss for each vanished etcd lease that was not revoked. Raises `Unavailable` if etcd cannot say."""
        for lease in self.vanished.copy():
            if not (yield from was_revoked(lease.id, lease.proof)):
                self.cluster.report_loss("an etcd lease has vanished before its time")
            self.vanished.discard(lease)

    def _delete_overdue(self, leases: Sequence[EtcdLease]) -> Operation[None]:
        overdue = [claim for lease in leases for claim in lease.overdue()]
        for start in range(0, len(overdue), DELETED_AT_ONCE):
            batch = overdue[start : start + DELETED_AT_ONCE]
            replies = yield [_delete(claim) for claim in batch]
            for claim, reply in zip(batch, replies, strict=True):
                if not isinstance(reply, HoldfastError):
                    self.remove(claim)

    def forget_lease(self, lease: EtcdLease) -> None:
        """Forget an etcd lease that has expired, and its claims."""
        was_known = self.leases.pop(lease.id, None) is not None
        if was_known and now() < lease.end - DRIFT_SHARE * lease.length_s:
            # After a loss of data, other clients may have raised the revision beyond the one that this client knows.
            # But an operator may also have revoked this lease alone.
            self.vanished.add(lease)
        for by_length in (self._current, self._expiring):
            for length_s in [length_s for length_s, kept in list(by_length.items()) if kept is lease]:
                by_length.pop(length_s, None)
        for claim in list(lease.claims.values()):
            self.remove(claim)
            self.deliver(Signal(GONE, claim.id))

    def forget_all(self) -> None:
        """Give up all etcd leases, after the cluster has forgotten.

        A restore brings back claims that were released since, and those must expire. A claim that is still wanted, and
        still there, moves to a new etcd lease at its next renewal.
        """
        self._current.clear()
        self._expiring.clear()
        self.leases.clear()
        for claim in list(self.claims.values()):
            self.remove(claim)
            self.deliver(Signal(CHECK, claim.id))

    def has_expired(self, lease: EtcdLease, reply: Any) -> bool:
        """Return whether a request failed because the etcd lease has expired. Raise any other error."""
        if isinstance(reply, EtcdLeaseExpired):
            self.forget_lease(lease)
            return True
        checked(reply)
        return False


def _delete(own: OwnClaim) -> EtcdRequest:
    # A key that has moved to another etcd lease or was created again is no longer this claim's.
    key = KeyRange(own.key)
    return txn([on_lease(key, own.lease.id), created_at(key, own.token)], [delete(key)])
