"""At ten times the size, work that needs no server executes about as many bytecodes for each call."""

import asyncio
from itertools import islice

import pytest

import holdfast
from holdfast import aio
from holdfast._commands.jobs.command import JobCommand
from holdfast._commands.jobs.dry_run import planned_commands
from holdfast._commands.jobs.job_input import JobInput
from holdfast._commands.jobs.records import JobRecords
from holdfast._commands.jobs.report import JobSettings
from holdfast.lab.servers import eventually
from tests.support.bytecodes import counting
from tests.support.job_members import lines
from tests.support.kernels import needs_c

FLAT = 1.2
LONG_S = 100_000


def least_bytecodes(call):
    """Return the least of a few counts, since a call may have to refill a cache."""
    totals = []
    for _ in range(5):
        with counting() as counts:
            call()
        totals.append(counts.total())
    assert min(totals) > 0
    return min(totals)


@pytest.mark.slow
def test_a_task_on_one_lock_costs_the_same_in_a_longer_queue():
    async def cost(tasks):
        async def work():
            async with client.lock("stock", ttl_s=LONG_S):
                await asyncio.sleep(0)

        async with aio.connect("memory://", patience_s=LONG_S) as client:
            await work()
            with counting() as counts:
                await asyncio.gather(*[work() for _ in range(tasks)])
        return counts.total() / tasks

    assert asyncio.run(cost(200)) < FLAT * asyncio.run(cost(20))


@pytest.mark.parametrize("is_full", [False, True])
def test_a_take_costs_the_same_after_more_calls(is_full):
    def cost(calls):
        with holdfast.connect("memory://") as client:
            limit = client.rate_limit("api", calls if is_full else 2 * calls, LONG_S)
            assert all(limit.take() for _ in range(calls))
            return least_bytecodes(limit.take)

    assert cost(1000) < FLAT * cost(100)


@pytest.mark.parametrize("on_revoked", [None, lambda partition: None], ids=["polled", "with callback"])
def test_looking_up_an_owned_partition_costs_the_same_among_more(on_revoked):
    def cost(count):
        with (
            holdfast.connect("memory://") as client,
            client.partitions("p", count).join(on_revoked=on_revoked) as share,
        ):
            eventually(lambda: len(share.owned) == count)
            return least_bytecodes(lambda: share.owned[7])

    assert cost(200) < FLAT * cost(20)


@needs_c
@pytest.mark.parametrize("replicas", [2, 3])
@pytest.mark.parametrize("algorithm", [holdfast.Maglev, holdfast.Anchor, holdfast.Rendezvous])
def test_replicas_cost_the_same_among_more_nodes(algorithm, replicas):
    # With `get_nodes`, the kernel would answer, and there would be no bytecodes to compare.
    def cost(nodes):
        placement = algorithm([f"node{number}" for number in range(nodes)])
        list(islice(placement.iterate_nodes("first use"), replicas))
        with counting() as counts:
            for key in range(100):
                list(islice(placement.iterate_nodes(key), replicas))
        return counts.total()

    assert cost(1000) < FLAT * cost(100)


@pytest.mark.parametrize("items", [200, 2000, 20_000])
def test_each_needs_at_most_twice_the_commands_of_full_batches(items):
    with holdfast.connect("memory://") as client:
        command = JobCommand(("echo", "{}"), 50, False, None)
        planned = planned_commands(JobRecords(client, "job"), command, JobSettings(2, None), JobInput(lines(items)))
        assert len(list(planned)) <= 2 * items / 50
