"""A client that has had to open a connection for calls replaces a listener's own connection if that is dead."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import closing
from typing import Any

import pytest

from holdfast.engines.postgres import listener
from holdfast.lab.proxy import TcpProxy, existing
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PostgresServer
from tests.support.observer import Observer
from tests.support.redis_live import lock_hastily, subscribed_waiter

pytestmark = [pytest.mark.live, pytest.mark.slow]

TTL_S = 900.0  # so that no renewal finds the admission


@pytest.fixture
def proxy(postgres_session: PostgresServer) -> Iterator[TcpProxy]:
    with closing(TcpProxy(postgres_session.port)) as proxy:
        yield proxy


def test_a_waiter_hears_its_admission_after_all_connections_were_dropped(
    postgres_url: str, proxy: TcpProxy, connect: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "PING_S", 3600.0)
    url = postgres_url.replace(f":{proxy.target[1]}", f":{proxy.port}")
    client = connect(f"{url}?listen_url={url}")
    with closing(Observer(postgres_url)) as observer:
        lease, waiter = subscribed_waiter(observer, connect(postgres_url), client, TTL_S)
    client.lock("before").acquire().release()
    proxy.silence(existing)
    lock_hastily(client, "after")
    lease.release()
    eventually(lambda: waiter.lease is not None, 30)
    waiter.lease.release()


def test_a_slow_connection_keeps_its_leases_when_the_calls_reconnect(
    postgres_url: str, proxy: TcpProxy, connect: Callable[..., Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "PING_S", 3600.0)
    url = postgres_url.replace(f":{proxy.target[1]}", f":{proxy.port}")
    client = connect(f"{url}?ends_with_connection=true")
    lease = client.election("held", ttl_s=TTL_S).campaign()
    proxy.silence(existing)
    lock_hastily(client, "after")
    assert not lease.wait_lost(listener.CONNECT_S)
    assert lease.state == "HELD"
