"""`Partitions.running` consumes in the background, in threads, on asyncio and on trio."""

import asyncio
import logging
from collections import Counter

import pytest

from holdfast import Misuse, aio, testing
from holdfast._util.pauses import GrowingPause
from holdfast.core import supervision
from holdfast.core.partitions import background, consumer
from holdfast.lab.servers.redis import RedisServer
from tests.api.test_leader_job import Scene
from tests.support.apis import go, held

pytestmark = pytest.mark.live


@pytest.fixture(params=["threads", "asyncio", "trio"])
def host(request, monkeypatch):
    for module in (background, consumer):
        monkeypatch.setattr(module, "PAUSE", GrowingPause(0.02, 0.2))
    return request.param


@pytest.fixture
def scene(host, sqlite_url):
    return Scene(host, sqlite_url)


def running(scene, step, count=2):
    return held(scene.hf.partitions("log", count).running(scene.job(step)))


@pytest.mark.parametrize("error", [KeyError("bad record"), SystemExit(1)], ids=repr)
def test_an_error_is_logged_and_its_partition_retried_while_the_others_go_on(scene, error, caplog):
    calls = Counter()

    async def step(lease):
        calls[lease.partition] += 1
        if lease.partition == 0 and calls[0] <= 3:
            raise error
        await go(lease.save(b"done"))

    @scene.play
    async def _():
        async with running(scene, step):
            await scene.until(lambda: calls[0] > 3 and calls[1] > 3)
        assert scene.rival.cell("partition:log/0").read().value == b"done"

    assert [record.exc_info[1] for record in caplog.records if record.levelno == logging.ERROR] == [error]


def test_the_end_of_the_block_lets_the_step_finish_and_leaves(scene, monkeypatch, caplog):
    monkeypatch.setattr(supervision, "SLOW_STOP_S", 0.05)
    partitions = scene.rival.partitions("log", 2)
    stepped = []

    async def step(lease):
        stepped.append(lease.partition)
        await scene.until(lambda: "still waiting for a step" in caplog.text)
        await go(lease.save(b"finished"))

    @scene.play
    async def _():
        async with running(scene, step):
            await scene.until(lambda: stepped)
        [partition] = stepped
        assert scene.rival.cell(f"partition:log/{partition}").read().value == b"finished"
        assert not partitions.owners()
        assert not partitions.members()


def test_a_block_that_ends_at_once_leaves_no_member(scene):
    async def step(lease): ...

    @scene.play
    async def _():
        block = scene.hf.partitions("log", 2).running(scene.job(step))
        async with held(block):
            [member] = block._supervisors
        await scene.until(lambda: member._has_ended)
        assert not scene.rival.partitions("log", 2).members()


def test_a_block_can_be_entered_while_the_server_is_down(host, tmp_path, caplog):
    stepped = set()

    async def step(lease):
        stepped.add(lease.partition)

    with RedisServer(tmp_path) as server:
        scene = Scene(host, f"{server.url}?recovery_s=0", patience_s=0.5)
        server.kill()

        @scene.play
        async def _():
            async with running(scene, step):
                await scene.until(lambda: "cannot join the partition set log for now" in caplog.text)
                server.start()
                await scene.until(lambda: stepped == {0, 1})


def test_a_member_with_another_count_starts_when_the_others_have_left(scene, caplog):
    stepped = set()

    async def step(lease):
        stepped.add(lease.partition)

    @scene.play
    async def _():
        other = scene.rival.partitions("log", 1).join()
        async with running(scene, step):
            await scene.until(lambda: "must use the same count" in caplog.text)
            assert not stepped
            other.leave()
            await scene.until(lambda: stepped == {0, 1})


def test_a_step_that_does_not_suit_the_api_is_refused_at_once(scene):
    async def async_step(lease): ...

    def blocking_step(lease): ...

    @scene.play
    async def _():
        with pytest.raises(Misuse, match="step"):
            scene.hf.partitions("log", 2).running(async_step if scene.blocks else blocking_step)


def test_only_a_cancellation_of_its_own_task_ends_the_loop(sqlite_url, monkeypatch):
    monkeypatch.setattr(consumer, "PAUSE", GrowingPause(0.02, 0.2))

    async def main():
        tasks = asyncio.Queue()

        async def step(lease):
            tasks.put_nowait(asyncio.current_task())
            if not calls:
                calls.append("the first")
                raise asyncio.CancelledError  # as if it had awaited a cancelled task
            await asyncio.Event().wait()

        calls = []
        async with aio.connect(sqlite_url) as hf, hf.partitions("log", 1).running(step), asyncio.timeout(60):
            await tasks.get()
            task = await tasks.get()
            task.cancel()
            await asyncio.wait([task])
        assert tasks.empty()

    asyncio.run(main())


def test_the_pause_of_a_failing_partition_grows_to_30_s():
    times = []

    def step(lease):
        times.append(hf.clock.now())
        raise KeyError("bad record")

    with testing.client() as hf, hf.partitions("log", 1).running(step):
        hf.clock.advance(100)
    assert times[1] - times[0] < 1.2
    assert 15 <= times[-1] - times[-2] < 30.2
