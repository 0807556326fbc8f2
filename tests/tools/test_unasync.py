"""The blocking API is generated from the asyncio API."""

import re

import pytest

from tools import unasync


def test_the_blocking_files_are_what_the_asyncio_files_give() -> None:
    for file, text in unasync.blocking_files().items():
        assert file.read_text(encoding="utf-8") == text, f"{file} is out of date: run `make blocking`"


def test_the_blocking_files_do_not_speak_of_asyncio() -> None:
    """A phrase of the translation stops matching, without an error, when its sentence is reworded."""
    words = re.compile(r"\b(async|asyncio|await\w*|coroutines?|event[\s#]+loops?|trio)\b", re.IGNORECASE)
    texts = {target: (unasync.PACKAGE / target).read_text(encoding="utf-8") for target in unasync.FILES.values()}
    found = [(target, word) for target, text in texts.items() for word in words.findall(text)]
    assert not found, "add or correct the PHRASES in tools/unasync.py, then run `make blocking`"


def test_awaited_protocols_are_driven_and_methods_with_a_blocking_twin_are_called() -> None:
    asyncio_source = '''
class AsyncStore(AsyncStoreBase):
    async def entry(self, fill: Callable[[], Awaitable[bytes]]) -> bytes:
        """Wait in an ``async with`` block of this task — for ever."""
        if self.cancels:  # asyncio only
            await self.guard()
        async with self.lock:
            return (await self.all("é", await cells.read(await fill())))["é"]
'''
    blocking_source = '''
class Store(StoreBase):
    def entry(self, fill: Callable[[], bytes]) -> bytes:
        """Wait in a ``with`` block of this thread — for ever."""
        with self.lock:
            return self.all("é", drive(cells.read(fill())))["é"]
'''
    assert unasync.translate(asyncio_source) == blocking_source


@pytest.mark.parametrize("awaited", ["read(key)", "self.task", "asyncio.sleep(1)", "readers[0]()", "fill()"])
def test_an_await_without_a_blocking_version_is_refused(awaited: str) -> None:
    source = f"""
from ..core.cell import read
async def other(fill): ...
async def get(self, key):
    return await {awaited}
"""
    with pytest.raises(unasync.Untranslatable, match=re.escape(awaited)):
        unasync.translate(source)
