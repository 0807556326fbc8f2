"""A client whose requests work, but whose connection for signals cannot be opened again."""

import itertools
from collections.abc import Callable
from contextlib import closing
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast import Unavailable
from holdfast.lab.proxy import TcpProxy, listening
from holdfast.lab.servers import eventually
from tests.support.observer import Observer
from tests.support.sites import site_of
from tests.support.zookeeper_live import Waiter

pytestmark = pytest.mark.live

SUBSCRIBING = {
    "redis": ["holdfast.engines.redis.signals.Channels.subscribe"],
    "postgres": [
        "holdfast.engines.postgres.listener.PostgresListener._connect",
        "holdfast.engines.postgres.loop_listener.LoopListener.subscribe",
    ],
}

PAUSES = {
    "redis": "holdfast.engines.redis.signals.Channels.interrupted",
    "postgres": "holdfast.engines.postgres.listener.RECONNECT_PAUSE",
    "etcd": "holdfast.engines.etcd.watches.RECONNECT_PAUSE",
}


@pytest.mark.parametrize("engine", SUBSCRIBING)
def test_a_waiter_that_cannot_subscribe_again_keeps_its_turn(
    engine: str,
    request: pytest.FixtureRequest,
    connect: Callable[..., Any],
    observer: Callable[[str], Observer],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site = site_of(engine, request.getfixturevalue(f"{engine}_url"))
    look = observer(site.url)
    attempts: list[object] = []

    def refuse(*arguments: object) -> None:
        attempts.append(arguments)
        raise Unavailable("the server has no connection left")

    with closing(TcpProxy(site.port)) as proxy:
        client = connect(site.through(proxy.port).url)
        holder = connect(site.url).lock("x", ttl_s=3600).acquire()
        waiter = Waiter(look, client, ttl_s=3600)
        eventually(lambda: client.session.listening)
        for method in SUBSCRIBING[engine]:
            monkeypatch.setattr(method, refuse)
        proxy.cut(listening)
        eventually(lambda: len(attempts) > 5)
        holder.release()
        eventually(lambda: waiter.lease, 20)
        waiter.entered().release()


@pytest.mark.parametrize("engine", PAUSES)
def test_a_client_subscribes_again_as_soon_as_a_request_reaches_the_server(
    engine: str,
    request: pytest.FixtureRequest,
    connect: Callable[..., Any],
    observer: Callable[[str], Observer],
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    site = site_of(engine, request.getfixturevalue(f"{engine}_url"))
    # Each pause after the first failed attempt lasts for longer than the test.
    pause = Mock(side_effect=itertools.chain([0.0], itertools.repeat(3600.0)))
    monkeypatch.setattr(PAUSES[engine], pause if engine == "redis" else Mock(jittered_s=pause))
    subscribing = SUBSCRIBING.get(engine, ["holdfast.engines.etcd.watches.KeyWatches._watch"])

    with closing(TcpProxy(site.port)) as proxy:
        client = connect(site.through(proxy.port).url)
        holder = connect(site.url).lock("x", ttl_s=3600).acquire()
        waiter = Waiter(observer(site.url), client, ttl_s=3600)
        eventually(lambda: any(map(listening, list(proxy.connections))))
        eventually(lambda: client.session.listening)
        with monkeypatch.context() as outage:
            for method in subscribing:
                outage.setattr(method, Mock(side_effect=Unavailable("connection refused")))
            proxy.cut(listening)
            eventually(lambda: pause.call_count > 1)
        before = len(proxy.connections)
        proxy.cut()
        client.lock("other").acquire().release()
        eventually(lambda: any(map(listening, proxy.connections[before:])), 20)
        holder.release()
        waiter.entered().release()
