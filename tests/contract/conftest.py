"""Run each contract test on every engine, with its blocking and asyncio connections, and on trio."""

import asyncio
import functools
import queue
import threading
from collections import defaultdict
from collections.abc import Callable, Coroutine, Iterator
from typing import Any

import pytest
import trio

import holdfast
from holdfast._runtime.trio_tasks import TrioRuntime
from holdfast.contract import Engine
from holdfast.engines import engine_for
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.engines.memory import MemoryEngine
from holdfast.testing.contract.seats import Loop, Seat
from tests.support.engines import DOCUMENT_STORES, ENGINES, EXCLUSIVE, ON_SESSIONS

ON_TRIO = ("sqlite", "redis")
"""Where the suite runs on trio as well: its runtime does the same over every engine's blocking link."""


class AsyncStore(MemoryStore):
    """A store whose client library knows asyncio."""

    async def read_async(self, *args: Any) -> Any:
        await asyncio.sleep(0)
        return self.read(*args)

    async def write_async(self, *args: Any) -> Any:
        await asyncio.sleep(0)
        return self.write(*args)

    async def delete_async(self, *args: Any) -> Any:
        await asyncio.sleep(0)
        return self.delete(*args)


STORES = {
    "async_store": AsyncStore,
    "store": MemoryStore,
    "silent_store": functools.partial(MemoryStore, waits=False),
    "timeless_store": functools.partial(MemoryStore, tells_time=False),
    "watched_store": functools.partial(MemoryStore, tells_time=False, watches=True),
}
"""Stores of documents with all optional features, and with one feature less."""


class Trio(Loop):
    """The same with a run of trio, whose runtime stands for a link."""

    def __init__(self) -> None:
        started: queue.SimpleQueue[tuple[trio.lowlevel.TrioToken, trio.Event]] = queue.SimpleQueue()

        async def main() -> None:
            end = trio.Event()
            started.put((trio.lowlevel.current_trio_token(), end))
            await end.wait()

        self.thread = threading.Thread(target=trio.run, args=(main,), daemon=True)
        self.thread.start()
        self.token, self._end = started.get()

    async def link(self, engine: Engine) -> Any:
        return TrioRuntime(engine.blocking_link())

    def run[T](self, task: Coroutine[Any, Any, T]) -> T:
        async def whole() -> T:
            return await task

        return trio.from_thread.run(whole, trio_token=self.token)

    def close(self) -> None:
        self.token.run_sync_soon(self._end.set)
        self.thread.join()


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    if "new_engine" in metafunc.fixturenames:
        own_ttl = metafunc.definition.get_closest_marker("own_ttl")
        queue = metafunc.definition.get_closest_marker("queue")
        engines = [*STORES, *ENGINES, *DOCUMENT_STORES]
        engines = [engine for engine in engines if not (own_ttl and engine in ON_SESSIONS)]
        engines = [engine for engine in engines if not (queue and engine in EXCLUSIVE)]
        kinds = {"blocking": engines, "asyncio": engines, "trio": [one for one in engines if one in ON_TRIO]}
        kinds["blocking"] = [*engines, "odd_mysql"]
        if "seats" in metafunc.fixturenames:
            pairs = [(engine, kind) for kind, suited in kinds.items() for engine in suited]
            if (runs_on := getattr(metafunc.module, "runs_on", None)) is not None:
                pairs = [pair for pair in pairs if runs_on(metafunc.function, *pair)]
            metafunc.parametrize(("new_engine", "seats"), pairs, indirect=True)
        else:
            metafunc.parametrize("new_engine", engines, indirect=True)


@pytest.fixture
def new_engine(request: pytest.FixtureRequest) -> Callable[..., Engine]:
    """Makes engines that share one state, as the processes of one application do."""
    if request.param == "memory":
        spaces: dict[str, Engine] = defaultdict(MemoryEngine)  # with tombstones, which memory:// does not need
        return lambda namespace="": spaces[namespace]
    if request.param in STORES:
        store = STORES[request.param]()
        return lambda namespace="": engine_for(store, namespace)
    url: str = request.getfixturevalue(f"{request.param}_url")
    if request.param == "quorum":  # its nodes are new: a client asks until they count, a link once
        with holdfast.connect(url) as client:
            client.cell("x").read()
    return lambda namespace="": engine_for(url, namespace)


@pytest.fixture
def seats(request: pytest.FixtureRequest, new_engine: Callable[..., Engine]) -> Iterator[Callable[..., Seat]]:
    """Makes clients of the engine under test."""
    loop = {"blocking": lambda: None, "asyncio": Loop, "trio": Trio}[request.param]()
    made: list[Seat] = []

    def seat(namespace: str = "") -> Seat:
        made.append(Seat(new_engine(namespace), loop))
        return made[-1]

    yield seat
    for one in made:
        one.close()
    if loop is not None:
        loop.close()


@pytest.fixture
def seat(seats: Callable[..., Seat]) -> Seat:
    return seats()
