"""One interface for the blocking and the asyncio API, so that each test is written once, as a coroutine."""

import asyncio
import contextlib
import inspect
from collections.abc import AsyncIterator, Callable, Coroutine
from contextvars import ContextVar
from typing import Any

from holdfast import aio, sync, testing

_BLOCKING = ContextVar("blocking", default=False)


async def go(result: Any) -> Any:
    """Return the result of a method, awaited on the asyncio API. The blocking API must return nothing awaitable."""
    if not inspect.isawaitable(result):
        return result
    if _BLOCKING.get():
        if inspect.iscoroutine(result):
            result.close()
        raise AssertionError(f"the blocking API returned {result!r}")
    return await result


@contextlib.asynccontextmanager
async def held(manager: Any) -> AsyncIterator[Any]:
    """Enter a context manager by ``with`` or ``async with``, whichever it supports."""
    if hasattr(manager, "__aenter__"):
        async with manager as entered:
            yield entered
    else:
        with manager as entered:
            yield entered


class Api:
    """The blocking (``sync``) or the asyncio API (``aio``), on the memory engine and in virtual time."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.module = sync if name == "sync" else aio

    def connect(self, *args: Any, **options: Any) -> Any:
        return self.module.connect(*args, **options)

    def client(self, **options: Any) -> Any:
        return testing.client(**options) if self.name == "sync" else testing.aio_client(**options)

    def function(self, body: Callable[..., Any]) -> Any:
        """Return ``body`` as a function that locks of this API can decorate: for asyncio, an async one."""
        if self.name == "sync":
            return body

        async def call(*args: Any, **kwargs: Any) -> Any:
            return body(*args, **kwargs)

        call.__signature__ = inspect.signature(body)  # type: ignore[attr-defined]
        return call

    def run(self, scenario: Callable[[Any], Coroutine[Any, Any, None]], **options: Any) -> None:
        """Run ``scenario`` with a fresh client, which is closed after it."""

        async def main() -> None:
            hf = self.client(**options)
            try:
                await scenario(hf)
            finally:
                await go(hf.close() if self.name == "sync" else hf.aclose())

        self.run_main(main())

    def run_main(self, main: Coroutine[Any, Any, None]) -> None:
        """Run a coroutine that makes its own clients, and tell `go` which API they have."""
        before = _BLOCKING.set(self.name == "sync")
        try:
            asyncio.run(main)
        finally:
            _BLOCKING.reset(before)
