"""A release does not wait behind the enters of other locks."""

import asyncio
import contextlib
import threading

import pytest

from holdfast import aio
from holdfast.engines.document.stores.memory import MemoryStore


class StuckStore(MemoryStore):
    """A backend whose writes for the locks named "stuck" keep their thread and their connection."""

    def __init__(self, connections):
        super().__init__()
        self._most_calls_at_once = connections
        self.connections = threading.Semaphore(connections) if connections else contextlib.nullcontext()
        self.may_answer = threading.Event()
        self.stuck = []

    def write(self, key, *arguments):
        with self.connections:
            if "stuck" in key:
                self.stuck.append(key)
                self.may_answer.wait()
            return super().write(key, *arguments)

    def delete(self, *arguments):
        with self.connections:
            return super().delete(*arguments)


@pytest.mark.parametrize(("connections", "stuck"), [(None, 8), (4, 3)])
def test_a_release_is_done_while_the_enters_of_other_locks_are_stuck(connections, stuck, monkeypatch):
    async def main():
        async with aio.connect(store, patience_s=120) as client:
            lease = await client.lock("held", ttl_s=600).acquire()
            enters = asyncio.gather(*(client.lock(f"stuck-{number}").acquire() for number in range(30)))
            try:
                async with asyncio.timeout(60):
                    while len(store.stuck) < stuck:  # noqa: ASYNC110 (no event tells of this)
                        await asyncio.sleep(0.01)
                    await lease.release()
                    assert await client.lock("held").holders() == []
            finally:
                store.may_answer.set()
                await enters

    monkeypatch.setattr("holdfast.core.renewal.pacer.SLOT_S", 600)
    store = StuckStore(connections)
    asyncio.run(main())
