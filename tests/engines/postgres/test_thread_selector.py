"""PostgreSQL on an event loop without ``add_reader``, as asyncio's default loop on Windows is."""

import asyncio
import contextlib
import socket
import sys
import threading
from collections.abc import Coroutine
from typing import Any

import pytest

from holdfast import aio
from holdfast.engines.postgres.thread_selector import ThreadSelector
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PostgresServer

pytestmark = pytest.mark.live


class LoopWithoutReaders(asyncio.SelectorEventLoop):
    def refuse(self, *arguments: Any) -> Any:
        raise NotImplementedError

    add_reader = remove_reader = add_writer = remove_writer = refuse


def run(main: Coroutine[Any, Any, None]) -> None:
    with asyncio.Runner(loop_factory=None if sys.platform == "win32" else LoopWithoutReaders) as runner:
        runner.run(main)
    eventually(lambda: all(thread.name != "holdfast-postgres-selector" for thread in threading.enumerate()))


def test_tasks_take_turns(postgres_url: str) -> None:
    tokens: list[int] = []

    async def take(hf: aio.Client) -> None:
        async with hf.lock("x", ttl_s=600) as lease:
            await asyncio.sleep(0)
            tokens.append(lease.token)

    async def main() -> None:
        async with aio.connect(postgres_url) as first, aio.connect(postgres_url) as second:
            await asyncio.gather(*(take(hf) for hf in (first, second) * 10))

    run(main())
    assert tokens == sorted(set(tokens))
    assert len(tokens) == 20


def test_a_connection_that_the_server_ends_is_replaced(postgres_url: str, postgres_session: PostgresServer) -> None:
    async def main() -> None:
        async with aio.connect(postgres_url) as hf, hf.lock("x", ttl_s=600):
            others = "backend_type = 'client backend' AND pid <> pg_backend_pid()"
            assert postgres_session.sql(f"SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE {others}")
            async with hf.lock("y", timeout_s=100):
                pass

    run(main())


def test_a_writer_is_called_when_a_full_socket_has_room_again() -> None:
    async def main() -> None:
        near, far = socket.socketpair()
        with near, far:
            near.setblocking(False)
            sent = 0
            with contextlib.suppress(BlockingIOError):
                while True:
                    sent += near.send(bytes(1 << 16))
            has_room = asyncio.Event()
            selector = ThreadSelector(asyncio.get_running_loop())
            selector.add_reader(near.fileno(), lambda: None)
            selector.add_writer(near.fileno(), has_room.set)
            while sent:
                sent -= len(far.recv(sent))
            await has_room.wait()
            selector.remove_reader(near.fileno())

    run(main())


def test_the_thread_ends_with_a_loop_that_never_removed_its_reader() -> None:
    async def main() -> None:
        ThreadSelector(asyncio.get_running_loop()).add_reader(near.fileno(), lambda: None)

    near, far = socket.socketpair()
    with near, far:
        run(main())
