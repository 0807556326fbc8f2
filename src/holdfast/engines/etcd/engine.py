"""The etcd engine.

A claim is a key that is attached to an etcd lease, and its token is the revision that created the key. etcd's leader
decides by its own clock when a lease has expired. A waiter watches the keys of the claims that block it.
"""

import os
from collections.abc import Callable, Iterable, Sequence
from typing import Any

from ...continuity import Continuity
from ...contract import AsyncLink, BlockingLink, Request, with_all_features
from ...model import (
    CellNames,
    CellReply,
    CellSnapshot,
    Change,
    Claim,
    ClaimStatus,
    ClaimView,
    Fence,
    Page,
    Snapshot,
    Turnstile,
)
from ..common.batches import by_turnstile
from ..common.cell_change import PutArguments
from .cells import check_size
from .cluster import JoinedCluster
from .links import AsyncEtcdLink, EtcdLink
from .listing import list_page, look, summary
from .queue import space_of
from .replies import checked
from .requests import PING
from .state import Operation
from .target import target_at

RENEW_BATCH = 40
"""The most claims renewed in one transaction. Each needs up to three actions, and etcd allows 128."""

MAX_PUT_BYTES = 1_500_000
MAX_VALUE_BYTES = 700_000
"""etcd limits requests to 1.5 MiB by default (--max-request-bytes). A value may use just under half of that, which
leaves room for the entries of the same put.
"""

MIN_TTL_S = 2.0
"""The shortest lease, in seconds, that etcd grants by default. etcd derives this minimum from 1.5 times its
--election-timeout, so that leases survive the election of a new Raft leader.
"""


class EtcdEngine:
    """The engine for an etcd cluster."""

    def __init__(self, url: str, namespace: str = "") -> None:
        self.target = target_at(url)
        self._space = space_of(namespace)
        self.identity = f"{self.target.identity}#{namespace}"
        self.continuity = Continuity()
        self._newest: JoinedCluster | None = None  # what the newest link knows of the cluster
        self._pid = 0  # the process that has made that link
        self.capabilities = with_all_features(
            engine="etcd",
            scope="fleet",
            survives_restart=True,
            token_survives_failover=True,
            token_source="the etcd revision at which the claim's key was created",
            min_ttl_s=MIN_TTL_S,
            max_value_bytes=MAX_VALUE_BYTES,
            long_queue=192,
            tries_conflict=True,
            # Only the claim's own client can renew its etcd lease.
            renewed_by_any=False,
            times_waits=False,
            # etcd rounds the time left down to whole seconds, and revokes expired leases twice a second.
            expiry_lag_s=1.6,
        )

    def blocking_link(self) -> BlockingLink:
        link = EtcdLink(self.target, self._space, self.continuity)
        self._inherit(link.state.cluster)
        return link

    def async_link(self) -> AsyncLink:
        link = AsyncEtcdLink(self.target, self._space, self.continuity)
        self._inherit(link.state.cluster)
        return link

    def _inherit(self, cluster: JoinedCluster) -> None:
        """Let the first link of a forked child notice a loss that its parent would have noticed."""
        if self._newest is not None and self._pid != os.getpid():
            cluster.latest = self._newest.latest
        self._newest = cluster
        self._pid = os.getpid()

    def ping(self) -> Request[None]:
        return _request("ping", lambda link: _ping())

    def enter(self, turnstile: Turnstile, claim: Claim, nowait: bool) -> Request[ClaimStatus]:
        return _request("enter", lambda link: link.turnstiles.enter(turnstile, claim, nowait))

    def leave(self, turnstile: Turnstile, claim_id: str, tombstone: bool) -> Request[bool]:
        return _request("leave", lambda link: link.turnstiles.leave(turnstile, claim_id, tombstone))

    def renew(self, items: Sequence[tuple[Turnstile, Claim]]) -> Iterable[Request[dict[str, ClaimStatus]]]:
        for batch in by_turnstile(items, RENEW_BATCH):
            yield self._renew(batch)

    def _renew(self, batch: Sequence[tuple[Turnstile, Claim]]) -> Request[dict[str, ClaimStatus]]:
        return _request("renew", lambda link: link.turnstiles.renew(batch))

    def look(self, turnstile: Turnstile) -> Request[Snapshot]:
        return _request("look", lambda link: look(link.state, turnstile))

    def glance(self, turnstile: Turnstile, known: Sequence[ClaimView]) -> Request[Snapshot]:
        return _request("look", lambda link: look(link.state, turnstile, is_timed=False))

    def summary(self, turnstile: Turnstile) -> Request[object]:
        return _request("look", lambda link: summary(link.state, turnstile))

    def open(self, cell: str, fence: Fence) -> Request[CellReply]:
        return _request("open", lambda link: link.cells.open(cell, fence))

    def put(
        self, cell: str, fence: Fence, version: int, op_id: str, value: bytes | None, changes: Sequence[Change]
    ) -> Request[CellReply]:
        check_size(value, changes, MAX_PUT_BYTES)
        return _request("put", lambda link: link.cells.put(cell, PutArguments(fence, version, op_id, value, changes)))

    def read(self, cell: str, keys: Sequence[str] | None, with_value: bool = True) -> Request[CellSnapshot]:
        return _request("read", lambda link: link.cells.read(cell, keys, with_value))

    def drop(self, cell: str) -> Request[bool]:
        return _request("drop", lambda link: link.cells.drop(cell))

    def cell_names(self, prefixes: Sequence[str], start: str = "") -> Request[CellNames]:
        return _request("list", lambda link: link.cells.names(prefixes))

    def page(self, prefix: str, start: str = "") -> Request[Page]:
        return _request("list", lambda link: list_page(link.state, prefix, start))

    def page_without_marks(self, prefix: str, start: str = "") -> Request[Page]:
        return _request("list", lambda link: list_page(link.state, prefix, start, skips_marks=True))


def _ping() -> Operation[None]:
    (reply,) = yield [PING]
    checked(reply)


def _request(op: str, start: Callable[[Any], Any]) -> Request[Any]:
    return Request(op, start)
