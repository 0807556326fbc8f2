"""Programs with barriers, latches, worker ids and partitions."""

import asyncio

import pytest

import holdfast


@pytest.mark.since("preview3")
@pytest.mark.fails_on("0.1.0")
def test_a_worker_id_in_a_test_on_asyncio_needs_no_real_time(ahf):
    async def scenario():
        taking = asyncio.create_task(ahf.worker_id("snowflake"))
        for _ in range(500):
            await asyncio.sleep(0)
        assert taking.result().number == 0

    asyncio.run(scenario())


@pytest.mark.since("preview3")
@pytest.mark.corrected("two holders of a number made the same id of the number and the time")
@pytest.mark.fails_on("0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0")
def test_a_worker_id_changes_hands_within_a_millisecond(hf):
    def first_id():
        with hf.worker_id("snowflake") as worker:
            return worker.number, int(hf.clock.now() * 1000)

    assert first_id() == first_id()


@pytest.mark.since("preview3")
def test_a_barrier_is_dropped_at_once_after_its_parties_have_returned(ahf):
    async def scenario():
        await asyncio.gather(*(ahf.other().barrier("start", 3).wait() for _ in range(3)))
        passed_at = ahf.clock.now()
        assert await ahf.barrier("start", 3).drop()
        assert ahf.clock.now() == passed_at

    asyncio.run(scenario())


@pytest.mark.since("preview3")
def test_a_latch_is_dropped_after_its_wait_and_used_again(hf):
    latch = hf.latch("import", 2)
    for _ in range(2):
        assert [latch.count_down("customers"), latch.count_down("orders")] == [1, 0]
        latch.wait(timeout_s=0)
        assert latch.drop()


@pytest.mark.since("preview3")
@pytest.mark.corrected("a waiter hung although its latch had opened, because another waiter had dropped it")
@pytest.mark.fails_on("0.1.0", "0.2.0", "0.3.0", "0.4.0", "0.5.0", "0.6.0")
def test_the_first_waiter_that_drops_a_latch_strands_the_others(ahf):
    async def scenario():
        latch = ahf.latch("import", 1)
        slow_wait = asyncio.create_task(ahf.other().latch("import", 1).wait(timeout_s=20))
        await ahf.clock.advance(0)
        with ahf.engine.unavailable(op="read"):  # so that the other waiter has to look again
            await latch.count_down("orders")
            await ahf.clock.advance(0)
        await latch.wait()
        await latch.drop()
        await ahf.clock.advance(30)
        return slow_wait.exception()

    assert isinstance(asyncio.run(scenario()), holdfast.AcquireTimeout)


def test_a_loop_over_the_owned_partitions_continues_at_their_checkpoints(client, other):
    for member, expected in ((client, None), (other, b"3")):
        with member.partitions("log", count=2).join() as share:
            while len(share.owned) < 2:
                share.wait_change(timeout_s=0.1)
            for lease in share.owned.values():
                assert lease.load() == expected
                lease.save(b"3")
