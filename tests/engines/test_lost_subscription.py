"""A client whose requests work, but whose connection for signals cannot be opened again."""

from collections.abc import Callable
from contextlib import closing
from typing import Any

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
