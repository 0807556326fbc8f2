"""Members join and leave at random, in threads and tasks: no partition has two owners. In real time."""

import asyncio
import random
import threading
import time
from collections.abc import Iterator

import pytest

from holdfast import aio, sync
from holdfast._clients.last_release import Closing
from holdfast.core import batches
from holdfast.core.partitions.share import ShareBase
from holdfast.engines.memory import MemoryEngine
from tests.support.ledger import Ledger, until


@pytest.fixture
def ledger() -> Iterator[Ledger]:
    made = Ledger()
    yield made
    assert made.wrong == []


def test_no_two_members_own_one_at_once_whoever_comes_and_goes_in_threads(ledger: Ledger) -> None:
    engine = MemoryEngine()
    trouble: list[BaseException] = []

    def member(number: int) -> None:
        chance = random.Random(number)

        def pauses(partition: int) -> None:
            time.sleep(chance.uniform(0, 0.01))

        try:
            with sync.Client(engine) as hf:
                for turn in range(8):
                    share = hf.partitions("p", 16, ttl_s=60.0).join(**ledger.callbacks(f"{number}.{turn}", pauses))
                    time.sleep(chance.uniform(0, 0.1))
                    if chance.random() < 0.2:
                        return  # without a leave
                    share.leave()
                    assert share.owned == {}
        except BaseException as error:
            trouble.append(error)

    threads = [threading.Thread(target=member, args=(number,)) for number in range(5)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join(50)
        assert not thread.is_alive()
    assert trouble == []
    assert len(ledger.events) > 50
    with sync.Client(engine) as hf, hf.partitions("p", 16).join() as last:
        give_up_at = time.monotonic() + 30
        while len(last.owned) < 16:
            assert time.monotonic() < give_up_at
            time.sleep(0.005)


def test_a_partition_that_arrives_while_the_client_closes_is_free_at_once(
    ledger: Ledger, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = MemoryEngine()
    entered, has_waited, has_arrived, has_closed = (threading.Event() for _ in range(4))
    enter_many, release_unused, own = batches.enter_many, Closing.release_unused, ShareBase._own

    async def enter_and_answer_late(*arguments):
        statuses = await enter_many(*arguments)
        entered.set()
        assert has_waited.wait(30)
        return statuses

    def own_and_tell(*arguments):
        own(*arguments)
        has_arrived.set()

    def let_the_partition_arrive(closing):
        release_unused(closing)
        has_waited.set()
        assert has_arrived.wait(30)

    with monkeypatch.context() as patch, sync.Client(engine) as hf:
        patch.setattr(batches, "enter_many", enter_and_answer_late)
        patch.setattr(ShareBase, "_own", own_and_tell)
        patch.setattr(Closing, "release_unused", let_the_partition_arrive)
        hf.partitions("p", 1, ttl_s=600.0).join(**ledger.callbacks("first", lambda _: has_closed.wait(30)))
        assert entered.wait(30)
    has_closed.set()
    with sync.Client(engine) as hf, hf.partitions("p", 1).join() as second:
        assert second.owned or second.wait_change(30)


def test_no_two_members_own_one_at_once_whoever_comes_and_goes_as_tasks(ledger: Ledger) -> None:
    engine = MemoryEngine()

    async def member(number: int) -> None:
        chance = random.Random(number)

        async def pauses(partition: int) -> None:
            await asyncio.sleep(chance.uniform(0, 0.01))

        async with aio.Client(engine) as hf:
            for turn in range(8):
                share = await hf.partitions("p", 16, ttl_s=60.0).join(**ledger.callbacks(f"{number}.{turn}", pauses))
                await asyncio.sleep(chance.uniform(0, 0.1))
                if chance.random() < 0.2:
                    return  # without a leave
                await share.leave()
                assert share.owned == {}

    async def main() -> None:
        await asyncio.gather(*(member(number) for number in range(8)))
        assert len(ledger.events) > 50
        async with aio.Client(engine) as hf:
            last = await hf.partitions("p", 16).join()
            await until(lambda: len(last.owned) == 16)

    asyncio.run(main())
