"""Fixtures with clients of both APIs, other processes, a Redis, and a proxy that breaks connections."""

from __future__ import annotations  # noqa: TID253

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

from tests.support.apis import Api

if TYPE_CHECKING:
    from holdfast.lab.proxy import TcpProxy
    from tests.support.observer import Observer
    from tests.support.peer import Peer
    from tests.support.redis_live import LiveRedis


@pytest.fixture
def server(tmp_path: Path) -> Iterator[LiveRedis]:
    pytest.importorskip("redis")
    from tests.support.redis_live import LiveRedis

    server = LiveRedis(tmp_path)
    yield server
    server.close()


@pytest.fixture
def proxy(server: LiveRedis) -> Iterator[TcpProxy]:
    """A network between clients and ``server``."""
    from holdfast.lab.proxy import TcpProxy

    proxy = TcpProxy(server.port)
    yield proxy
    proxy.close()


@pytest.fixture(params=("sync", "aio"))
def api(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Api:
    """The blocking or the asyncio API, on the memory engine and in virtual time."""
    monkeypatch.setattr("holdfast.testing.tasks.REAL_S", 0.0)  # these tests need no real time for other threads
    return Api(request.param)


@pytest.fixture(params=("sync", "aio"))
def api_name(request: pytest.FixtureRequest) -> str:
    """The API of `connect` and `start_peer`, on real servers."""
    return request.param


@pytest.fixture
def connect(api_name: str) -> Iterator[Callable[..., Any]]:
    """Clients of that API, closed at the end."""
    from tests.support import blocking

    clients: list[Any] = []

    def connect(url: str, **options: Any) -> Any:
        clients.append(blocking.connect(api_name, url, **options))
        return clients[-1]

    yield connect
    for client in clients:
        client.close()


@pytest.fixture
def start_peer(api_name: str) -> Iterator[Callable[..., Peer]]:
    """Other processes of that API, killed at the end."""
    from tests.support.peer import Peer

    peers: list[Peer] = []

    def start_peer(url: str, **options: Any) -> Peer:
        peers.append(Peer(api_name, url, **options))
        return peers[-1]

    yield start_peer
    for one in peers:
        one.close()


@pytest.fixture
def peer(start_peer: Callable[..., Peer], server: LiveRedis) -> Callable[[], Peer]:
    """The same, on ``server``."""
    return lambda: start_peer(server.url)


@pytest.fixture
def observer() -> Iterator[Callable[[str], Observer]]:
    """Those who look at an engine and take no part."""
    from tests.support.observer import Observer

    observers: list[Observer] = []

    def observer(url: str) -> Observer:
        observers.append(Observer(url))
        return observers[-1]

    yield observer
    for one in observers:
        one.close()
