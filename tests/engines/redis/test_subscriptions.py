"""A link's subscription goes on after a signal handler has used the link, or the application has cancelled its task."""

import asyncio
import signal
import threading
from contextlib import closing
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast._transport.redis.protocol import pack
from holdfast.engines import engine_for
from holdfast.engines.redis.engine import RedisEngine
from holdfast.lab.servers import eventually
from holdfast.model import Turnstile
from tests.support.redis_live import LiveRedis

pytestmark = pytest.mark.live

FIRST, SECOND = (Turnstile("group", name, 1, announces=True) for name in "ab")


@pytest.mark.skipif(not hasattr(signal, "pthread_kill"), reason="this needs POSIX signals")
def test_a_signal_handler_may_watch_while_it_interrupts_a_watch(server: LiveRedis) -> None:
    link: Any = RedisEngine(server.url).blocking_link()
    watched: list[Turnstile] = []

    class Interrupted(dict[bytes, str]):
        def __setitem__(self, channel: bytes, address: str) -> None:
            super().__setitem__(channel, address)
            if address == FIRST.address:
                signal.pthread_kill(threading.main_thread().ident or 0, signal.SIGUSR1)

    def handler(*_: object) -> None:
        link.watch(SECOND, 20.0)
        watched.append(SECOND)

    before = signal.signal(signal.SIGUSR1, handler)
    try:
        with closing(link):
            link._channels._addresses = Interrupted(link._channels._addresses)
            link.listen(lambda one: None, lambda: None)
            link.watch(FIRST, 20.0)
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert watched == [SECOND]


def test_a_lost_subscription_is_replaced_after_all_tasks_were_cancelled(server: LiveRedis) -> None:
    async def main() -> None:
        link: Any = RedisEngine(server.url).async_link()
        resynced = asyncio.Event()
        try:
            await link.listen(lambda one: None, resynced.set)
            for task in (tasks := asyncio.all_tasks() - {asyncio.current_task()}):
                task.cancel()
            await asyncio.wait(tasks)
            link._subscriber.reconnect()
            await link.listen(lambda one: None, resynced.set)  # as each waiter does
            await asyncio.wait_for(resynced.wait(), 20.0)
            await link.watch(FIRST, 20.0)
        finally:
            connection = link._subscriber.connection
            await link.close()
        assert connection.closed

    asyncio.run(main())


def test_a_new_connection_through_sentinel_ends_the_pause_of_the_subscriber(sentinel_url: str) -> None:
    link: Any = engine_for(sentinel_url).blocking_link()
    resynced = threading.Event()
    with closing(link):
        link.listen(lambda one: None, resynced.set)
        link._channels.interrupted = pause = Mock(return_value=3600.0)
        link._subscriber.reconnect()
        eventually(lambda: pause.called)
        link.exchange([pack("PING")], 20.0)
        assert resynced.wait(20.0)
