"""The engine for locks on several independent Redis servers, with fencing tokens and no single point of failure.

The algorithm is Redlock, with three additions:

* The majority that grants a lock also agrees on a fencing token, which increases with every holder.
* A server that has lost its data gets no vote until every lease that it may have forgotten has expired.
* A holder can write values that the lock protects. A majority of the servers checks its token on each write.

This engine has only exclusive locks. It supports neither semaphores nor group membership. The locks are not fair:
waiters are woken roughly in order of arrival, but another client may get there first.
"""

import contextlib
import itertools
import zlib
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import Any

from ..._transport.redis.protocol import CHANNELS, ScriptCall, bulk, pack, pack_inbox, pack_milliseconds
from ..._util import clock
from ...continuity import Continuity
from ...contract import TOMBSTONE_S, AsyncLink, BlockingLink, Capabilities, LongLeasesLost, Request
from ...errors import OutcomeUnknown, Unavailable, Unsupported
from ...model import (
    LAST_RUN,
    CellReply,
    CellSnapshot,
    Change,
    Claim,
    ClaimStatus,
    Fence,
    Page,
    Snapshot,
    State,
    Turnstile,
)
from ..common.key_eviction import EvictionGuard
from . import cell_openings, cell_reads, cells, listing, protocol, scripts
from .async_links import AsyncQuorumLink
from .board import QuorumBoard
from .cell_copies import QuorumCell
from .links import QuorumLink
from .losses import QuorumLosses
from .node_layout import QuorumFlag
from .nodes import NODE_KEYS, READMISSION, QuorumNodes, targets_at, warn_if_even
from .nodes import QuorumOperation as QuorumOperation
from .order import WaiterScore
from .rounds import Operation, QuorumRound, answered_by, check_majority, everywhere, run_on_majority

CAPABILITIES = Capabilities(
    engine="quorum",
    scope="fleet",
    fair=False,
    weighted=False,
    signals=True,
    cells=True,
    groups=False,
    survives_restart=False,
    token_survives_failover=True,
    token_source="fencing tokens come from counters that a majority of the nodes agrees on",
    min_ttl_s=0.05,
    max_value_bytes=16 << 20,
    long_queue=128,
    shows_all_claims=False,  # only those of a majority, and a lease is safe while one of its nodes is away
)

RENEW_BATCH = 100
"""How many leases one request renews at most."""

MOST_TOKENS = 1 << 16
"""How many leases' tokens a client remembers. It needs one to recreate a lease on nodes that have lost it."""

SHARDS = 1 << 14
"""How many token counters a node keeps at most. Locks that share one have gaps in their tokens, which is harmless."""

SLOW_NODE_S = 0.5
"""How long a client's first lock waits for the last nodes to say whether they evict keys."""

_SIX = bulk("6")
_YES = bulk(QuorumFlag.YES)
_NO = bulk(QuorumFlag.NO)
_TOMBSTONE_MS = bulk(b"%d" % (TOMBSTONE_S * 1000))


class QuorumEngine:
    """Locks and cells on several independent Redis or Valkey servers, of which a majority must agree.

    ``url`` is ``redis+quorum://user:password@h1:p1,h2:p2,h3:p3/0`` (``rediss+quorum://`` for TLS), with any options
    that redis-py reads from a URL. Raises `Misuse` if it is not valid, and warns if the number of hosts is even.
    """

    capabilities = CAPABILITIES

    def __init__(self, url: str, namespace: str = "") -> None:
        self._url = url
        self.targets = targets_at(url, asynchronous=False)
        warn_if_even(len(self.targets))
        self.identity = f"quorum:{','.join(sorted(target.identity for target in self.targets))}#{namespace}"
        self.continuity = Continuity()
        self._losses = QuorumLosses(len(self.targets), self.continuity, clock.now)
        self._board = QuorumBoard(self._losses, namespace)
        self.continuity.board = self._board
        self._namespace = namespace
        self._attempts = itertools.count(1)
        self._waiting: dict[str, WaiterScore] = {}  # by the ids of this client's claims that are still waiting
        self._tokens: OrderedDict[str, int] = OrderedDict()  # by the id of each admitted claim
        self._eviction = EvictionGuard()

    def blocking_link(self) -> BlockingLink:
        return QuorumLink(self.targets, self._losses)

    def async_link(self) -> AsyncLink:
        return AsyncQuorumLink(targets_at(self._url, asynchronous=True), self._losses)

    def ping(self) -> Request[None]:
        return _request("ping", lambda nodes: run_on_majority("ping", nodes.size, READMISSION.state))

    def refuse_eviction(self) -> None:
        self._eviction.is_due = True

    def check_eviction(self) -> Request[None] | None:
        return _request("look", self._judge_servers) if self._eviction.is_due else None

    def _judge_servers(self, nodes: QuorumNodes) -> Operation[None]:
        """Ask all nodes whether they evict keys. One is too many, since a lock may have only a bare majority."""
        bodies = everywhere(nodes.size, pack("INFO", "memory"))
        replies = yield QuorumRound(bodies, answered_by(bodies), within_s=SLOW_NODE_S)
        check_majority("enter", replies)
        targets = zip(self.targets, replies, strict=True)
        self._eviction.judge({target.where: reply for target, reply in targets if type(reply) is bytes})

    def enter(self, turnstile: Turnstile, claim: Claim, nowait: bool) -> Request[ClaimStatus]:
        if turnstile.capacity != 1 or claim.weight != 1:
            raise Unsupported(
                f"the quorum engine supports exclusive locks only, and {turnstile.address} is not an exclusive lock"
            )
        return _request("enter", lambda nodes: self._take(nodes, turnstile, claim, waits=not nowait), claim_id=claim.id)

    def _take(self, nodes: QuorumNodes, turnstile: Turnstile, claim: Claim, *, waits: bool) -> Operation[ClaimStatus]:
        if self._eviction.is_due and self._eviction.applies_to(turnstile):
            yield from self._judge_servers(nodes)
        # A claim that already waits stays in the nodes' queues, so a repetition with nowait must not call it BUSY.
        score = self._waiting.get(claim.id)
        if waits and score is None:
            score = WaiterScore()
        yield from self._board.stamp()
        yield from nodes.announce(claim.ttl_s * 1000)
        attempt = self._attempt(turnstile, claim, next(self._attempts), waits=score is not None)
        status = yield from protocol.take(nodes.size, attempt, score, nodes.random)
        if status.state is State.WAITING and score is not None:
            self._waiting[claim.id] = score
        else:
            self._waiting.pop(claim.id, None)
        self._remember_token(claim.id, status)
        return status

    def _remember_token(self, claim_id: str, status: ClaimStatus) -> None:
        """Note the token of an admitted claim. If there are too many, forget the one that was confirmed longest ago."""
        if status.state is not State.ADMITTED:
            self._tokens.pop(claim_id, None)
            return
        self._tokens[claim_id] = status.token
        with contextlib.suppress(KeyError):  # another thread may release the claim meanwhile
            self._tokens.move_to_end(claim_id)
        if len(self._tokens) > MOST_TOKENS:
            self._tokens.popitem(last=False)

    def leave(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> Request[bool]:
        rest = bulk(claim_id) + (_YES if tombstone else _NO) + _TOMBSTONE_MS
        body = ScriptCall(scripts.LEAVE, 10, _SIX + self._keys(turnstile, claim_id) + rest)

        def start(nodes: QuorumNodes) -> Operation[bool]:
            self._waiting.pop(claim_id, None)
            self._tokens.pop(claim_id, None)
            return protocol.leave(nodes.size, body)

        return _request("leave", start, claim_id=claim_id)

    def renew(self, items: Sequence[tuple[Turnstile, Claim]]) -> Iterable[Request[dict[str, ClaimStatus]]]:
        waiting = {claim.id for _, claim in items if claim.id in self._waiting}  # other threads change that dict
        held = [(turnstile, claim) for turnstile, claim in items if claim.id not in waiting]
        for start in range(0, len(held), RENEW_BATCH):
            batch = held[start : start + RENEW_BATCH]
            yield _request("renew", partial(self._renew, batch=batch))
        for turnstile, claim in items:
            if claim.id in waiting:
                yield self._try_again(turnstile, claim)

    def _renew(self, nodes: QuorumNodes, batch: Sequence[tuple[Turnstile, Claim]]) -> Operation[dict[str, ClaimStatus]]:
        packed = [bulk(b"%d" % (2 + 3 * len(batch))), NODE_KEYS]
        packed += [self._base_keys(turnstile) for turnstile, _ in batch]
        for _, claim in batch:
            packed += (bulk(claim.id), pack_milliseconds(claim.ttl_s), pack_inbox(claim.inbox))
        body = ScriptCall(scripts.RENEW, 3 + 6 * len(batch), b"".join(packed))
        claims = [
            (claim.id, self._attempt(turnstile, claim, 0, True), self._tokens.get(claim.id, 0))
            for turnstile, claim in batch
        ]
        yield from self._board.stamp()
        try:
            found = yield from protocol.renew(nodes.size, body, claims)
        except Unavailable, OutcomeUnknown:
            found = {claim.id: ClaimStatus(State.GONE) for _, claim in batch if claim.ttl_s > nodes.longest_stop_s}
            if not found or not (yield from nodes.has_lost_long_leases()):
                raise
        for claim_id, status in found.items():
            self._remember_token(claim_id, status)
        for _, claim in batch:
            if not claim.inbox:  # it is detached: if this client attaches it after another's release, it must stay gone
                self._tokens.pop(claim.id, None)
        return found

    def _try_again(self, turnstile: Turnstile, claim: Claim) -> Request[dict[str, ClaimStatus]]:
        def start(nodes: QuorumNodes) -> Operation[dict[str, ClaimStatus]]:
            if claim.id not in self._waiting:  # the request was granted or withdrawn in the meantime
                return (yield from self._renew(nodes, batch=[(turnstile, claim)]))
            status = yield from self._take(nodes, turnstile, claim, waits=True)
            if status.state is State.TOMBSTONED:
                status = ClaimStatus(State.GONE)
            return {claim.id: status}

        return _request("renew", start, claim_id=claim.id)

    def look(self, turnstile: Turnstile) -> Request[Snapshot]:
        return _request("look", partial(self._look, turnstile=turnstile))

    def _look(self, nodes: QuorumNodes, turnstile: Turnstile) -> Operation[Snapshot]:
        try:
            return (yield from listing.look(nodes.size, turnstile, self._base_keys(turnstile)))
        except (Unavailable, OutcomeUnknown) as error:
            # The holder of a long lease learns of its loss by a look, which it must do before the nodes are back.
            if (yield from nodes.has_lost_long_leases()):
                raise LongLeasesLost(str(error)) from error
            raise

    def open(self, cell: str, fence: Fence) -> Request[CellReply]:
        choice = cell_openings.ChosenCopy()
        return _request("open", lambda nodes: cell_openings.open_cell(self._cell(nodes, cell), fence, choice))

    def put(
        self, cell: str, fence: Fence, version: int, op_id: str, value: bytes | None, changes: Sequence[Change]
    ) -> Request[CellReply]:
        put = cells.PutArguments(fence, version, op_id, value, changes)
        records_work = cell.startswith(LAST_RUN) and not changes  # which would run again if a full node refused this
        return _request("put", lambda nodes: cells.put(self._cell(nodes, cell), put, even_if_full=records_work))

    def read(self, cell: str, keys: Sequence[str] | None, with_value: bool = True) -> Request[CellSnapshot]:
        return _request("read", lambda nodes: cell_reads.read(self._cell(nodes, cell), keys, with_value))

    def drop(self, cell: str) -> Request[bool]:
        return _request("drop", lambda nodes: cells.drop(self._cell(nodes, cell)))

    def _attempt(self, turnstile: Turnstile, claim: Claim, number: int, waits: bool) -> _ClaimAttempt:
        return _ClaimAttempt(self._keys(turnstile, claim.id), claim, self._shard(turnstile), number, waits)

    def _base(self, address: str) -> str:
        return f"{CHANNELS}quorum:{listing.quote(self._namespace)}:{listing.quote(address)}"

    def _base_keys(self, turnstile: Turnstile) -> bytes:
        base = self._base(turnstile.address)
        return b"".join(bulk(f"{base}:{suffix}") for suffix in "hwc")

    def _keys(self, turnstile: Turnstile, claim_id: str) -> bytes:
        return NODE_KEYS + self._base_keys(turnstile) + bulk(f"{self._base(turnstile.address)}:x:{claim_id}")

    def _cell(self, nodes: QuorumNodes, cell: str) -> QuorumCell:
        base = self._base(f"cell:{cell}")
        return QuorumCell(nodes.size, NODE_KEYS + bulk(f"{base}:cell") + bulk(f"{base}:entries"), nodes.now)

    def _shard(self, turnstile: Turnstile) -> bytes:
        return bulk(b"%d" % (zlib.crc32(f"{self._namespace}:{turnstile.address}".encode()) % SHARDS))

    def page(self, prefix: str, start: str = "") -> Request[Page]:
        space = f"{CHANNELS}quorum:{listing.quote(self._namespace)}:"
        return _request("list", lambda nodes: listing.list_page(nodes, space, prefix, start, self._base_keys))


class _ClaimAttempt:
    """The script calls for one attempt of a claim."""

    def __init__(self, keys: bytes, claim: Claim, shard: bytes, number: int, waits: bool) -> None:
        self._rest = b"".join((
            _SIX,
            keys,
            bulk(claim.id),
            bulk(b"%d" % number),
            _YES if waits else _NO,
            pack_milliseconds(claim.ttl_s),
            pack_inbox(claim.inbox),
            bulk(claim.owner),
            bulk(claim.payload),
            shard,
        ))  # fmt: skip
        self.take = ScriptCall(scripts.TAKE, 15, self._rest)

    def undo(self, score: bytes) -> ScriptCall:
        return ScriptCall(scripts.UNDO, 16, self._rest + bulk(score))

    def store_token(self, number: int) -> ScriptCall:
        return ScriptCall(scripts.STORE_TOKEN, 16, self._rest + bulk(b"%d" % number))

    def regrant(self, token: int, strict: bool) -> ScriptCall:
        return ScriptCall(scripts.REGRANT, 17, self._rest + bulk(b"%d" % token) + (_YES if strict else _NO))


def _request(op: str, start: Callable[[QuorumNodes], Operation[Any]], claim_id: str = "") -> Request[Any]:
    return Request(op, QuorumOperation(start, claim_id))
