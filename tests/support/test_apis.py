"""A test on the blocking API fails if a method returns a coroutine."""

import asyncio
from typing import Any

import pytest

from tests.support.apis import Api, go


def test_go_awaits_only_on_the_asyncio_api() -> None:
    async def scenario(_: Any) -> None:
        assert await go(asyncio.sleep(0, "result")) == "result"

    Api("aio").run(scenario)
    with pytest.raises(AssertionError, match="the blocking API returned <coroutine"):
        Api("sync").run(scenario)
