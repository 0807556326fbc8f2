"""Builds the requests that renew claims: one for each queue."""

from collections.abc import Callable, Iterator, Sequence
from functools import partial

from ...model import Claim, ClaimStatus, State, Turnstile
from ..common.queue_change import QueueChange
from . import anchors
from .anchors import MEMBERS, PARTITION, AnchorRenewal
from .client import Body, DocumentClient
from .requests import Deadline
from .steps import Steps
from .write_sharing import Update

type Statuses = dict[str, ClaimStatus]


def bodies(items: Sequence[tuple[Turnstile, Claim]], at_once: int) -> Iterator[Body[Statuses]]:
    """Yield the bodies of one batch, each for up to ``at_once`` claims. The members come before their partitions."""
    queues: dict[Turnstile, list[Claim]] = {}
    for turnstile, claim in items:
        queues.setdefault(turnstile, []).append(claim)
    members: dict[str, AnchorRenewal] = {}
    for turnstile, claims in sorted(queues.items(), key=lambda item: item[0].kind != MEMBERS):
        for start in range(0, len(claims), at_once):
            some = claims[start : start + at_once]
            if turnstile.kind == MEMBERS:
                members[turnstile.name] = anchor = AnchorRenewal(min(some, key=lambda claim: claim.id))
                yield partial(_renew_members, turnstile, some, anchor)
            elif turnstile.kind == PARTITION and turnstile.capacity == 1:
                yield partial(_renew_partition, turnstile, some, members.get(anchors.group_of(turnstile).name))
            else:
                yield partial(_renew, turnstile, some, QueueChange.renew)


def _renew(
    turnstile: Turnstile,
    claims: Sequence[Claim],
    renew_one: Callable[[QueueChange, Claim], ClaimStatus],
    client: DocumentClient,
    until: Deadline,
) -> Steps[Statuses]:
    def renew(change: QueueChange, _: bool) -> Statuses:
        found = {claim.id: renew_one(change, claim) for claim in claims}
        statuses = {id: status if status.state is State.GONE else change.status(id) for id, status in found.items()}
        # A waiter can be admitted while its renewal loses races. Its lease then depends on this same renewal.
        update.is_urgent = holds or any(status.state is State.ADMITTED for status in statuses.values())
        return statuses

    holds = any(client.observed.is_admitted(turnstile, claim.id) for claim in claims)
    update: Update[Statuses] = Update(turnstile, renew, until, rides=True, is_urgent=holds)
    return client.update(update, told=lambda found: found)


def _renew_members(
    turnstile: Turnstile, claims: Sequence[Claim], anchor: AnchorRenewal, client: DocumentClient, until: Deadline
) -> Steps[Statuses]:
    tokens: list[int] = []

    def renew_one(change: QueueChange, claim: Claim) -> ClaimStatus:
        status = change.renew(claim)
        if claim is anchor.claim:
            tokens.append(anchor.token_in(change))
        return status

    token = 0
    try:
        statuses = yield from _renew(turnstile, claims, renew_one, client, until)
        if statuses[anchor.claim.id].state is State.ADMITTED:
            token = tokens[-1]
        return statuses
    finally:
        anchor.tell(token)


def _renew_partition(
    turnstile: Turnstile, claims: Sequence[Claim], anchor: AnchorRenewal | None, client: DocumentClient, until: Deadline
) -> Steps[Statuses]:
    claim = claims[0]
    token = None
    may_read = False

    def renew_one(change: QueueChange, claim: Claim) -> ClaimStatus:
        nonlocal may_read
        before = change.claims.get(claim.id)
        status = anchors.renew(change, claim, token, may_read)
        may_read &= change.claims.get(claim.id) is before
        return status

    with client.last_writes.renewing({renewed.id for renewed in claims}) as renewal:
        if anchor and len(claims) == 1 and claim.inbox == client.inbox and claim.ttl_s == anchor.claim.ttl_s:
            token = yield from anchor.wait(until.left_s / 2)
            until.extend()
        may_read = until.began_at < renewal.written_at + anchors.READS_FOR * claim.ttl_s
        statuses = yield from _renew(turnstile, claims, renew_one, client, until)
        renewal.is_anchored = bool(token) and statuses[claim.id].state is State.ADMITTED
        if not may_read:
            renewal.written_at = until.began_at
    return statuses
