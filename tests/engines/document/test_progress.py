"""A backend's answers keep many callers waiting, but not if its writes fail."""

import asyncio
from typing import Any

import holdfast
import holdfast.aio
from holdfast import Unavailable
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.model import NEVER_S


class ReadOnlyQueues(MemoryStore):
    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        if key.startswith("queue."):
            raise Unavailable("the store is read-only")
        return super().write(key, text, version, timeout_s)


def test_a_link_reports_the_answers_of_its_backend() -> None:
    store = MemoryStore()
    with holdfast.connect(store) as client:
        client.lock("x").holders()
    assert store.continuity.progress_at > -NEVER_S


def test_many_callers_give_up_on_a_backend_that_answers_only_reads() -> None:
    async def rush() -> list[Any]:
        async with holdfast.aio.connect(ReadOnlyQueues(), patience_s=0.2) as client, asyncio.timeout(60):
            return await asyncio.gather(*(client.lock("x").acquire() for _ in range(20)), return_exceptions=True)

    assert {type(outcome) for outcome in asyncio.run(rush())} == {Unavailable}
