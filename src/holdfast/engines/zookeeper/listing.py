"""Lists the turnstiles that are in use on ZooKeeper, and reads their claims."""

import base64
import json
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from ..._util.clock import wall
from ...model import ClaimView, Listed, Page, Snapshot, Turnstile, is_named
from ..common.paging import names_after
from .pieces import read_in_pieces
from .queue import ClaimQueue, QueuedClaim, unquote
from .requests import Exists, GetChildren, GetData, NoNodeError
from .state import MAX_NODES, Operation, SessionState
from .turnstile import queue_of, read_queue

PAGE = 500
"""How many queues are in one page of a listing."""


def summary(state: SessionState, turnstile: Turnstile) -> Operation[object]:
    """Return the zxid of the last change of a turnstile's claims, or None if it has no znode."""
    synced, stat = yield [state.sync, Exists(state.turnstile_path(turnstile.address), None)]
    state.checked(synced, wrote=False)
    return stat.pzxid if state.checked(stat, wrote=False) else None


def look(state: SessionState, turnstile: Turnstile, known: Sequence[ClaimView] = ()) -> Operation[Snapshot]:
    parent = state.turnstile_path(turnstile.address)
    queue = yield from read_queue(parent, state)
    claims = queue.claims
    paths = [f"{parent}/{claim.name}" for claim in claims]
    # Take what the cache has now: this look or another may clear it.
    found = {path: content for path in paths if (content := state.contents.get(path)) is not None}
    unknown = [path for path in paths if path not in found]
    replies = yield from read_in_pieces(state, (GetData(path, None) for path in unknown))
    if len(state.contents) + len(unknown) > MAX_NODES:
        state.contents.clear()
    for path, reply in zip(unknown, replies, strict=True):
        if not isinstance(reply, NoNodeError):
            found[path] = state.contents[path] = state.checked(reply, wrote=False)
    admitted = queue.admitted
    now = wall()
    known_by_id = {view.id: view for view in known}
    views = [
        known_by_id.get(claim.id)
        or _view(claim, position < admitted, found[path], now)._replace(waited_s=queue.waited_s(claim.id))
        for position, (claim, path) in enumerate(zip(claims, paths, strict=True))
        if path in found
    ]
    return Snapshot(turnstile.kind, turnstile.name, queue.capacity_of(turnstile), tuple(views))


def _view(claim: QueuedClaim, admitted: bool, content: Any, now: float) -> ClaimView:
    data, stat = content
    details = json.loads(data)
    age_s = max(0.0, now - stat.ctime / 1000)
    payload = base64.b64decode(details["payload"])
    return ClaimView(
        id=claim.id,
        token=stat.czxid,
        weight=claim.weight,
        admitted=admitted,
        owner=details["owner"],
        payload=payload,
        age_s=age_s,
        remaining_s=details["ttl_s"],  # ZooKeeper does not tell when a session will end
    )


def list_page(state: SessionState, prefix: str, start: str) -> Operation[Page]:
    """Return a page of the turnstiles whose name or address starts with ``prefix``.

    ``start`` is '' for the first page, and then the previous page's ``next``.
    """
    # A concurrent call may replace `state.addresses`.
    addresses = state.addresses
    if not start or not addresses:
        synced, names = yield [state.sync, GetChildren(f"{state.space}/t", None)]
        state.checked(synced, wrote=False)
        addresses = sorted(map(unquote, state.checked(names, wrote=False)))
    page, next_start = names_after(addresses, start, PAGE)
    # ZooKeeper can only return all names at once, so they are cached until the last page.
    state.addresses = addresses if next_start else []
    named = [address for address in page if is_named(address, prefix)]
    replies = yield from read_in_pieces(state, (GetChildren(state.turnstile_path(address), None) for address in named))
    found = [
        Listed(_turnstile(address, queue), queue.admitted, len(queue) - queue.admitted)
        for address, reply in zip(named, replies, strict=True)
        if len(queue := queue_of(reply, state))
    ]
    return Page(tuple(found), next_start)


def _turnstile(address: str, queue: ClaimQueue) -> Turnstile:
    kind, _, name = address.partition(":")
    first = queue.claim(0)
    turnstile = Turnstile(kind, name, first.capacity, first.announces)
    return replace(turnstile, capacity=queue.capacity_of(turnstile)) if turnstile.resizable else turnstile
