"""Turnstiles on etcd.

Each write is a transaction that fails if the data it relies on has changed. The transaction that adds a claim's key
also reads the queue, so entering takes only one request.
"""

import base64
import json
import math
from collections.abc import Sequence
from functools import lru_cache
from typing import Any

from ..._insides.interruptions import raise_interruption
from ..._util.clock import wall
from ...contract import TOMBSTONE_S
from ...core import turnstile as rule
from ...errors import HoldfastError, Misuse, Unavailable
from ...model import Claim, ClaimStatus, State, Turnstile, WaitingPermit
from . import permits
from .errors import EtcdFull, EtcdLeaseExpired
from .queue import ClaimQueue, QueuedClaim, TurnstileKeys, queue_of
from .replies import TxnResponse, checked
from .requests import (
    EtcdRequest,
    KeyRange,
    absent,
    changed_at,
    created_at,
    created_before,
    delete,
    get,
    move,
    on_lease,
    put,
    txn,
)
from .state import TRIES, EtcdLease, LastWait, LinkState, Operation, OwnClaim, now
from .unchanged import Unchanged, unchanged
from .waits import note_waits
from .watcher import ClaimWatcher

NO_SLOT = -1

type ReadKey = tuple[bytes, bool]
"""Names what a renewal reads, so that claims can share a read: a claim's key or a queue's prefix, and whether the
claim is unknown to this link. An unknown claim is found by its id, for which the keys' values are needed.
"""

type RenewalRead = tuple[TurnstileKeys, ReadKey, list[bytes]]
"""The read that tells one claim's status, with its actions. Plain tuples are cheaper, and each claim needs one."""


class TurnstileOperations:
    """The operations of one link on turnstiles. ``watcher`` is None until the link listens for signals."""

    def __init__(self, state: LinkState) -> None:
        self.state = state
        self.watcher: ClaimWatcher | None = None

    def enter(self, turnstile: Turnstile, claim: Claim, nowait: bool) -> Operation[ClaimStatus]:
        """Add a claim, and return its status."""
        keys = self.state.keys_of(turnstile)
        if keys.is_rate_limit:
            return self._enter_rate_limit(keys, claim, nowait)
        return self._add(keys, turnstile, claim, nowait)

    def _enter_rate_limit(self, keys: TurnstileKeys, claim: Claim, nowait: bool) -> Operation[ClaimStatus]:
        """Add a permit. If it is not admitted, delete the permits that have ended."""
        turnstile = keys.turnstile
        last_sweep = keys.last_sweep  # read first, since another thread may sweep just after the refusal
        status = yield from self._add(keys, turnstile, claim, nowait)
        is_blocked = status.state in (State.BUSY, State.WAITING)
        if not is_blocked or not permits.is_due(last_sweep, self.state.cluster.latest.term):
            return status
        if status.state is State.BUSY:
            queue = yield from permits.sweep(keys)
            if queue.fits(claim.weight, turnstile.capacity):
                return (yield from self._add(keys, turnstile, claim, nowait))
            return status
        try:
            yield from permits.sweep(keys)
        except HoldfastError as error:
            # `Unavailable` would tell the caller that the claim was not added. Its next renewal sweeps again.
            raise_interruption(error)
        return status

    def _add(self, keys: TurnstileKeys, turnstile: Turnstile, claim: Claim, nowait: bool) -> Operation[ClaimStatus]:
        """Add a claim in a free slot of the queue. Try another slot if a different client was faster."""
        state = self.state
        own = state.own_claim(turnstile, claim.id)
        name = turnstile.address, claim.id
        # An earlier attempt that got no reply may still be executed.
        resent = name in state.unanswered
        slot = own.slot if own else state.unanswered.get(name, NO_SLOT)
        taken: set[int] = set()
        # The revision at which a try-lock last read the queue. Its first attempt assumes that the queue is empty.
        seen = 0
        for _ in range(TRIES):
            sent = now()
            lease = yield from state.lease(claim.ttl_s)
            if state.vanished:
                yield from state.explain_vanished()
            if slot < 0:
                slot = keys.take_slot(taken)
            # Recorded first, so that a retry after a lost reply uses the same key, and adds no second claim.
            state.unanswered[name] = slot
            key = keys.claim_key(slot, claim)
            (reply,) = yield [_enter(keys, key, claim, lease, seen if nowait else None)]
            if state.has_expired(lease, reply):
                continue
            if reply.succeeded:
                status = yield from self._entered(keys, key, claim, lease, sent, reply)
                if status is None:
                    continue
                return status
            *_, tombstone, existing = reply.responses
            queue = queue_of(reply.responses, keys, reply)
            queued = queue.at(key)
            is_in_slot = queued is not None and json.loads(existing.kvs[0].value)["id"] == claim.id
            if queued is not None and is_in_slot and not tombstone.kvs:
                # An earlier attempt has added the claim.
                if own is not None and own.token == queued.token:
                    own.renew(now())
                    if own.expired:
                        state.unanswered.pop(name, None)
                        return ClaimStatus(State.TOMBSTONED)
                adopted = yield from self._adopt(keys, queued, claim)
                if adopted is not None:
                    return self._status(adopted, queued, queue)
                continue
            del state.unanswered[name]
            keys.free_slot(slot, reusable=queued is None)
            if tombstone.kvs:
                return ClaimStatus(State.TOMBSTONED)
            status = yield from self._refused(keys, turnstile, claim, queue, nowait=nowait, resent=resent)
            if status is not None:
                return status
            slot = NO_SLOT
            taken = queue.slots
            seen = queue.revision
        raise Unavailable(
            f"other clients changed {turnstile.address} {TRIES} times during one attempt to join its queue: try again"
        )

    def _refused(
        self,
        keys: TurnstileKeys,
        turnstile: Turnstile,
        claim: Claim,
        queue: ClaimQueue,
        *,
        nowait: bool,
        resent: bool,
    ) -> Operation[ClaimStatus | None]:
        """Return the status of a claim that etcd has not added, or None if it is to try another slot."""
        if resent:
            # The unanswered request may still reach etcd, and must then be refused.
            yield from self._add_tombstone(keys, claim.id, existed=False)
        if queue.claims:
            rule.check_capacity(turnstile, queue.capacity_of(turnstile))
        if nowait and not queue.fits(claim.weight, turnstile.capacity):
            yield from self._leave_want_note(keys, queue)
            return ClaimStatus(State.BUSY)
        return ClaimStatus(State.TOMBSTONED) if resent else None

    def _entered(
        self, keys: TurnstileKeys, key: bytes, claim: Claim, lease: EtcdLease, sent: float, reply: TxnResponse
    ) -> Operation[ClaimStatus | None]:
        """Record a claim that etcd has added, and return its status. Return None if it has already vanished."""
        state = self.state
        try:
            queue = queue_of(reply.responses[1:], keys, reply)
        except Misuse:
            # An incompatible version of holdfast uses this turnstile.
            yield [txn([created_at(KeyRange(key), reply.revision)], [delete(KeyRange(key))])]
            state.forget_unanswered(keys, claim.id)
            raise
        queued = queue.at(key)
        assert queued is not None
        own = state.add(keys, claim.id, queued, lease, sent)
        if reply.header.term != lease.term:
            # etcd has a new leader, which must confirm the etcd lease too.
            yield from state.extend([lease])
            if not state.has(own):
                return None
        if queue.partial and not queue.blockers(queued):
            # None of the newest claims blocks this one, but older ones might.
            (reply,) = yield [txn([], keys.listing, reads=True)]
            queue = queue_of(checked(reply).responses, keys, reply)
            queued = queue.at(key, own.token)
            if queued is None:
                state.remove(own)
                return None
        return self._status(own, queued, queue)

    def _leave_want_note(self, keys: TurnstileKeys, queue: ClaimQueue) -> Operation[None]:
        """Tell the holders of a failed try-lock, which leaves no claim, by a key that expires."""
        holders = queue.claims[: queue.admitted]
        if holders and not queue.has_want_note(holders[-1]):
            # Each holder renews within its own TTL. It then reads the note, and remembers that it is wanted.
            lease = yield from self.state.expiring_lease(max(holder.ttl_s for holder in holders))
            (reply,) = yield [txn([], [put(keys.wanted, b"%d" % holders[-1].token, lease.id)])]
            self.state.has_expired(lease, reply)

    def _adopt(self, keys: TurnstileKeys, queued: QueuedClaim, claim: Claim) -> Operation[OwnClaim | None]:
        """Record a claim that was found in the queue. Return None if its key could not be moved to our etcd lease."""
        state = self.state
        at = now()
        own = state.own_claim(keys.turnstile, claim.id)
        if own is not None and own.token == queued.token and own.changed == queued.changed:
            state.unanswered.pop((keys.turnstile.address, claim.id), None)
            return own
        # Another client may have created the key. To stay alive, it must be on an etcd lease that we renew.
        lease = state.leases.get(queued.lease)
        if lease is None or lease.for_ttl_s > claim.ttl_s:
            lease = yield from state.lease(claim.ttl_s)
        if own is not None:
            state.remove(own)
        own = state.add(keys, claim.id, queued, lease, at)
        if lease.id != queued.lease:
            # The claim is recorded first: if the reply is lost, its key may be on our lease, where only we can end it.
            own.changed = 0
            # A delayed copy of this move must not take a permit off the etcd lease of its period.
            unmoved = [changed_at(KeyRange(queued.key), queued.changed)] if type(claim) is WaitingPermit else []
            (reply,) = yield [_move(queued, lease, *unmoved)]
            if state.has_expired(lease, reply) or not reply.succeeded:
                state.remove(own)
                return None
            own.changed = reply.revision
        return own

    def _detach(self, keys: TurnstileKeys, queued: QueuedClaim, claim: Claim) -> Operation[bool]:
        """Move a claim to an etcd lease of its own, which nobody renews. Return whether the claim still existed."""
        lease = yield from self.state.grant(max(1, math.ceil(claim.ttl_s)))
        (reply,) = yield [_move_permit(queued, claim, lease) if keys.is_rate_limit else _move(queued, lease)]
        return bool(checked(reply).succeeded)

    def _status(self, own: OwnClaim, queued: QueuedClaim, queue: ClaimQueue, renewed: bool = False) -> ClaimStatus:
        """Record what ``queue`` says of a claim, start the watches that it needs, and return its status."""
        watcher = self.watcher  # another thread may set it meanwhile
        if own.changed <= queue.revision:  # otherwise the key has moved to this etcd lease since
            own.lease.proof = own.key, queue.revision
        if not queue.is_admitted(queued):
            own.waited = True
            if watcher is not None:
                watcher.watch_waiting(own, queue)
            check_in_s = queue.check_in_s(queued)
            if own.keys.is_rate_limit:
                check_in_s = min(check_in_s, permits.check_every_s(queued.ttl_s))
            status = ClaimStatus(State.WAITING, own.token, check_in_s=check_in_s)
            own.last_wait = LastWait(queue.blockers(queued), status, watcher)
            return status
        own.admitted = True
        own.wanted = own.wanted or queue.is_wanted(queued)
        own.read_at = queue.revision
        # Most locks are released quickly, so a holder starts its watch only once the lease has been renewed.
        if renewed and watcher is not None:
            watcher.watch_admitted(own, queue.revision)
        return ClaimStatus(State.ADMITTED, own.token, own.wanted)

    def leave(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> Operation[bool]:
        """Remove a claim, and return whether it was in the queue."""
        state = self.state
        keys = state.keys_of(turnstile)
        own = state.own_claim(turnstile, claim_id)
        # An earlier deletion that got no reply may have been executed.
        tried = own is not None and own.leaving
        if own is not None and not tombstone:
            # The note lets the next waiter know that it is admitted without reading the queue: see `queue`.
            note_lease = (yield from self._release_note_lease(own)) if own.admitted and own.waited else None
            note = [put(keys.last_released.key, b"%d" % own.token, note_lease.id)] if note_lease else []
            # From now on a renewal must not confirm the claim, since the deletion may be executed at any time.
            own.leaving = True
            key = KeyRange(own.key)
            # After a loss of data, another client's claim can have the same key and revision, but not this lease.
            is_own = [created_at(key, own.token), on_lease(key, own.lease.id)]
            (reply,) = yield [txn(is_own, [*note, delete(key)])]
            if note and isinstance(reply, EtcdFull):
                # A full etcd refuses the write in `note`. The deletion alone is enough to release.
                tried = True
                (reply,) = yield [txn(is_own, [delete(key)])]
            elif note_lease and isinstance(reply, EtcdLeaseExpired):
                # Only the note's etcd lease is gone, which says nothing about the claim.
                state.forget_lease(note_lease)
                (reply,) = yield [txn(is_own, [delete(key)])]
            if isinstance(reply, Unavailable):
                # `Unavailable` guarantees that etcd did not execute the deletion.
                own.leaving = tried
            if checked(reply).succeeded:
                state.remove(own)
                return True
        if own is None and not tombstone and (yield from self._evict(keys, claim_id)):
            state.forget_unanswered(keys, claim_id)
            return True
        try:
            existed = yield from self._add_tombstone(keys, claim_id, tried)
        except EtcdFull:
            # etcd has no room for the tombstone. At least remove the claim, or it would hold up others.
            yield from self._evict(keys, claim_id)
            raise
        if own is not None:
            state.remove(own)
        return existed

    def _release_note_lease(self, own: OwnClaim) -> Operation[EtcdLease | None]:
        """Return the etcd lease for the note of a release, or None if etcd has no room for one."""
        try:
            return (yield from self.state.expiring_lease(own.lease.for_ttl_s))
        except EtcdFull:
            return None

    def _evict(self, keys: TurnstileKeys, claim_id: str) -> Operation[bool]:
        """Delete any client's claim by its id, and return whether it was in the queue."""
        (reply,) = yield [txn([], [get(keys.claims)], reads=True)]
        queued = queue_of(checked(reply).responses, keys, reply).find(claim_id)
        if queued is None:
            return False
        # A tombstone would make the evicted client believe that it had released the lease, rather than lost it.
        key = KeyRange(queued.key)
        (reply,) = yield [txn([created_at(key, queued.token)], [delete(key)])]
        return bool(checked(reply).succeeded)

    def _add_tombstone(self, keys: TurnstileKeys, claim_id: str, existed: bool) -> Operation[bool]:
        """Delete a claim and write its tombstone in one transaction. Return whether the claim existed."""
        state = self.state
        tombstone = keys.tombstone(claim_id)
        for _ in range(TRIES):
            (reply,) = yield [txn([], [get(keys.claims), get(tombstone)], reads=True)]
            claims, earlier = checked(reply).responses
            if earlier.kvs:
                return bool(earlier.kvs[0].value == b"1")
            queued = queue_of([claims], keys, reply).find(claim_id)
            lease = yield from state.expiring_lease(TOMBSTONE_S)
            if queued is not None:
                condition = created_at(KeyRange(queued.key), queued.token)
                steps = [delete(KeyRange(queued.key))]
            else:
                # A delayed enter may arrive after the read. The tombstone must not leave that claim standing.
                condition = created_before(keys.claims, reply.revision + 1)
                steps = []
            existed_now = existed or queued is not None
            steps.append(put(tombstone.key, b"%d" % existed_now, lease.id))
            (reply,) = yield [txn([condition, absent(tombstone)], steps)]
            if state.has_expired(lease, reply) or not reply.succeeded:
                continue
            state.forget_unanswered(keys, claim_id)
            return existed_now
        raise Unavailable(
            f"this client could not leave the queue of {keys.turnstile.address}, because other clients "
            f"changed it {TRIES} times during the attempt: try again"
        )

    def renew(self, items: Sequence[tuple[Turnstile, Claim]]) -> Operation[dict[str, ClaimStatus]]:
        """Extend the etcd leases of claims, and return the status of each claim by its id."""
        state = self.state
        life = state.cluster.life
        for keys in self._note_renewals(items):
            if permits.is_due(keys.last_sweep, state.cluster.latest.term):
                yield from permits.sweep(keys)
        yield from note_waits(state, items)
        # The member that extends a lease may have lost the leadership, and the renewal is then repeated. A read in its
        # term proves that it still led when both were sent, and a later leader extends all leases itself.
        term = 0
        for _ in range(TRIES):
            leases, due = self._leases_of(items, term)
            reads = [self._read_for(turnstile, claim) for turnstile, claim in items]
            transactions = _by_transaction(reads)
            # Mostly nothing has changed. If etcd can confirm that, it need not read, nor the client decode, any queue.
            expected = unchanged(state, items, self.watcher)
            requests = [_reading(transaction, unless=expected) for transaction in transactions]
            replies = (yield from state.extend(due, requests)) if due else (yield requests)
            term = max(checked(reply).header.term for reply in replies)
            if all(lease.term == term for lease in leases):
                break
        else:
            raise Unavailable(f"the leader of this etcd changed {TRIES} times during a renewal")
        if state.vanished:
            yield from state.explain_vanished()
        state.check_life(life)
        if expected and replies[0].succeeded:
            if self.watcher is not None:
                self.watcher.follow_member()
            return {same.own.id: self._confirmed(same, replies[0].revision) for same in expected}
        return (yield from self._statuses(items, reads, _by_read(transactions, replies)))

    def _note_renewals(self, items: Sequence[tuple[Turnstile, Claim]]) -> set[TurnstileKeys]:
        """Record that the claims are being renewed, and return the rate limits for which one of them waits.

        A claim without an inbox is being detached instead.
        """
        rate_limits: set[TurnstileKeys] = set()
        for turnstile, claim in items:
            if (own := self.state.own_claim(turnstile, claim.id)) and claim.inbox:
                own.renew(now())
                if own.lease.for_ttl_s > claim.ttl_s:
                    own.changed = 0  # `attach` has shortened the TTL, so `_adopt` has to move the key
                if own.keys.is_rate_limit and not own.admitted:
                    rate_limits.add(own.keys)
        return rate_limits

    def _leases_of(
        self, items: Sequence[tuple[Turnstile, Claim]], term: int
    ) -> tuple[list[EtcdLease], list[EtcdLease]]:
        """Return the claims' etcd leases, and those of them that must be extended. ``term`` is 0 while unknown."""
        leases: dict[int, EtcdLease] = {}
        due: dict[int, EtcdLease] = {}
        for turnstile, claim in items:
            if own := self.state.own_claim(turnstile, claim.id):
                lease = own.lease
                leases[lease.id] = lease
                is_of_other_term = term != 0 and lease.term != term
                if not lease.is_fresh(claim.ttl_s) or is_of_other_term:
                    due[lease.id] = lease
        return list(leases.values()), list(due.values())

    def _statuses(
        self,
        items: Sequence[tuple[Turnstile, Claim]],
        reads: Sequence[RenewalRead],
        answers: dict[ReadKey, tuple[list[Any], TxnResponse]],
    ) -> Operation[dict[str, ClaimStatus]]:
        """Return the status of each claim from what was read. Each queue is decoded once."""
        queues: dict[ReadKey, ClaimQueue] = {}
        statuses: dict[str, ClaimStatus] = {}
        for (_, claim), (keys, name, _) in zip(items, reads, strict=True):
            if name not in queues:
                responses, reply = answers[name]
                queues[name] = queue_of(responses, keys, reply)
            statuses[claim.id] = yield from self._renewed(keys, claim, queues[name])
        return statuses

    def _confirmed(self, same: Unchanged, revision: int) -> ClaimStatus:
        """Return the status of a claim for which etcd has confirmed at ``revision`` that nothing has changed."""
        own = same.own
        if own.leaving or own.expired or not self.state.has(own):
            return ClaimStatus(State.GONE)
        own.lease.proof = own.key, revision
        if same.waiting is None and self.watcher is not None:
            self.watcher.watch_admitted(own, revision)
        if same.waiting is not None and not own.admitted:
            return same.waiting
        return ClaimStatus(State.ADMITTED, own.token, own.wanted)

    def _read_for(self, turnstile: Turnstile, claim: Claim) -> RenewalRead:
        own = self.state.own_claim(turnstile, claim.id)
        if own is None:
            keys = self.state.keys_of(turnstile)
            return keys, (keys.base, True), [get(keys.claims), keys.listing[1]]
        holds_alone = own.admitted and claim.weight >= turnstile.capacity
        is_member = turnstile.announces and not claim.weight
        # If every client read the keys of all others without need, the total cost would be quadratic.
        if (holds_alone and own.wanted) or is_member:
            return own.keys, (own.key, False), [get(KeyRange(own.key), keys_only=True)]
        return own.keys, (own.keys.base, False), own.keys.listing

    def _renewed(self, keys: TurnstileKeys, claim: Claim, queue: ClaimQueue) -> Operation[ClaimStatus]:
        """Return a renewed claim's status in ``queue``. Detach it if it has no inbox, and adopt it if it has moved."""
        state = self.state
        own = state.own_claim(keys.turnstile, claim.id)
        queued = queue.at(own.key, own.token) if own is not None else queue.find(claim.id)
        if queued is None or (own is not None and (own.leaving or own.expired)):
            if own is not None and queued is None:
                state.remove(own)
            return ClaimStatus(State.GONE)
        if not claim.inbox:
            if not (yield from self._detach(keys, queued, claim)):
                return ClaimStatus(State.GONE)
            if own is not None:
                state.remove(own)
            answer = State.ADMITTED if queue.is_admitted(queued) else State.WAITING
            return ClaimStatus(answer, queued.token, queue.is_wanted(queued))
        if own is None or own.changed != queued.changed:
            if type(claim) is WaitingPermit:
                return ClaimStatus(State.GONE)  # the permit was detached meanwhile, and has to keep its period
            own = yield from self._adopt(keys, queued, claim)
        return ClaimStatus(State.GONE) if own is None else self._status(own, queued, queue, renewed=True)


def _by_transaction(reads: Sequence[RenewalRead]) -> list[dict[ReadKey, list[bytes]]]:
    """Divide the distinct reads among one or two transactions.

    The reads for claims that this client does not know have a transaction of their own. One for all could pass etcd's
    limit of actions.
    """
    known: dict[ReadKey, list[bytes]] = {}
    unknown: dict[ReadKey, list[bytes]] = {}
    for _, name, actions in reads:
        _, is_unknown = name
        (unknown if is_unknown else known)[name] = actions
    return [transaction for transaction in (known, unknown) if transaction]


def _reading(transaction: dict[ReadKey, list[bytes]], unless: Sequence[Unchanged]) -> EtcdRequest:
    """Return the request that reads. If ``unless`` has entries and all are true, it succeeds and reads nothing."""
    actions = [action for read in transaction.values() for action in read]
    if not unless:
        return txn([], actions, reads=True)
    conditions = {condition: None for same in unless for condition in same.conditions}  # an ordered set
    return txn(list(conditions), [], actions, reads=True)


def _by_read(
    transactions: Sequence[dict[ReadKey, list[bytes]]], replies: Sequence[TxnResponse]
) -> dict[ReadKey, tuple[list[Any], TxnResponse]]:
    """Return the responses to each read, with the reply that they came in."""
    answers: dict[ReadKey, tuple[list[Any], TxnResponse]] = {}
    for transaction, reply in zip(transactions, replies, strict=True):
        responses = iter(reply.responses)
        for name, actions in transaction.items():
            answers[name] = [next(responses) for _ in actions], reply
    return answers


def _enter(keys: TurnstileKeys, key: bytes, claim: Claim, lease: EtcdLease, seen: int | None) -> EtcdRequest:
    """Return the transaction that adds a claim. ``seen`` is the revision at which a try-lock read the queue."""
    own = KeyRange(key)
    tombstone = keys.tombstone(claim.id)
    # A blocking claim needs all claims to agree on the capacity. A try-lock must never wait, so it needs that nobody
    # has entered since it read the queue.
    others = keys.same_capacity if seen is None else [created_before(keys.claims, seen + 1)]
    return txn(
        [absent(own), absent(tombstone), *others],
        [put(key, _value(claim), lease.id), keys.newest],
        [*keys.listing, get(tombstone, keys_only=True), get(own)],
    )


def _value(claim: Claim) -> bytes:
    return b'{"id":%b,"owner":%b,"payload":"%b","entered_at":%.3f}' % (
        _json(claim.id), _json(claim.owner), base64.b64encode(claim.payload), wall(),
    )  # fmt: skip


@lru_cache(maxsize=256)
def _json(text: str) -> bytes:
    return json.dumps(text).encode()


def _move(queued: QueuedClaim, lease: EtcdLease, *conditions: bytes) -> EtcdRequest:
    return txn([created_at(KeyRange(queued.key), queued.token), *conditions], [move(queued.key, lease.id)])


def _move_permit(queued: QueuedClaim, claim: Claim, lease: EtcdLease) -> EtcdRequest:
    """Return the transaction that begins a permit's period. It makes the value anew, which saves reading it."""
    details = json.loads(_value(claim)) | {"end": permits.end_note(claim.ttl_s, lease)}
    write = put(queued.key, json.dumps(details).encode(), lease.id)
    return txn([created_at(KeyRange(queued.key), queued.token)], [write])
