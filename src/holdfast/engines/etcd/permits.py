"""Ends the permits of rate limits that a change of etcd's leader has kept for too long.

A permit expires with an etcd lease of its own. But a new leader gives every etcd lease its full length again, and does
not tell how much of it had passed. So a permit's value also has its end by the caller's clock, and the Raft term in
which its etcd lease was granted. Clocks decide only in a later term. They decide nothing for any other kind of claim.

A permit may be `_allowed_lag_s` late. Half of that is a margin for clock skew. In the rest, a waiter notices.
"""

import math
from collections.abc import Sequence

from ..._util.clock import wall
from .queue import ClaimQueue, PermitSweep, QueuedClaim, TurnstileKeys, queue_of
from .replies import TxnResponse, checked
from .requests import KeyRange, changed_at, delete, get, txn
from .state import DELETED_AT_ONCE, EtcdLease, Operation

LEAST_LAG_S = 2.0
MOST_LAG_S = 30.0


def _allowed_lag_s(period_s: float) -> float:
    return min(max(period_s / 4, LEAST_LAG_S), MOST_LAG_S)


def check_every_s(period_s: float) -> float:
    """Return how often a waiter asks for its status. Nothing else tells it of a new leader."""
    return _allowed_lag_s(period_s) / 4


def end_note(period_s: float, lease: EtcdLease) -> dict[str, float]:
    """Return the note for the value of a permit whose period begins now, on ``lease``."""
    return {"at": round(wall() + period_s + _allowed_lag_s(period_s) / 2, 3), "term": lease.term, "lease": lease.id}


def end_of(permit: QueuedClaim, term: int) -> float:
    """Return the time of day at which ``permit`` ends, or infinity if in ``term`` only its etcd lease decides."""
    note = permit.details().get("end")
    if note is None:
        return math.inf
    # On another etcd lease, the claim has been taken over by a client that renews it.
    is_prolonged = note["term"] < term and note["lease"] == permit.lease
    return float(note["at"]) if is_prolonged else math.inf


def is_due(last: PermitSweep, term: int) -> bool:
    """Return whether a sweep could find a permit that has ended since the ``last`` one."""
    return term != last.term or wall() >= last.next_at


def sweep(keys: TurnstileKeys) -> Operation[ClaimQueue]:
    """Delete the permits of a rate limit that have ended, and return the rest of its queue."""
    (reply,) = yield [txn([], [get(keys.claims)], reads=True)]
    queue = queue_of(checked(reply).responses, keys, reply)
    term = reply.header.term
    at = wall()
    ends = {permit: end_of(permit, term) for permit in queue.claims}
    ended = [permit for permit, end in ends.items() if end <= at]
    yield from _delete(ended)
    keys.last_sweep = PermitSweep(term, min((end for end in ends.values() if end > at), default=math.inf))
    return _without(ended, reply, keys)


def counted(reply: TxnResponse, keys: TurnstileKeys) -> ClaimQueue:
    """Return the queue that ``reply`` has read, without the permits that a sweep would delete."""
    at = wall()
    permits = queue_of(reply.responses, keys, reply).claims
    return _without([permit for permit in permits if end_of(permit, reply.header.term) <= at], reply, keys)


def _without(ended: Sequence[QueuedClaim], reply: TxnResponse, keys: TurnstileKeys) -> ClaimQueue:
    ended_keys = {permit.key for permit in ended}
    return ClaimQueue((kv for kv in reply.responses[0].kvs if kv.key not in ended_keys), (), keys, reply.revision)


def _delete(permits: Sequence[QueuedClaim]) -> Operation[None]:
    for start in range(0, len(permits), DELETED_AT_ONCE):
        # Another client may have deleted the permit first, and a new call may have taken its key.
        replies = yield [
            txn([changed_at(KeyRange(permit.key), permit.changed)], [delete(KeyRange(permit.key))])
            for permit in permits[start : start + DELETED_AT_ONCE]
        ]
        for reply in replies:
            checked(reply)
