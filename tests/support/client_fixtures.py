"""Fixtures for tests on real servers: Redis, a proxy that breaks connections, clients and other processes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from observer import Observer
    from peer import Peer
    from redis_live import LiveRedis

    from holdfast.lab.proxy import TcpProxy


@pytest.fixture
def server(tmp_path: Path) -> Iterator[LiveRedis]:
    pytest.importorskip("redis")
    from redis_live import LiveRedis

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
def api(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def connect(api: str) -> Iterator[Callable[..., Any]]:
    """Clients of that API, closed at the end."""
    import blocking

    clients: list[Any] = []

    def connect(url: str, **options: Any) -> Any:
        clients.append(blocking.connect(api, url, **options))
        return clients[-1]

    yield connect
    for client in clients:
        client.close()


@pytest.fixture
def start_peer(api: str) -> Iterator[Callable[..., Peer]]:
    """Other processes of that API, killed at the end."""
    from peer import Peer

    peers: list[Peer] = []

    def start_peer(url: str, **options: Any) -> Peer:
        peers.append(Peer(api, url, **options))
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
    from observer import Observer

    observers: list[Observer] = []

    def observer(url: str) -> Observer:
        observers.append(Observer(url))
        return observers[-1]

    yield observer
    for one in observers:
        one.close()
