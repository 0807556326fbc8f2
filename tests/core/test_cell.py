"""Watches of cells."""

import asyncio
from dataclasses import fields, replace
from pathlib import Path
from typing import Any, get_type_hints
from unittest import mock

import pytest

import holdfast
from holdfast import CellSnapshot, Change, Unavailable
from holdfast.core import cell as cells
from tests.support.apis import Api, go
from tests.support.engines import SAME_ENGINE_ELSEWHERE, SHARED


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


@pytest.mark.live
@pytest.mark.parametrize("engine", [one for one in SHARED if one not in SAME_ENGINE_ELSEWHERE])
def test_a_watch_reads_only_the_head_until_the_cell_is_replaced(
    request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch, engine: str
) -> None:
    read = cells.read
    contents = []

    async def noted_read(*args: Any, **options: Any) -> Any:
        found = await read(*args, **options)
        if found.value or found.entries:
            contents.append(found.value)
        return found

    monkeypatch.setattr(cells, "read", noted_read)
    with holdfast.connect(request.getfixturevalue(f"{engine}_url")) as hf, hf.lock("sale") as lease:
        cell = hf.cell("sale")
        changes = cell.watch(timeout_s=0)  # each step is one poll
        # The versions recur in pairs. A further opening erases the id of the last put.
        for value, is_opened_again in [(b"1", False), (b"2", False), (b"3", True), (b"4", True)]:
            cell.drop()
            cell.open(lease).put(value, [Change("order", value)])
            if is_opened_again:
                cell.open(lease)
            assert next(changes).entries == {"order": value}
        assert next(changes, None) is None
    assert contents == [b"1", b"2", b"3", b"4"]


def test_a_watch_misses_nothing_on_an_engine_that_does_not_tell_the_last_write(monkeypatch: pytest.MonkeyPatch) -> None:
    read = cells.read

    async def plain_read(*args: Any, **options: Any) -> Any:
        return replace(await read(*args, **options))  # a copy has only the fields

    monkeypatch.setattr(cells, "read", plain_read)
    with holdfast.connect("memory://") as hf, hf.lock("sale") as lease:
        cell = hf.cell("sale")
        changes = cell.watch(timeout_s=0)
        for value in (b"1", b"2"):
            cell.drop()
            cell.open(lease).put(value)
            assert next(changes).value == value


def test_an_idle_watch_reads_only_the_head_if_tokens_are_raised(tmp_path: Path) -> None:
    with holdfast.connect(f"sqlite:///{tmp_path}/locks.db?tokens_above=1000") as hf, hf.lock("sale") as lease:
        cell = hf.cell("sale")
        cell.open(lease).put(b"1")
        changes = cell.watch(timeout_s=0)
        assert next(changes).token == lease.token
        with mock.patch.object(cells, "read", wraps=cells.read) as read:
            assert next(changes, None) is None
    assert [call.kwargs for call in read.call_args_list] == [{"with_value": False}]


def test_serializers_find_only_the_fields_in_the_type_hints_of_a_snapshot() -> None:
    assert list(get_type_hints(CellSnapshot)) == [field.name for field in fields(CellSnapshot)]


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
