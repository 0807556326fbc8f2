"""A closed link keeps no socket, descriptor or connection, whatever was under way when it was closed."""

import asyncio
import contextlib
import gc
import os
import socket
import sqlite3
import sys
import threading
import warnings
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any
from unittest import mock

import pytest

from holdfast.engines.sqlite.async_links import THREADS
from holdfast.engines.sqlite.database import SqliteFile
from holdfast.engines.sqlite.engine import SqliteEngine
from holdfast.engines.sqlite.file import live_folder
from holdfast.engines.sqlite.signals import SignalSocket
from holdfast.errors import Unavailable
from holdfast.model import CHANGED, Claim, Signal, State, Turnstile

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the open files are read from /proc")

LOCK = Turnstile("lock", "x", 1)


@pytest.fixture
def engine(tmp_path: Path) -> SqliteEngine:
    return SqliteEngine(tmp_path / "holdfast.db")


@pytest.fixture
def left_open(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[], list[object]]]:
    """Returns the engine's open sockets and files. The garbage collector closes none of them meanwhile."""
    sockets: list[socket.socket] = []
    new_socket = SignalSocket._socket

    def record(port: SignalSocket) -> socket.socket:
        sockets.append(new_socket(port))
        return sockets[-1]

    def find() -> list[object]:
        paths = [os.path.realpath(descriptor) for descriptor in Path("/proc/self/fd").iterdir()]
        files = [path for path in paths if path.startswith(f"{tmp_path}/")]
        return [*files, *(made for made in sockets if made.fileno() >= 0)]

    monkeypatch.setattr(SignalSocket, "_socket", record)
    gc.disable()
    yield find
    gc.enable()
    for made in sockets:
        made.close()


def test_a_link_is_closed_even_if_its_loop_ends_before_a_thread_has_begun_to_close_it(
    engine: SqliteEngine, left_open: Callable[[], list[object]]
) -> None:
    link = engine.async_link()
    loop_has_ended = threading.Event()
    tasks: list[asyncio.Task[None]] = []

    async def main() -> None:
        await link.call(engine.enter(LOCK, Claim("c", 1, 60.0, link.inbox), False), 30.0)
        for _ in range(THREADS):
            link._threads.submit(loop_has_ended.wait, 60)
        tasks.append(asyncio.create_task(link.close()))
        await asyncio.sleep(0)

    asyncio.run(main())
    assert tasks[0].cancelled()
    loop_has_ended.set()
    link._threads.shutdown(wait=True)
    assert left_open() == []
    assert list(live_folder(engine.path).iterdir()) == []


def test_a_link_that_is_closed_while_it_begins_to_listen_keeps_no_socket(
    engine: SqliteEngine, left_open: Callable[[], list[object]], monkeypatch: pytest.MonkeyPatch
) -> None:
    link = engine.async_link()
    open_file = link._process.opened

    async def main() -> None:
        loop = asyncio.get_running_loop()

        def open_and_be_closed(timeout_s: float) -> Any:
            port = open_file(timeout_s)
            asyncio.run_coroutine_threadsafe(link.close(), loop).result(60)
            return port

        monkeypatch.setattr(link._process, "opened", open_and_be_closed)
        with pytest.raises(Unavailable, match="closed"):
            await link.listen(lambda signal: None, lambda: None)

    asyncio.run(main())
    assert left_open() == []
    assert list(live_folder(engine.path).iterdir()) == []


def test_a_link_that_is_closed_while_its_socket_is_replaced_keeps_neither_socket(
    engine: SqliteEngine, left_open: Callable[[], list[object]]
) -> None:
    link = engine.async_link()

    async def main() -> None:
        await link.listen(lambda signal: None, lambda: None)
        link._process.listener.rebind(link._process.opened(30.0))  # the loop takes over in its next iteration
        await link.close()

    asyncio.run(main())
    assert left_open() == []


def test_a_link_that_failed_to_open_keeps_nothing(
    engine: SqliteEngine, left_open: Callable[[], list[object]], monkeypatch: pytest.MonkeyPatch
) -> None:
    def find_one_and_fail(among: list[str] | None) -> Iterator[str]:
        yield "dead"
        raise PermissionError

    other = SignalSocket(live_folder(engine.path), "other", 0o600)
    monkeypatch.setattr(engine.system, "dead_processes", find_one_and_fail)
    monkeypatch.setattr(engine.system, "clients", lambda: ["other"])
    live_folder(engine.path).mkdir()
    with contextlib.closing(other), other.bind():
        link = engine.blocking_link()
        with pytest.raises(Unavailable, match="cannot be used"):
            link.call(engine.ping(), 30.0)
        link.close()
    assert left_open() == []


def test_a_closed_link_keeps_no_lock_file_of_another_process_open(
    engine: SqliteEngine, left_open: Callable[[], list[object]]
) -> None:
    links = [engine.blocking_link(), engine.blocking_link()]
    for link in links:
        link.call(engine.enter(LOCK, Claim(link.inbox, 1, 60.0, link.inbox), False), 30.0)
    for link in links:
        link.close()
    assert left_open() == []


def test_a_transaction_that_outlasts_the_close_closes_the_file(
    tmp_path: Path, left_open: Callable[[], list[object]]
) -> None:
    file = SqliteFile(tmp_path / "holdfast.db")

    def be_closed(db: sqlite3.Connection) -> None:
        closer = threading.Thread(target=file.close, args=(0.0,))
        closer.start()
        closer.join()

    file.run(be_closed, 30.0)
    assert left_open() == []


def test_two_threads_that_connect_to_one_process_at_once_keep_one_socket(
    tmp_path: Path, left_open: Callable[[], list[object]]
) -> None:
    sender = SignalSocket(tmp_path, "s", 0o600)
    receiver = SignalSocket(tmp_path, "r", 0o600)
    others = [lambda: sender.send("r", [Signal(CHANGED, "second")])]

    class Overtaken(dict[str, socket.socket]):
        """The other thread runs just before this one stores its socket."""

        def __setitem__(self, inbox: str, peer: socket.socket) -> None:
            if others:
                others.pop()()
            super().__setitem__(inbox, peer)

        def setdefault(self, inbox: str, peer: socket.socket) -> socket.socket:
            if others:
                others.pop()()
            return super().setdefault(inbox, peer)

    sender._peers = Overtaken()
    with receiver.bind():
        assert sender.send("r", [Signal(CHANGED, "first")])
    assert not others
    sender.close()
    receiver.close()
    assert left_open() == []


def test_a_link_whose_loop_has_ended_closes_its_sockets_and_file_when_collected(engine: SqliteEngine) -> None:
    async def hand_over() -> None:
        holder = engine.async_link()
        waiter = engine.async_link()
        signaled = asyncio.Event()
        await waiter.listen(lambda signal: signaled.set(), lambda: None)
        await holder.call(engine.enter(LOCK, Claim("held", 1, 60.0, holder.inbox), False), 30.0)
        await waiter.call(engine.enter(LOCK, Claim("next", 1, 60.0, waiter.inbox), False), 30.0)
        await holder.call(engine.leave(LOCK, "held", False), 30.0)
        await signaled.wait()
        for link in (holder, waiter):
            link._threads.shutdown(wait=True)  # a thread keeps its last call for a moment, and with it the link

    gc.collect()
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        asyncio.run(hand_over())
        gc.collect()
    assert [str(warning.message) for warning in caught if warning.category is ResourceWarning] == []


def test_the_claims_that_a_failed_close_leaves_are_known_to_be_dead(
    engine: SqliteEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    link = engine.blocking_link()
    link.call(engine.enter(LOCK, Claim("left", 1, 60.0, link.inbox), False), 30.0)
    monkeypatch.setattr(link._process, "_clean_up_after", mock.Mock(side_effect=KeyboardInterrupt))
    with pytest.raises(KeyboardInterrupt):
        link.close()
    link.close()
    with contextlib.closing(engine.blocking_link()) as other:
        status = other.call(engine.enter(LOCK, Claim("next", 1, 60.0, other.inbox), True), 30.0)
    assert status.state is State.ADMITTED
