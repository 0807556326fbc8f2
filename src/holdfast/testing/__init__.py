"""Clients for your own tests: they need no server and no real time, and a test can make them fail.

With pytest, a test function takes them as the fixtures `hf` (blocking) and `ahf` (asyncio). Elsewhere call `client` and
`aio_client`. The guide is docs/testing.md.
"""

# pytest loads this module in every run, so modules that load slowly are imported inside functions.

from __future__ import annotations  # noqa: TID253

from datetime import timedelta
from importlib import import_module

from .._lazy_imports import import_gate

TYPE_CHECKING = False  # type checkers treat this as True; it avoids the slow import of typing
if TYPE_CHECKING:
    from collections.abc import Iterator, Sequence

    from ..hooks import Hook
    from .engine import Fault, ScriptedEngine
    from .tasks import AsyncClock, AsyncFakeClient
    from .threads import Clock, FakeClient
else:

    def __getattr__(name):
        if name not in _MODULE_OF:
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        with import_gate.importing():
            return getattr(import_module(f".{_MODULE_OF[name]}", __name__), name)


__all__ = ["AsyncClock", "AsyncFakeClient", "Clock", "FakeClient", "Fault", "ScriptedEngine", "aio_client", "client"]

_MODULE_OF = {
    "AsyncClock": "tasks",
    "AsyncFakeClient": "tasks",
    "Clock": "threads",
    "FakeClient": "threads",
    "Fault": "engine",
    "ScriptedEngine": "engine",
}


def client(*, patience_s: float | timedelta | None = None, hooks: Sequence[Hook] = ()) -> FakeClient:
    """Return a blocking client for tests. It keeps its locks in memory, and uses a simulated clock.

    Call ``clock.advance`` on the client to move that clock. The keyword arguments ``patience_s`` and ``hooks`` mean the
    same as in `holdfast.connect`.

    freezegun and time-machine do not affect holdfast's leases and timeouts.

    You can also use ``unittest.mock``, including ``create_autospec``, on every public class of holdfast:

    - A ``with`` block does not call ``acquire`` and ``release``. Patch ``__enter__`` and ``__exit__`` on the class, or
      ``__aenter__`` and ``__aexit__``. Give the exit ``return_value=False``, or it swallows the block's exceptions.
    - A decorated function calls none of these methods. To test it with a busy lock, hold the lock.
    - Patch a property, such as ``token``, on its class with ``PropertyMock``.
    - Do not mock the driver. A client on a mock raises `Misuse` at its first use, and a client on fakeredis raises
      `Unsupported`. Use this client instead, or connect to ``memory://``. Give a key-value store ``sqlite://`` nodes.
      ``fence.redis()`` does work with ``fakeredis[lua]``.
    """
    with import_gate.importing():
        from .._util.clock import in_seconds
        from .threads import new_client

    return new_client(in_seconds(patience_s), hooks)


def aio_client(*, patience_s: float | timedelta | None = None, hooks: Sequence[Hook] = ()) -> AsyncFakeClient:
    """Return an asyncio client for tests. It keeps its locks in memory, and uses a simulated clock.

    Await ``clock.advance`` on the client to move that clock. The keyword arguments ``patience_s`` and ``hooks`` mean
    the same as in `holdfast.connect`. This function does not need a running event loop.

    If you use freezegun, call ``freeze_time(…, real_asyncio=True)``, because timeouts never expire in a frozen event
    loop. This client does not support trio.
    """
    with import_gate.importing():
        from .._util.clock import in_seconds
        from .tasks import new_client

    return new_client(in_seconds(patience_s), hooks)


try:
    import pytest
except ModuleNotFoundError:
    pass  # without pytest, the functions above still work
else:

    def pytest_configure(config: pytest.Config) -> None:
        """Register the marks of the tests in `holdfast.testing.contract`."""
        config.addinivalue_line("markers", "queue: (holdfast) the test needs an engine with fair or shared locks")
        config.addinivalue_line(
            "markers", "own_ttl: (holdfast) the test needs an engine on which each lease has its own TTL"
        )

    @pytest.fixture
    def hf() -> Iterator[FakeClient]:
        """Provide a blocking holdfast client as a pytest fixture. It keeps its locks in memory
        and uses a simulated clock.
        """
        with client() as made:
            yield made

    @pytest.fixture
    def ahf() -> AsyncFakeClient:
        """Provide an asyncio holdfast client as a pytest fixture. It keeps its locks in memory,
        and uses a simulated clock.
        """
        return aio_client()
