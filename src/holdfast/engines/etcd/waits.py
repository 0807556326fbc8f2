"""Adds to a claim's value how long it waited, since etcd does not know when a claim is admitted."""

import json
from collections.abc import Sequence

from ...model import Claim, Turnstile, WaitedClaim
from .requests import KeyRange, changed_at, get, put, txn
from .state import LinkState, Operation, OwnClaim


def note_waits(state: LinkState, items: Sequence[tuple[Turnstile, Claim]]) -> Operation[None]:
    """Store each new ``waited_s``. What fails is left to the next renewal."""
    due = [
        (own, claim.waited_s)
        for turnstile, claim in items
        if type(claim) is WaitedClaim and claim.waited_s and (own := state.own_claim(turnstile, claim.id))
        if not own.noted
    ]
    if not due:
        return
    writes: dict[OwnClaim, bytes] = {}
    replies = yield [txn([], [get(KeyRange(own.key))], reads=True) for own, _ in due]
    for (own, waited_s), reply in zip(due, replies, strict=True):
        if not isinstance(reply, Exception) and (found := reply.responses[0].kvs):
            writes[own] = json.dumps(json.loads(found[0].value) | {"waited_s": waited_s}).encode()
    if writes:
        replies = yield [
            txn([changed_at(KeyRange(own.key), own.changed)], [put(own.key, value, own.lease.id)])
            for own, value in writes.items()
        ]
        for own, reply in zip(writes, replies, strict=True):
            if not isinstance(reply, Exception) and reply.succeeded:
                own.changed = reply.revision
                own.noted = True
