"""The stream of a member's events."""

from __future__ import annotations

from typing import Any

import pytest

from holdfast.core.partitions.share import ShareBase
from tests.support.apis import Api


def test_events_that_begin_just_as_a_partition_arrives_report_it_once(monkeypatch: pytest.MonkeyPatch) -> None:
    handle_admission = ShareBase._handle_admission

    async def then_begin(self: Any, *args: Any) -> None:
        await handle_admission(self, *args)
        self.start_stream()

    async def scenario(hf: Any) -> None:
        first = await hf.other().partitions("log", 2).join()
        await anext(events := first.events())  # it reads no more, so the next member has to wait
        share = await hf.partitions("log", 2).join()
        await hf.clock.advance(10)
        assert not share.owned
        monkeypatch.setattr(ShareBase, "_handle_admission", then_begin)
        await hf.clock.advance(30)
        assert [event.partition async for event in share.events(timeout_s=0)] == list(share.owned) != []
        await events.aclose()

    Api("aio").run(scenario)
