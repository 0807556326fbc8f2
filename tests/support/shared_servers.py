"""Keeps servers for the tests of a worker process, and stops those that no test has used for a while.

Some servers use a percent or two of a core while they are idle. Each worker has its own, and a run takes half an hour.

PYTEST_DONT_REWRITE, since conftest.py imports this plugin before it registers it.
"""

import contextlib
import time
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

IDLE_S = 120.0
"""How long an unused server is kept. To start one costs about as much as to let it idle for this long."""

type Start = Callable[[Path], contextlib.AbstractContextManager[Any]]


class _Running(NamedTuple):
    server: Any
    stack: contextlib.ExitStack


class SharedServers:
    """Servers by their names. They are lent for a whole file of tests, so that none stops under a file's fixtures."""

    def __init__(self, new_folder: Callable[[str], Path]) -> None:
        self._new_folder = new_folder
        self._running: dict[str, _Running] = {}
        self._idle_since: dict[str, float] = {}

    def lend(self, name: str, start: Start) -> Generator[Any]:
        """Yield a server to a fixture. If it is not running, ``start`` gets a new folder for it."""
        if name not in self._running:
            stack = contextlib.ExitStack()
            server = stack.enter_context(start(self._new_folder(name)))
            self._running[name] = _Running(server, stack)
        self._idle_since.pop(name, None)
        yield self._running[name].server
        self._idle_since[name] = time.monotonic()

    def stop_idle(self, idle_s: float) -> None:
        """Stop the servers that have not been lent for ``idle_s`` seconds."""
        for name, since in list(self._idle_since.items()):
            if time.monotonic() - since >= idle_s:
                del self._idle_since[name]
                self._running.pop(name).stack.close()


@pytest.fixture(scope="session")
def shared_servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SharedServers]:
    servers = SharedServers(tmp_path_factory.mktemp)
    yield servers
    servers.stop_idle(0.0)


@pytest.fixture(scope="module", autouse=True)
def stop_idle_servers(shared_servers: SharedServers) -> None:
    shared_servers.stop_idle(IDLE_S)
