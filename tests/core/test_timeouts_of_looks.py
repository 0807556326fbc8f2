"""Calls that only look have a timeout of their own, for health checks with a second to answer. With both APIs."""

from collections.abc import Callable
from typing import Any

import pytest

from holdfast import Misuse, Unavailable
from tests.support.apis import Api, go

LOOKS: dict[str, Callable[..., Any]] = {
    "leader": lambda hf, **timeout: hf.election("x").leader(**timeout),
    "candidates": lambda hf, **timeout: hf.election("x").candidates(**timeout),
    "history": lambda hf, **timeout: hf.election("x").history(**timeout),
    "members": lambda hf, **timeout: hf.group("x").members(**timeout),
    "participants": lambda hf, **timeout: hf.partitions("x", count=4).members(**timeout),
    "owners": lambda hf, **timeout: hf.partitions("x", count=4).owners(**timeout),
    "assignment": lambda hf, **timeout: hf.partitions("x", count=4).assignment(**timeout),
    "cell": lambda hf, **timeout: hf.cell("x").read(**timeout),
    "ping": lambda hf, **timeout: hf.ping(**timeout),
}


@pytest.mark.parametrize("look", LOOKS)
def test_who_only_looks_gives_up_after_the_time_that_it_has(api: Api, look: str) -> None:
    async def scenario(hf: Any) -> None:
        await go(LOOKS[look](hf, timeout_s=1))
        with pytest.raises(Misuse, match="timeout_s"):
            await go(LOOKS[look](hf, timeout_s=-1))
        hf.engine.unavailable()
        for timeout, least, most in (({"timeout_s": 1}, 0.5, 2), ({}, 4, 8)):
            before = hf.clock.now()
            with pytest.raises(Unavailable):
                await go(LOOKS[look](hf, **timeout))
            assert least <= hf.clock.now() - before <= most
        hf.engine.available()

    api.run(scenario)
