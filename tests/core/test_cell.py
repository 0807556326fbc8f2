"""Watches of cells."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from holdfast import Unavailable
from tests.support.apis import Api, go


async def following(changes: Any) -> Any:
    return await anext(changes, None) if hasattr(changes, "__anext__") else next(changes, None)


@pytest.mark.live
def test_a_watch_gives_the_cell_and_then_each_change(api: Api, url: str) -> None:
    async def main() -> None:
        hf = api.connect(url)
        try:
            cell, lease = hf.cell("settings"), await go(hf.lock("settings", ttl_s=600).acquire())
            changes = cell.watch()
            assert (await following(changes)).value is None
            await go((await go(cell.open(lease))).put(b"1"))
            assert (await following(changes)).value == b"1"
            await go(cell.drop())
            await go((opened := await go(cell.open(lease))).put(b"2"))  # with the same version and token
            assert (await following(changes)).value == b"2"
            await go(opened.set("key", b"3"))
            assert (await following(changes)).entries == {"key": b"3"}
            await go(cell.drop())
            assert (await following(changes)).value is None
            await go(lease.release())
            await go(changes.close() if api.name == "sync" else changes.aclose())
        finally:
            await go(hf.close() if api.name == "sync" else hf.aclose())

    api.run_main(main())


def test_a_new_writer_is_no_change(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        changes = hf.cell("c").watch(timeout_s=0)
        await following(changes)
        await go(hf.cell("c").open(await go(hf.lock("c").acquire())))
        assert await following(changes) is None

    api.run(scenario)


def test_a_watch_outlasts_an_outage_but_does_not_time_out_silently_in_one() -> None:
    async def scenario(hf: Any) -> None:
        opened, changes = await hf.cell("c").open(await hf.lock("c").acquire()), hf.cell("c").watch(timeout_s=100)
        await anext(changes)
        waiting = asyncio.ensure_future(anext(changes))
        with hf.engine.unavailable(op="read"):
            await opened.put(b"new")
            await hf.clock.advance(30)
        await hf.clock.advance(5)
        assert waiting.result().value == b"new"
        waiting = asyncio.ensure_future(anext(changes))
        with hf.engine.unavailable(op="read"):
            await hf.clock.advance(200)
        with pytest.raises(Unavailable):
            waiting.result()

    Api("aio").run(scenario)
