"""Lists the turnstiles that are in use on etcd, and reads their claims."""

import base64
from collections.abc import Sequence
from urllib.parse import unquote

from ..._util.clock import wall
from ...core import turnstile as rule
from ...model import NEVER_S, ClaimView, Listed, Page, Snapshot, Turnstile, is_named
from ..common.paging import AFTER_MARKS, span_without_marks
from . import permits
from .queue import QueuedClaim, parse_key, queue_of
from .replies import KeyValue, checked
from .requests import KeyRange, after, get, time_to_live, txn, under
from .state import LinkState, Operation

PAGE = 5000
"""How many keys are read for one page of a listing. Each claim has a key."""

LEASES_AT_ONCE = 100


def summary(state: LinkState, turnstile: Turnstile) -> Operation[object]:
    """Count the claims of a turnstile. etcd does that in its index, without reading them."""
    (reply,) = yield [txn([], [get(state.keys_of(turnstile).claims, limit=1, keys_only=True)], reads=True)]
    return checked(reply).responses[0].total


def look(state: LinkState, turnstile: Turnstile, is_timed: bool = True) -> Operation[Snapshot]:
    """Read the claims of a turnstile. ``is_timed`` adds a request for the time left on each lease."""
    keys = state.keys_of(turnstile)
    (reply,) = yield [txn([], [get(keys.claims)], reads=True)]
    checked(reply)
    queue = permits.counted(reply, keys) if keys.is_rate_limit else queue_of(reply.responses, keys, reply)
    term = reply.header.term
    leases = list({claim.lease for claim in queue.claims}) if is_timed else []
    remaining_s: dict[int, float] = {}
    for start in range(0, len(leases), LEASES_AT_ONCE):
        batch = leases[start : start + LEASES_AT_ONCE]
        replies = yield list(map(time_to_live, batch))
        remaining_s |= {id: checked(reply).ttl_s for id, reply in zip(batch, replies, strict=True)}
    if is_timed and keys.is_rate_limit:
        for claim in queue.claims:
            remaining_s[claim.lease] = min(remaining_s[claim.lease], max(0.0, permits.end_of(claim, term) - wall()))
        # A permit that has moved is on an etcd lease of its own. Its key names only the TTL with which it waited.
        queue.claims = [
            claim._replace(ttl_s=NEVER_S) if claim.changed > claim.token else claim for claim in queue.claims
        ]
    views = [_view(claim, queue.is_admitted(claim), remaining_s.get(claim.lease, NEVER_S)) for claim in queue.claims]
    return Snapshot(turnstile.kind, turnstile.name, queue.capacity_of(turnstile), tuple(views))


def _view(claim: QueuedClaim, admitted: bool, lease_remaining_s: float) -> ClaimView:
    details = claim.details()
    age_s = max(0.0, wall() - details["entered_at"])
    # The etcd lease is shared, and may be longer than this claim's TTL.
    remaining_s = min(claim.ttl_s, float(lease_remaining_s))
    payload = base64.b64decode(details["payload"])
    return ClaimView(
        id=details["id"],
        token=claim.token,
        weight=claim.weight,
        admitted=admitted,
        owner=details["owner"],
        payload=payload,
        age_s=age_s,
        remaining_s=remaining_s,
        waited_s=details.get("waited_s", 0.0),
    )


def list_page(state: LinkState, prefix: str, start: str, *, skips_marks: bool = False) -> Operation[Page]:
    """Return a page of the turnstiles whose name or address starts with ``prefix``.

    ``start`` is '' for the first page, and then the previous page's ``next``.
    """
    base = b"%bt/" % state.space
    start, end = span_without_marks(start) if skips_marks else (start, "")
    keys = KeyRange(base + start.encode(), base + end.encode() if end else after(base))
    action = get(keys, keys_only=True, limit=PAGE)
    (reply,) = yield [txn([], [action], reads=True)]
    kvs = checked(reply).responses[0].kvs
    queues: dict[str, list[KeyValue]] = {}
    for kv in kvs:
        name, _, rest = kv.key[len(base) :].decode().partition("/")
        claims = queues.setdefault(name, [])
        if rest.startswith("c/"):
            claims.append(kv)
    next_start = AFTER_MARKS if end else ""
    if len(kvs) == PAGE:
        # A full page may end in the middle of a queue. Leave that queue for the next page, or read all of it now if it
        # is the only one.
        last = next(reversed(queues))
        if len(queues) > 1:
            del queues[last]
            next_start = f"{last}/"
        else:
            (reply,) = yield [txn([], [get(under(b"%b%b/c/" % (base, last.encode())), keys_only=True)], reads=True)]
            queues[last] = checked(reply).responses[0].kvs
            # '0' follows '/' in ASCII, so the next page starts after all keys that begin with f"{last}/".
            next_start = f"{last}0"
    found = [_listed(unquote(name), kvs, len(base) + len(f"{name}/c/")) for name, kvs in queues.items() if kvs]
    return Page(tuple(listed for listed in found if is_named(listed.turnstile.address, prefix)), next_start)


def _listed(address: str, claims: Sequence[KeyValue], start: int) -> Listed:
    """Count the holders and waiters among ``claims``, whose keys have a prefix of ``start`` bytes."""
    parsed = [parse_key(kv.key, start) for kv in sorted(claims, key=lambda kv: kv.created)]
    *_, announces = parsed[0]
    admitted = rule.admitted((weight, capacity) for _, weight, capacity, *_ in parsed)
    kind, _, name = address.partition(":")
    _, _, newest_capacity, *_ = parsed[-1]
    turnstile = Turnstile(kind, name, newest_capacity, announces)
    return Listed(turnstile, admitted, len(parsed) - admitted)
