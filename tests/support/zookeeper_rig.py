"""Runs the operations of a ZooKeeper link on a model of ZooKeeper, where a test decides each race and failure.

The contract suite runs the same operations on a real ZooKeeper.
"""

import itertools
from collections import defaultdict, deque
from collections.abc import Callable, Sequence
from functools import partial
from types import SimpleNamespace
from typing import Any, NamedTuple

from holdfast.engines.zookeeper.cells import CellOperations
from holdfast.engines.zookeeper.errors import exceptions
from holdfast.engines.zookeeper.queue import claim_id_of
from holdfast.engines.zookeeper.requests import EPHEMERAL, SEQUENTIAL
from holdfast.engines.zookeeper.state import Operation, SessionState
from holdfast.engines.zookeeper.target import STOCK_PUT_BYTES
from holdfast.engines.zookeeper.turnstile import TurnstileOperations
from holdfast.engines.zookeeper.watcher import ClaimWatcher
from holdfast.model import Claim, ClaimStatus, Signal, Turnstile

LOCK = Turnstile("lock", "x", 1)
PAIR = Turnstile("semaphore", "x", 2)
PARTY = Turnstile("party", "x", 1, announces=True)
BROKEN = exceptions.ConnectionLoss()
FULL_COUNTER = 2**31 - 1


class Znode(NamedTuple):
    """A znode's data, and the fields of its stat."""

    data: bytes = b""
    czxid: int = 0
    ephemeralOwner: int = 0  # noqa: N815
    ctime: int = 0
    mtime: int = 0
    version: int = 0
    numChildren: int = 0  # noqa: N815


class ZooKeeper:
    def __init__(self) -> None:
        self.now = 100.0
        self.nodes = {f"/holdfast/n:{folder}": Znode() for folder in ("", "/t", "/c")}
        self.counter = 0
        self.ids = itertools.count(1)
        self.watches: defaultdict[tuple[str, str], dict[Any, None]] = defaultdict(dict)
        """The callbacks, by the kind of request that has set them and its path."""
        self.pending: deque[Callable[[], object]] = deque()
        """The events and background requests that are on their way."""

    def children(self, parent: str) -> list[str]:
        return [path.rpartition("/")[2] for path in self.nodes if path.rpartition("/")[0] == parent]

    def settle(self) -> None:
        while self.pending:
            self.pending.popleft()()

    def fire(self, kind: str, path: str, event: str) -> None:
        self.pending += [partial(watch, SimpleNamespace(type=event)) for watch in self.watches.pop((kind, path), ())]

    def do(self, request: Any, session: int) -> Any:
        kind = type(request).__name__
        if kind in ("Transaction", "Confirm"):
            before = dict(self.nodes)
            results = [self.do(step, session) for step in request.operations]
            if any(isinstance(result, Exception) for result in results):
                self.nodes = before
            return results
        if kind.startswith("Create"):
            return self._create(request, session)
        path = request.path
        if path not in self.nodes:
            return None if kind in ("Exists", "Sync") else exceptions.NoNodeError()
        node = self.nodes[path]._replace(numChildren=len(self.children(path)))
        if getattr(request, "version", -1) not in (-1, node.version):
            return exceptions.BadVersionError()
        if getattr(request, "watcher", None):
            self.watches[kind, path][request.watcher] = None
        if kind == "SetData":
            node = self.nodes[path] = node._replace(
                data=request.data, version=node.version + 1, mtime=int(self.now * 1000)
            )
            self.fire("GetData", path, "CHANGED")
        elif kind == "Delete":
            if node.numChildren:
                return exceptions.NotEmptyError()
            del self.nodes[path]
            self.fire("GetData", path, "DELETED")
            self.fire("GetChildren", path, "DELETED")
            self.fire("GetChildren", path.rpartition("/")[0], "CHILD")
        return {"GetData": (node.data, node), "GetChildren": self.children(path)}.get(kind, node)

    def _create(self, request: Any, session: int) -> Any:
        path = request.path
        parent = path.rpartition("/")[0]
        if request.flags & SEQUENTIAL:
            self.counter = min(self.counter + 1, FULL_COUNTER)
            path += f"{self.counter:010d}"
        if parent not in self.nodes:
            return exceptions.NoNodeError()
        if path in self.nodes:
            return exceptions.NodeExistsError()
        now_ms = int(self.now * 1000)
        self.nodes[path] = Znode(
            request.data, next(self.ids), session if request.flags & EPHEMERAL else 0, now_ms, now_ms
        )
        self.fire("GetChildren", parent, "CHILD")
        return path, self.nodes[path]


class Keeper:
    """A client with its session. Requests are named by their class."""

    def __init__(self, server: ZooKeeper, turnstile: Turnstile = LOCK) -> None:
        self.server = server
        self.turnstile = turnstile
        self.sent: list[str] = []
        """The requests since the last `run` or `sees` began."""
        self.signals: list[Signal] = []
        target: Any = SimpleNamespace(chroot="", acl=[], where="the model", who="anybody")
        target.extra_buffer_bytes = 0
        target.max_put_bytes = STOCK_PUT_BYTES
        self.state = SessionState(target, "")
        self.state.session_id = next(server.ids)
        self.session: Any = SimpleNamespace(state=self.state, exchange=self._exchange)
        self.watcher = ClaimWatcher(self.session)
        self.operations = TurnstileOperations(self.session, self.watcher)
        self.cells = CellOperations(self.state)
        self._orders: defaultdict[str, list[Any]] = defaultdict(list)

    @property
    def parent(self) -> str:
        return self.state.turnstile_path(self.turnstile.address)

    @property
    def stored(self) -> list[str]:
        """The ids of the claims in the queue once all requests have arrived, with '' for each other znode."""
        self.server.settle()
        return list(map(claim_id_of, self.server.children(self.parent)))

    def do(self, request: Any) -> Any:
        return self.server.do(request, self.state.session_id)

    def on(self, kind: str, *replies: Any) -> None:
        """Answer the next requests of this kind by ``replies``. A function among them gets the request."""
        self._orders[kind] += replies

    def before(self, kind: str, action: Callable[[], object]) -> None:
        self.on(kind, lambda request: (action(), self.do(request))[1])

    def after(self, kind: str, action: Callable[[], object]) -> None:
        self.on(kind, lambda request: (self.do(request), action())[0])

    def lose_reply(self, kind: str) -> None:
        self.on(kind, lambda request: (self.do(request), BROKEN)[1])

    def _answer(self, requests: Sequence[Any]) -> list[Any]:
        assert requests, "an empty batch is never answered"
        replies: list[Any] = []
        for request in requests:
            self.sent.append(kind := type(request).__name__)
            reply = self._orders[kind].pop(0) if self._orders[kind] else self.do
            replies.append(reply(request) if callable(reply) else reply)
        return replies

    def _exchange(self, requests: Sequence[Any], done: Callable[[list[Any]], None]) -> None:
        assert requests, "an empty batch is never answered"
        self.server.pending.append(lambda: done(self._answer(requests)))

    def run[T](self, operation: Operation[T]) -> T:
        self.sent = []
        replies: Any = None
        try:
            while True:
                replies = self._answer(operation.send(replies))
        except StopIteration as end:
            return end.value

    def sees(self, change: Callable[[], object]) -> tuple[list[str], int]:
        """Make a change, and return the signals and the number of listings that follow."""
        self.server.settle()
        self.signals.clear()
        change()
        self.sent = []
        self.server.settle()
        return [signal.kind for signal in self.signals], self.sent.count("GetChildren")

    def own(self, id: str) -> Any:
        return self.state.own_claim(self.turnstile, id)

    def claim(self, id: str, weight: int = 1) -> Claim:
        return Claim(id, 0 if self.turnstile == PARTY else weight, 8.0, "inbox")

    def enter(self, id: str, weight: int = 1, *, nowait: bool = False) -> ClaimStatus:
        return self.run(self.operations.enter(self.turnstile, self.claim(id, weight), nowait))

    def renew(self, id: str) -> ClaimStatus:
        return self.run(self.operations.renew([(self.turnstile, self.claim(id))]))[id]

    def leave(self, id: str, *, tombstone: bool = False) -> bool:
        return self.run(self.operations.leave(self.turnstile, id, tombstone))

    def assert_nothing_is_left(self) -> None:
        assert not self.state.claims
        assert not self.state.unanswered
        assert not any(watch.claims for watch in self.watcher._node_watches.values())
