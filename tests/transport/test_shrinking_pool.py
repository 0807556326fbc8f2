"""Idle connections are given back, and callers share the open ones if the server refuses more."""

import contextlib
import threading
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any
from unittest.mock import Mock

import pytest

import holdfast
from holdfast._transport import shrinking_pool
from holdfast._transport.shrinking_pool import ShrinkingPool
from holdfast._util.clock import monotonic
from holdfast.engines import engine_for
from holdfast.engines.etcd.calls import EtcdCalls
from holdfast.errors import Unavailable
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import QuorumServers, url_of
from holdfast.store.transport.links import StoreLink
from tests.support.own_threads import watch_own_threads

PATIENCE_S = 30.0


class Connection:
    closed = False
    is_reusable = True
    idle_since = 0.0

    def is_fresh(self) -> bool:
        return True

    def close(self) -> None:
        self.closed = True


class Server:
    def __init__(self, room: int) -> None:
        self.room = room
        self.accepted: list[Connection] = []
        self.pool = ShrinkingPool(8, self.connect, "here")

    def connect(self, timeout_s: float) -> Connection:
        if self.open_count() >= self.room:
            raise Unavailable("no room")
        self.accepted.append(connection := Connection())
        return connection

    def open_count(self) -> int:
        return sum(not connection.closed for connection in self.accepted)

    def use_all(self) -> None:
        everyone = threading.Barrier(8, timeout=PATIENCE_S)
        in_threads(8, lambda _: self.pool.lend(lambda _: everyone.wait(), PATIENCE_S))


def in_threads(count: int, call: Callable[[int], Any]) -> None:
    with ThreadPoolExecutor(count) as threads:
        list(threads.map(call, range(count)))


@pytest.fixture(autouse=True)
def _short_times(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(shrinking_pool, "SPARE_S", 0.2)
    monkeypatch.setattr(shrinking_pool, "REVIEW_S", 0.1)


def test_all_connections_but_one_are_closed_without_a_further_call_and_no_thread_stays(monkeypatch) -> None:
    own_threads = watch_own_threads(monkeypatch)
    server = Server(room=8)
    server.pool.lend(id, PATIENCE_S)
    assert not own_threads()
    server.use_all()
    eventually(lambda: not own_threads())
    assert (len(server.accepted), server.open_count()) == (8, 1)


@pytest.mark.parametrize("owner", ["store", "etcd"])
def test_the_connections_of_a_burst_stay_for_minutes(owner: str) -> None:
    server = Server(room=8)
    pool: Any = StoreLink(Mock(), Mock())._pool if owner == "store" else EtcdCalls(Mock()).pool
    pool._connect = server.connect
    server.pool = pool

    def count_after(idle_s: float) -> int:
        for connection in server.accepted:
            connection.idle_since = monotonic() - idle_s
        pool._close_unused()
        return server.open_count()

    with contextlib.closing(pool):
        server.use_all()
        assert count_after(120) == 8
        eventually(lambda: count_after(240) <= 1)


@pytest.mark.parametrize("waits", [True, False])
def test_callers_share_the_connections_of_a_full_server_until_it_has_room(
    waits: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shrinking_pool, "SERVED_S", PATIENCE_S)
    server = Server(room=2)
    in_threads(20, lambda _: server.pool.lend(lambda _: time.sleep(0.01), PATIENCE_S, waits))
    server.room = 8
    server.use_all()
    server.pool.close()


def test_a_call_gets_the_refusal_if_no_other_is_served() -> None:
    server = Server(room=1)
    with pytest.raises(Unavailable, match="no room") as caught:
        server.pool.lend(lambda _: server.pool.lend(id, PATIENCE_S), PATIENCE_S)
    assert type(caught.value) is Unavailable
    assert server.pool._size == 8


@pytest.mark.parametrize("count", [1, 3], ids=["redis", "quorum"])
def test_forty_threads_work_on_a_small_plan_and_give_its_connections_back(count: int, tmp_path: Path) -> None:
    with QuorumServers(tmp_path, "--maxclients", "10", count=count) as servers, contextlib.ExitStack() as stack:
        proxies = [stack.enter_context(contextlib.closing(TcpProxy(server.port))) for server in servers.servers]
        url = proxies[0].url if count == 1 else url_of([proxy.port for proxy in proxies])
        client = stack.enter_context(holdfast.connect(url, patience_s=PATIENCE_S))
        client.lock("first").acquire().release()
        for proxy in proxies:
            proxy.slow(0.01)  # so that the calls overlap
        everyone = threading.Barrier(40, timeout=PATIENCE_S)

        def work(number: int) -> None:
            everyone.wait()
            client.lock(f"x{number}").acquire().release()

        in_threads(40, work)
        connections = proxies[0].connections
        assert len(connections) > 2
        eventually(lambda: sum(not connection.server.is_closing() for connection in connections) <= 2)


@pytest.mark.parametrize("count", [1, 3], ids=["redis", "quorum"])
def test_a_pool_that_has_filled_the_server_makes_room_for_signals(
    count: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shrinking_pool, "SPARE_S", 3600.0)
    with QuorumServers(tmp_path, count=count) as servers:
        url = servers.servers[0].url if count == 1 else servers.url
        link: Any = engine_for(url).blocking_link()
        everyone = threading.Barrier(4, timeout=PATIENCE_S)

        def occupy(connections: Any) -> None:
            if count > 1:
                link._connect(connections, monotonic() + PATIENCE_S)
            everyone.wait()

        def listens() -> bool:
            with contextlib.suppress(Unavailable):
                return link.listen(id, int, 1.0)
            return False

        with contextlib.closing(link):
            in_threads(4, lambda _: link._pool.lend(occupy, PATIENCE_S))
            for server in servers.servers:
                assert server.command("CONFIG", "SET", "maxclients", "4").startswith(b"+OK")
            eventually(listens)
