"""What clients saw of a store on real servers, while these died, hung, forgot, came and went, could have come from
doing one operation after the other: each key's history is put in an order, as the simulator's are."""

import contextlib
import itertools
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path
from random import Random
from typing import Any

import pytest

import holdfast
from holdfast import StoreAdmin
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.lab.checkers import linearizable
from holdfast.lab.history import VERSION, Event, by_time
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import QuorumServers

pytestmark = pytest.mark.live

KEYS = [f"key-{number}" for number in range(12)]
WELL_S = 120.0


class Client(threading.Thread):
    """Reads, writes, deletes and compares, and writes down what it was told."""

    def __init__(self, who: str, store: holdfast.ShardedStore, events: list[Event], over: threading.Event) -> None:
        super().__init__(name=who)
        self._store, self._events, self._over = store, events, over
        self._random = Random(who)
        self._numbers = itertools.count(1)
        self.trouble: Exception | None = None

    def run(self) -> None:
        try:
            while not self._over.wait(self._random.random() * 0.02):
                self.turn(self._random.choice(KEYS))
        except Exception as trouble:
            self.trouble = trouble

    def turn(self, key: str) -> None:
        draw = self._random.random()
        value = f"{self.name}-{next(self._numbers)}"
        if draw < 0.5:
            self.read(key)
        elif draw < 0.8:
            self.call("write", key, lambda: self._store.set(key, value.encode()), value=value)
        elif draw < 0.9:
            self.call("write", key, lambda: self._store.delete(key), value=None)
        elif (there := self.look(key)) is not None:
            self.call("cas", key, lambda: self._swap(key, value, there), value=value, expects=there.value.decode())

    def read(self, key: str) -> None:
        self.call("read", key, lambda: {"value": _text(self._store.get(key))})

    def look(self, key: str) -> Any:
        with contextlib.suppress(Unavailable):
            return self._store.entry(key)
        return None

    def _swap(self, key: str, value: str, there: Any) -> Any:
        if self._store.cas(key, value.encode(), version=there.version) is None:
            raise Unavailable("something else stands, or the same under another version: nothing was done")
        return {"value": True}

    def call(self, op: str, key: str, ask: Callable[[], Any], **given: Any) -> None:
        id = f"{self.name}.{next(self._numbers)}"
        self.note("call", id, op=op, key=key, **given)
        try:
            told = ask()
        except Unavailable:
            self.note("failed", id)
        except OutcomeUnknown:
            self.note("unknown", id)
        else:
            self.note("done", id, **(told if isinstance(told, dict) else {}))

    def note(self, what: str, id: str, **more: Any) -> None:
        self._events.append({"at": time.monotonic(), "what": what, "who": self.name, "id": id, **more})


def _text(value: bytes | None) -> str | None:
    return None if value is None else value.decode()


@pytest.fixture(scope="module")
def nodes(tmp_path_factory: pytest.TempPathFactory) -> Iterator[QuorumServers]:
    with QuorumServers(tmp_path_factory.mktemp("five"), count=5) as servers:
        yield servers
        for server in servers.servers:
            if server.process is not None:
                server.resume()


def harm(nodes: QuorumServers, admin: StoreAdmin, number: int, random: Random) -> None:
    """One fault at a time; the next when all is well again. Servers keep nothing when they die."""
    server = nodes.servers[number % 4]
    kind = ("forgets", "hangs", "joins and leaves", "hangs while one joins")[number % 4]
    if kind == "forgets":
        server.kill()
        time.sleep(random.random())
        server.start()
    elif kind == "hangs":
        server.pause()
        time.sleep(0.5 + random.random())
        server.resume()
    else:
        joins = kind == "hangs while one joins"
        if joins:
            server.pause()
        try:
            admin.apply(admin.plan(add={"n4": nodes.servers[4].url}))
        finally:
            if joins:
                server.resume()
        eventually(lambda: admin.status().well, WELL_S)
        admin.apply(admin.plan(remove=["n4"]))
    eventually(lambda: admin.status().well, WELL_S)


def storm(nodes: QuorumServers, folder: Path, faults: int) -> list[Event]:
    random, events, over = Random(faults), list[Event](), threading.Event()
    events.append({"at": time.monotonic(), "what": "start", "version": VERSION, "workload": "store"})
    cell = f"sqlite:///{folder}/cell.db"
    with contextlib.ExitStack() as made:
        admin = StoreAdmin.create(
            made.enter_context(holdfast.connect(cell)), "histories",
            {f"n{number}": nodes.servers[number].url for number in range(4)}, partitions=64,
        )  # fmt: skip
        clients: list[Client] = []
        for number in range(4):
            connected = made.enter_context(holdfast.connect(cell))
            store = made.enter_context(holdfast.ShardedStore(connected, name="histories", within_s=5.0))
            clients.append(Client(f"c{number}", store, events, over))
        for client in clients:
            client.start()
        try:
            for number in range(faults):
                harm(nodes, admin, number, random)
        finally:
            over.set()
            for client in clients:
                client.join()
        assert [client.trouble for client in clients] == [None] * 4
        for key in KEYS:  # what stands in the end is part of it
            clients[0].read(key)
    return by_time(events)


def judge(events: list[Event]) -> None:
    verdict = linearizable.check(events)
    assert not verdict.violations
    assert not verdict.undecided
    done = sum(event["what"] == "done" for event in events)
    assert done > len(events) / 4, (done, len(events))  # else being right says nothing


@pytest.mark.slow
def test_each_key_is_one_register_while_nodes_die_hang_and_change(nodes: QuorumServers, tmp_path: Path) -> None:
    events = storm(nodes, tmp_path, faults=3)
    judge(events)
    stale = next(event for event in reversed(events) if event["what"] == "done" and event.get("value") is not None)
    with pytest.raises(AssertionError):  # and the check can fail: a value that nobody wrote
        judge([{**event, "value": "nobody's"} if event is stale else event for event in events])


@pytest.mark.slow
@pytest.mark.timeout(1800)
def test_so_it_is_through_many_faults(nodes: QuorumServers, tmp_path: Path) -> None:
    for server in nodes.servers:
        server.kill()
        server.start()
    judge(storm(nodes, tmp_path, faults=40))
