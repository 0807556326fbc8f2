"""What a handshake that has outlived its caller means to the next caller on an event loop."""

import asyncio
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast._transport import async_opener
from holdfast.errors import Misuse, Unavailable


def handshakes() -> tuple[Any, asyncio.Future[Any], asyncio.Future[Any]]:
    """Return a function that connects, and the futures that decide its first two calls."""
    first, second = outcomes = [asyncio.Future[Any]() for _ in range(2)]

    async def connect(*_: object) -> Any:
        return await outcomes.pop(0)

    return connect, first, second


def test_a_slow_refusal_reaches_the_next_caller() -> None:
    async def main() -> None:
        connect, first, _ = handshakes()
        opener = async_opener.AsyncOpener(connect, Unavailable)
        server = Mock()
        with pytest.raises(Unavailable):
            await opener.open(server, 0.01)
        first.set_exception(Misuse("wrong password"))
        with pytest.raises(Misuse, match="wrong password"):
            await opener.open(server, 5)

    asyncio.run(main())


@pytest.mark.parametrize("earlier", ["fresh", "old", "failed"])
def test_an_earlier_opening_is_used_only_if_it_is_fresh(monkeypatch: pytest.MonkeyPatch, earlier: str) -> None:
    late = Mock(closed=False)
    new = Mock(closed=False)
    monkeypatch.setattr(async_opener, "KEEP_S", 0 if earlier == "old" else 3600)

    async def main() -> object:
        connect, first, second = handshakes()
        opener = async_opener.AsyncOpener(connect, Unavailable)
        with pytest.raises(Unavailable):
            await opener.open("server", 0.01)
        if earlier == "failed":
            first.set_exception(Unavailable("cut"))
        else:
            first.set_result(late)
            await asyncio.sleep(0)
        asyncio.get_running_loop().call_later(0.05, second.set_result, new)
        return await opener.open("server", 30)

    assert asyncio.run(main()) is (late if earlier == "fresh" else new)
    assert late.close.called == (earlier == "old")
