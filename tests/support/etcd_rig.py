"""Runs the operations of an etcd link on a model of etcd in virtual time, where a test decides each race and failure.

The contract suite runs the same operations on a real etcd.
"""

import itertools
from collections import defaultdict
from collections.abc import Callable
from typing import Any

from holdfast.continuity import Continuity
from holdfast.core.recovery import LOSS
from holdfast.engines.etcd.cluster import JoinedCluster
from holdfast.engines.etcd.errors import EtcdLeaseExpired
from holdfast.engines.etcd.replies import KeyValue, LeaseResponse, RangeResponse, ResponseHeader, TxnResponse, fields
from holdfast.engines.etcd.requests import EtcdRequest
from holdfast.engines.etcd.state import LinkState, Operation
from holdfast.engines.etcd.turnstile import TurnstileOperations
from holdfast.model import Claim, ClaimStatus, Signal, Turnstile

LOCK = Turnstile("lock", "x", 1)
PAIR = Turnstile("semaphore", "x", 2)
PARTY = Turnstile("party", "x", 1, announces=True)
TTL_S = 8.0
"""The TTL of claims. Their etcd lease lasts for 10 s."""

_LABELS = {b"LeaseGrant": "grant", b"LeaseKeepAlive": "keepalive", b"LeaseTimeToLive": "lease"}


def _named(message: bytes, **numbers: int) -> dict[str, Any]:
    """Return the fields with these numbers of ``rpc.proto`` by name, with 0 for a missing one."""
    found = dict(fields(message))
    return {name: found.get(number, 0) for name, number in numbers.items()}


def _between(keys: dict[bytes, KeyValue], key: bytes, end: bytes) -> list[KeyValue]:
    return [keys[name] for name in sorted(keys) if key <= name < (end or key + b"\0")]


class Etcd:
    """Requests have the labels "read", "write", "grant", "keepalive" and "lease". No lease expires by itself."""

    def __init__(self) -> None:
        self.now = 100.0
        self.term = 2
        self.keys: dict[bytes, KeyValue] = {}
        self.leases: dict[int, int] = {}
        """The length of each lease."""
        self.labels: list[str] = []
        """The requests of the last `run`."""
        self.keys_read = 0
        self._history: list[dict[bytes, KeyValue]] = [{}, {}]
        self._ids = itertools.count(1)
        self._orders: defaultdict[str, list[Any]] = defaultdict(list)

    @property
    def header(self) -> ResponseHeader:
        return ResponseHeader(len(self._history) - 1, self.term, 1)

    @property
    def claims(self) -> list[KeyValue]:
        return sorted((found for found in self.keys.values() if b"/c/" in found.key), key=lambda found: found.created)

    def wait(self, seconds: float) -> None:
        self.now += seconds

    def revoke(self, lease: int) -> None:
        del self.leases[lease]
        self.keys = {key: found for key, found in self.keys.items() if found.lease != lease}
        self._history.append(dict(self.keys))

    def on(self, label: str, *replies: Any) -> None:
        """Answer the next requests with this label by ``replies``. A function among them gets the request."""
        self._orders[label] += replies

    def before(self, label: str, action: Callable[[], object]) -> None:
        self.on(label, lambda request: (action(), self.do(request))[1])

    def after(self, label: str, action: Callable[[], object]) -> None:
        self.on(label, lambda request: (self.do(request), action())[0])

    def lose_reply(self, label: str, error: Exception) -> None:
        self.on(label, lambda request: (self.do(request), error)[1])

    def answer(self, request: EtcdRequest) -> Any:
        orders = self._orders[self._label(request)]
        reply = orders.pop(0) if orders else self.do
        return reply(request) if callable(reply) else reply

    def run[T](self, operation: Operation[T]) -> T:
        labels: list[str] = []
        replies: Any = None
        self.keys_read = 0
        try:
            while True:
                requests = operation.send(replies)
                assert requests
                labels += map(self._label, requests)
                replies = list(map(self.answer, requests))
        except StopIteration as end:
            return end.value
        finally:
            self.labels = labels

    def _label(self, request: EtcdRequest) -> str:
        if request.reads and LOSS.address.encode() in request.messages[0]:
            return "mark"
        return _LABELS.get(request.path.rpartition(b"/")[2], "read" if request.reads else "write")

    def do(self, request: EtcdRequest) -> Any:
        label = self._label(request)
        if label in ("read", "write", "mark"):
            try:
                reply = self._transact(request.messages[0])
            except EtcdLeaseExpired as error:
                self.keys = dict(self._history[-1])
                return error
            if self.keys != self._history[-1]:
                self._history.append(dict(self.keys))
            return reply._replace(header=self.header)
        if label == "grant":
            id = next(self._ids)
            self.leases[id] = _named(request.messages[0], ttl=1)["ttl"]
            return LeaseResponse(id, self.leases[id], self.header)
        asked = [_named(message, id=1, keys=2) for message in request.messages]
        if asked[0]["keys"]:
            return [key for key, found in self.keys.items() if found.lease == asked[0]["id"]]
        leases = [LeaseResponse(lease["id"], self.leases.get(lease["id"], 0), self.header) for lease in asked]
        return leases if request.is_stream else leases[0]

    def _transact(self, message: bytes) -> TxnResponse:
        parts = fields(message)
        conditions, success, failure = ([part for number, part in parts if number == wanted] for wanted in (1, 2, 3))
        assert max(len(conditions), len(success), len(failure)) <= 128
        succeeded = all(map(self._is_met, conditions))
        methods = {1: self._get, 2: self._put, 3: self._delete, 4: self._transact}
        actions = (fields(action)[0] for action in (success if succeeded else failure))
        return TxnResponse(succeeded, [methods[kind](action) for kind, action in actions], self.header)

    def _is_met(self, message: bytes) -> bool:
        asked = _named(message, is_less=1, target=2, key=3, created=5, changed=6, lease=8, end=64)
        name = {1: "created", 2: "changed", 4: "lease"}[asked["target"]]
        values = [getattr(found, name) for found in _between(self.keys, asked["key"], asked["end"])] or [0]
        return all(value < asked[name] if asked["is_less"] else value == asked[name] for value in values)

    def _get(self, message: bytes) -> RangeResponse:
        asked = _named(message, key=1, end=2, limit=3, revision=4, newest_first=5, keys_only=8, created_until=13)
        found = _between(
            self._history[asked["revision"]] if asked["revision"] else self.keys, asked["key"], asked["end"]
        )
        if asked["created_until"]:
            found = [key for key in found if key.created <= asked["created_until"]]
        if asked["newest_first"]:
            found.sort(key=lambda key: -key.created)
        if asked["keys_only"]:
            found = [key._replace(value=b"", lease=0) for key in found]
        page = found[: asked["limit"] or None]
        self.keys_read += len(page)
        return RangeResponse(page, page != found)

    def _put(self, message: bytes) -> None:
        key, value, lease, keeps_value = _named(message, key=1, value=2, lease=3, keeps_value=5).values()
        if lease and lease not in self.leases:
            raise EtcdLeaseExpired("no such lease")
        revision = len(self._history)
        old = self.keys.get(key, KeyValue(key, revision))
        self.keys[key] = old._replace(changed=revision, value=old.value if keeps_value else value, lease=lease)

    def _delete(self, message: bytes) -> int:
        return len([self.keys.pop(found.key) for found in _between(self.keys, **_named(message, key=1, end=2))])


class EtcdClient:
    def __init__(self, etcd: Etcd, turnstile: Turnstile = LOCK) -> None:
        self.etcd = etcd
        self.turnstile = turnstile
        self.signals: list[Signal] = []
        self.continuity = Continuity(lambda: etcd.now)
        self.state = LinkState(b"holdfast//", JoinedCluster(1, self.continuity))
        self.state.cluster.on_forgotten = self.state.forget_all
        self.state.deliver = self.signals.append
        self.operations = TurnstileOperations(self.state)

    def own(self, id: str) -> Any:
        return self.state.own_claim(self.turnstile, id)

    def claim(self, id: str, **changes: Any) -> Claim:
        return Claim(id, int(self.turnstile != PARTY), TTL_S, "inbox")._replace(**changes)

    def enter(self, id: str, *, nowait: bool = False, **changes: Any) -> ClaimStatus:
        return self.etcd.run(self.operations.enter(self.turnstile, self.claim(id, **changes), nowait))

    def renew(self, id: str, **changes: Any) -> ClaimStatus:
        return self.etcd.run(self.operations.renew([(self.turnstile, self.claim(id, **changes))]))[id]

    def leave(self, id: str, *, tombstone: bool = False) -> bool:
        return self.etcd.run(self.operations.leave(self.turnstile, id, tombstone))

    def assert_nothing_is_left(self) -> None:
        assert not self.state.claims
        assert not self.state.unanswered
        assert not self.state.keys_of(self.turnstile)._used
        assert not any(lease.claims for lease in self.state.leases.values())
