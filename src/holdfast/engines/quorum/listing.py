"""Listing the locks of a quorum and their claims. Only what a majority of the nodes reports is listed."""

import itertools
from collections import Counter
from collections.abc import Callable, Sequence
from typing import Any

from ..._transport.redis.protocol import ScriptCall, bulk
from ...model import ClaimView, Listed, Page, Snapshot, Turnstile, is_named
from ..common.paging import names_after
from . import scripts
from .node_layout import QuorumAck
from .nodes import NODE_KEYS, NameScan, QuorumNodes, node_call
from .rounds import (
    Operation,
    QuorumRound,
    Replies,
    check_majority,
    count_answers,
    count_missing,
    everywhere,
    is_answer,
    majority,
    majority_error,
    parts,
)

PAGE = 500
"""How many locks a page of a listing has at most. Each of them takes a request to all nodes."""

SCANNING = ":"
"""Begins the start of a page that goes on with a scan. No address begins so."""

MOST_SCANS = 64
"""How many unfinished scans a client keeps. A caller may abandon its listing."""

_scan_numbers = itertools.count()


def quote(text: str) -> str:
    """Escape the colons in a text, because colons separate the parts of a Redis key."""
    return text.replace("%", "%25").replace(":", "%3A")


def unquote(text: str) -> str:
    """Undo `quote`."""
    return text.replace("%3A", ":").replace("%25", "%")


def look(size: int, turnstile: Turnstile, keys: bytes) -> Operation[Snapshot]:
    """Return the claims that a majority reports of the lock with these encoded ``keys``."""

    def enough(replies: Replies) -> bool:
        if count_answers(replies) < majority(size):
            return None not in replies
        missing = count_missing(replies)
        rows = [row[:3] for reply in replies for row in parts(reply)]
        counts = Counter((claim_id, holds) for claim_id, _, holds in rows)
        tokens = Counter((claim_id, holds, token) for claim_id, token, holds in rows if holds == QuorumAck.YES)
        agreed = {claim[:2] for claim, count in tokens.items() if count >= majority(size)}
        # No further reply can change whether a claim is listed, or with which token a holder is.
        return not missing or all(
            count + missing < majority(size)
            or (count >= majority(size) and (claim[1] == QuorumAck.NO or claim in agreed))
            for claim, count in counts.items()
        )

    body = ScriptCall(scripts.LOOK, 6, bulk("5") + NODE_KEYS + keys)
    replies = yield QuorumRound(everywhere(size, body), enough)
    check_majority("look", replies)
    seen: dict[tuple[bytes, int], list[list[Any]]] = {}
    for reply in replies:
        for row in parts(reply):
            claim_id, _, holds = row[:3]
            seen.setdefault((claim_id, holds), []).append(row)
    unheard = size - count_answers(replies)
    views = [_view(rows) for rows in seen.values() if _is_listed(rows, size, unheard)]
    views.sort(key=lambda view: (not view.admitted, -view.age_s))
    return Snapshot(turnstile.kind, turnstile.name, 1 if views else 0, tuple(views))


def _is_listed(rows: Sequence[Sequence[Any]], size: int, unheard: int) -> bool:
    """Return whether to list the claim with these ``rows``, if ``unheard`` nodes gave no answer."""
    # Grants alone make no holder: they may stem from several failed attempts, whose undos are on their way. A holder
    # has one token on a majority. The nodes without an answer may be part of that, and a client can give up its lease
    # if it is not listed, so they count in the claim's favour. All rows of a waiter have the token 0.
    _, agreeing = _likeliest_token(rows)
    return len(rows) >= majority(size) and agreeing + unheard >= majority(size)


def _likeliest_token(rows: Sequence[Sequence[Any]]) -> tuple[int, int]:
    """Return the token that most ``rows`` have, and their count. In a tie it is the highest, as in `protocol.take`."""
    counts = Counter(int(row[1]) for row in rows)
    token = max(counts, key=lambda token: (counts[token], token))
    return token, counts[token]


def _view(rows: Sequence[Sequence[Any]]) -> ClaimView:
    number, _ = _likeliest_token(rows)
    times_s = (max(0.0, *map(float, column)) / 1000 for column in zip(*(row[5:] for row in rows), strict=True))
    id, _, admitted, owner, payload = rows[0][:5]
    return ClaimView(id.decode(), number, 1, admitted == QuorumAck.YES, owner.decode(), payload, *times_s)


def list_page(
    nodes: QuorumNodes, space: str, prefix: str, start: str, keys_of: Callable[[Turnstile], bytes]
) -> Operation[Page]:
    """Return one page of the locks in use. ``start`` is '' or the ``next`` of the previous page.

    ``space`` is the prefix of the namespace's keys, and ``keys_of`` returns a lock's encoded keys.
    """
    # `nodes.listed` caches all names from page to page, and a concurrent listing may replace it.
    names = nodes.listed
    if not start or not names or start.startswith(SCANNING):
        # The scan is taken out, so that the retry of a failed step starts again, on the nodes that answer then.
        scan = nodes.scans.pop(start, None) or NameScan(nodes.size)
        if start.startswith(SCANNING):
            start = start.partition(" ")[2]
        yield from _scan_step(scan, space)
        if scan.needed > 0:
            return Page((), _keep(nodes, scan, start))
        names = sorted(scan.names)
    some, next_start = names_after(names, start, PAGE)
    nodes.listed = names if next_start else []
    found: list[Listed] = []
    for address in some:
        if is_named(address, prefix):
            kind, _, name = address.partition(":")
            turnstile = Turnstile(kind, name, 1)
            snapshot = yield from look(nodes.size, turnstile, keys_of(turnstile))
            if snapshot.claims:
                found.append(Listed(turnstile, len(snapshot.admitted), len(snapshot.waiting)))
    return Page(tuple(found), next_start)


def _keep(nodes: QuorumNodes, scan: NameScan, after: str) -> str:
    """Keep an unfinished scan, and return the start of its next page. The names up to ``after`` are listed already."""
    start = f"{SCANNING}{next(_scan_numbers)} {after}"
    nodes.scans[start] = scan
    for abandoned in list(nodes.scans)[:-MOST_SCANS]:
        nodes.scans.pop(abandoned, None)
    return start


def _scan_step(scan: NameScan, space: str) -> Operation[None]:
    """Advance the scan of a majority of the nodes. Each lock in use is on one of these nodes."""
    pattern = bulk("".join(f"\\{letter}" if letter in "*?[]^\\" else letter for letter in space) + "*")

    def enough(replies: Replies) -> bool:
        return count_answers(replies) >= scan.needed or None not in replies

    bodies = {node: node_call(scripts.SCAN, bulk(cursor), pattern) for node, cursor in scan.cursors.items()}
    replies = yield QuorumRound(bodies, enough)
    if count_answers(replies) < scan.needed:
        raise majority_error("list", replies)
    for node in bodies:
        reply = replies[node]
        if is_answer(reply) and reply[0] != b"0":
            scan.cursors[node] = reply[0]
        else:
            del scan.cursors[node]
            scan.needed -= is_answer(reply)
        for key in reply[1] if is_answer(reply) else ():
            name, _, suffix = key.decode()[len(space) :].partition(":")
            if suffix in ("h", "w"):
                scan.names.add(unquote(name))
