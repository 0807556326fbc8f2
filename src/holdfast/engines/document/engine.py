"""An engine that works on any database with compare-and-swap.

It stores each lock's queue of holders and waiters as one small document. Each value that a lock
protects is another document.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import TypeVar

from ...contract import Capabilities, Request
from ...errors import OutcomeUnknown
from ...model import (
    CellReply,
    CellSnapshot,
    Change,
    Claim,
    ClaimStatus,
    Fence,
    Listed,
    Page,
    Snapshot,
    State,
    Turnstile,
    check_name,
    is_named,
)
from ..common import cell_change
from ..common.queue_change import QueueChange
from .client import DocumentClient
from .contents import CellState
from .documents import Outcome
from .links import AsyncDocumentLink, DocumentLink
from .steps import Steps
from .store import DocumentStore

T = TypeVar("T")

Body = Callable[[DocumentClient, float], Steps[T]]
"""A function that carries out one request to the database. It takes a client and a deadline, and returns a generator
that yields the database calls to make.
"""

PAGE = 100
"""How many documents are read for one page of a listing."""

RENEWALS_AT_ONCE = 1000
"""How many leases on one queue are renewed by one write."""


class DocumentEngine:
    """An engine that keeps locks and other shared state in a document store with
    conditional writes, such as MongoDB.
    """

    def __init__(self, store: DocumentStore, namespace: str = "") -> None:
        if namespace:
            check_name(namespace, "namespace")
        self.store = store
        self.namespace = namespace
        self.identity = f"{store.identity}#{namespace}"
        self.capabilities = Capabilities(
            engine=store.name,
            scope=store.scope,
            fair=True,
            weighted=True,
            signals=True,
            cells=True,
            groups=True,
            survives_restart=True,
            token_survives_failover=True,
            token_source="each fencing token is the time in µs, or the previous token + 1 if that is higher",
            min_ttl_s=max(0.05, 10 * store.write_every_s),
            # Reserve 4096 bytes of each record for overhead. Half of the rest is for the value, and half for the
            # key-value entries stored with it. Base64 turns 3 bytes into 4, so the value's limit is 1/2 * 3/4 = 3/8.
            max_value_bytes=max(0, store.most_bytes - 4096) * 3 // 8,
        )

    def blocking_link(self) -> DocumentLink:
        return DocumentLink(self.store, self.namespace)

    def async_link(self) -> AsyncDocumentLink:
        return AsyncDocumentLink(self.store, self.namespace)

    def ping(self) -> Request[None]:
        return _request("ping", lambda client, until: client.ping(until))

    # The following methods build the requests that work on the queues of locks.

    def enter(self, turnstile: Turnstile, claim: Claim, nowait: bool) -> Request[ClaimStatus]:
        def body(client: DocumentClient, until: float) -> Steps[ClaimStatus]:
            update = client.change_queue(
                turnstile,
                lambda change, _: change.enter(claim, nowait),
                until,
                told=lambda status: {claim.id: status},
                # A client that does not wait cannot watch a claim expire, so it leaves stamps for the next one.
                stamps=nowait,
            )
            return client.turns.in_turn(turnstile.address, update, until, is_urgent=False)

        return _request("enter", body)

    def leave(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> Request[bool]:
        def leave(change: QueueChange, may_be_done: bool) -> bool:
            if may_be_done and claim_id not in change.claims:
                raise OutcomeUnknown(
                    f"the reply to the release of {turnstile.address} was lost, so it is unknown whether the "
                    "lease was released or expired"
                )
            return change.leave(claim_id, tombstone)

        def body(client: DocumentClient, until: float) -> Steps[bool]:
            client.news.remove(turnstile, claim_id)
            try:
                update = client.change_queue(turnstile, leave, until, is_urgent=True)
                return (yield from client.turns.in_turn(turnstile.address, update, until, is_urgent=True))
            finally:
                if client.news.line is not None:
                    client.news.line.leave(claim_id)

        return _request("leave", body)

    def renew(self, items: Sequence[tuple[Turnstile, Claim]]) -> Iterable[Request[dict[str, ClaimStatus]]]:
        queues: dict[Turnstile, list[Claim]] = {}
        for turnstile, claim in items:
            queues.setdefault(turnstile, []).append(claim)
        for turnstile, claims in queues.items():
            for start in range(0, len(claims), RENEWALS_AT_ONCE):
                yield _renew(turnstile, claims[start : start + RENEWALS_AT_ONCE])

    def look(self, turnstile: Turnstile) -> Request[Snapshot]:
        def look(change: QueueChange, _: bool) -> Snapshot:
            found = change.look()
            # We can only estimate the database server's time. So a lease may seem to have a negative age, or more time
            # left than its TTL. Clamp both numbers.
            claims = (
                view._replace(
                    age_s=max(0.0, view.age_s), remaining_s=min(view.remaining_s, change.claims[view.id].claim.ttl_s)
                )
                for view in found.claims
            )
            return replace(found, claims=tuple(claims))

        return _request("look", lambda client, until: client.change_queue(turnstile, look, until))

    def list(self, prefix: str) -> Request[Sequence[Turnstile]]:
        def body(client: DocumentClient, until: float) -> Steps[Sequence[Turnstile]]:
            found: list[Turnstile] = []
            start = ""
            while True:
                listed, start = yield from client.page(start, PAGE, until)
                found += [one.turnstile for one in listed if one.turnstile.address.startswith(prefix)]
                if not start:
                    return sorted(found, key=lambda turnstile: turnstile.address)

        return _request("list", body)

    def page(self, prefix: str, start: str = "") -> Request[Page]:
        def body(client: DocumentClient, until: float) -> Steps[Page]:
            listed, after = yield from client.page(start, PAGE, until)
            found: tuple[Listed, ...] = tuple(one for one in listed if is_named(one.turnstile.address, prefix))
            return Page(found, after)

        return _request("list", body)

    # The following methods build requests for cells (values that only a lock's holder may write).

    def open(self, cell: str, fence: Fence) -> Request[CellReply]:
        def decide(state: CellState | None) -> Outcome[CellState | None, CellReply]:
            reply, head = cell_change.open_cell(None if state is None else state.head, fence)
            if state is not None and head is state.head:
                return Outcome(state, reply)
            return Outcome(CellState(head, {} if state is None else state.entries), reply)

        return _request("open", lambda client, until: client.cells.change(cell, decide, until))

    def put(
        self, cell: str, fence: Fence, version: int, op_id: str, value: bytes | None, changes: Sequence[Change]
    ) -> Request[CellReply]:
        def decide(state: CellState | None) -> Outcome[CellState | None, CellReply]:
            if state is None:
                return Outcome(None, CellReply(False))
            done = cell_change.put(state.head, state.entries, fence, version, op_id, value, changes)
            if done.head is None:
                return Outcome(state, done.reply)
            merged = {**state.entries, **done.entries}
            return Outcome(
                CellState(done.head, {key: entry for key, entry in merged.items() if entry is not None}), done.reply
            )

        return _request("put", lambda client, until: client.cells.change(cell, decide, until))

    def read(self, cell: str, keys: Sequence[str] | None, with_value: bool = True) -> Request[CellSnapshot]:
        def body(client: DocumentClient, until: float) -> Steps[CellSnapshot]:
            state = yield from client.cells.read(cell, until)
            if state is None:
                return CellSnapshot()
            return cell_change.read(state.head, state.entries, keys, with_value)

        return _request("read", body)

    def drop(self, cell: str) -> Request[bool]:
        return _request("drop", lambda client, until: client.cells.drop(cell, until))


def _renew(turnstile: Turnstile, claims: Sequence[Claim]) -> Request[dict[str, ClaimStatus]]:
    def renew(change: QueueChange, _: bool) -> dict[str, ClaimStatus]:
        found = {claim.id: change.renew(claim) for claim in claims}
        return {id: status if status.state is State.GONE else change.status(id) for id, status in found.items()}

    def body(client: DocumentClient, until: float) -> Steps[dict[str, ClaimStatus]]:
        update = client.change_queue(turnstile, renew, until, told=_same)
        return client.turns.in_turn(turnstile.address, update, until, is_urgent=True)

    return _request("renew", body)


def _request(op: str, body: Body[T]) -> Request[T]:
    return Request(op, body, _same)


def _same(reply: T) -> T:
    return reply
