"""The classes and generators in which programs hold a lock, so that holdfast sees no plain ``with`` statement."""

from collections.abc import AsyncGenerator, Callable, Generator
from typing import Any


class Wrapper:
    """A program's own context manager, which passes its entry and its exit on to a lock of either API."""

    def __init__(self, lock: Any) -> None:
        self._lock = lock

    def __enter__(self) -> Any:
        return self._lock.__enter__()

    def __exit__(self, *error: object) -> Any:
        return self._lock.__exit__(*error)

    async def __aenter__(self) -> Any:
        return await self._lock.__aenter__()

    async def __aexit__(self, *error: object) -> Any:
        return await self._lock.__aexit__(*error)


def stream(manager: Any) -> Generator[Any, Callable[[], Any]]:
    """Yield the lease from within a block. Whoever resumes the generator sends the rest of that block."""
    with manager as lease:
        rest = yield lease
        rest()


async def async_stream(manager: Any) -> AsyncGenerator[Any, Callable[[], Any]]:
    """Do as `stream` does, with a lock of the asyncio API."""
    async with manager as lease:
        rest = yield lease
        await rest()
