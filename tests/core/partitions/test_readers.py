"""A partition stays with the thread or task that has iterated over `Share.owned`, until its round is over."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from itertools import islice

import pytest

import holdfast
from holdfast import aio
from holdfast.core.partitions import readers
from holdfast.engines.memory import MemoryEngine
from holdfast.lab.servers import eventually
from tests.core.partitions.test_callbacks import take_away
from tests.support.ledger import until

LONG_S = 600.0


@pytest.fixture
def partitions():
    with holdfast.Client(MemoryEngine()) as client:
        yield client.partitions("p", 4)


def joined(partitions, **options):
    share = partitions.join(**{"revoke_timeout_s": LONG_S, **options})
    eventually(lambda: len(share.owned) == 4)
    return share


def decline(share, partition):
    """Decline a partition, and wait until the member has decided whether to hand it over."""
    lease = share.owned[partition]
    lease.decline()
    eventually(lambda: not lease.is_held)
    decided = threading.Event()
    member = share._share
    renew_with = member._membership.renew_with
    member._membership.renew_with = lambda claims: (renew_with(claims), decided.set())
    member._wake()
    assert decided.wait(60)
    return lease


def stop_at_once(share):
    share.run(lambda lease: share.stop())


@pytest.mark.parametrize("iterate", [list, sorted, dict, lambda owned: [*owned.items()], lambda owned: owned.copy()])
def test_a_finished_iteration_keeps_its_partitions(partitions, iterate):
    with joined(partitions) as share:
        iterate(share.owned)
        decline(share, 1).save(b"the last batch")


@pytest.mark.parametrize(
    "end_round",
    [lambda share: list(share.owned), lambda share: share.wait_change(0), stop_at_once, holdfast.Share.leave],
    ids=["iterate", "wait_change", "run", "leave"],
)
def test_a_partition_moves_when_its_readers_round_is_over(partitions, end_round):
    with joined(partitions) as share:
        list(share.owned)
        lease = decline(share, 1)
        assert lease.state == "HELD"
        end_round(share)
        eventually(lambda: lease.state == "RELEASED")


def test_a_partition_moves_when_its_last_reader_has_ended(partitions):
    with joined(partitions) as share:
        with ThreadPoolExecutor(1) as reader:
            reader.submit(list, share.owned).result()
            lease = decline(share, 1)
            share.wait_change(0)  # ends only the caller's own round
            lease.save(b"the last batch")
        eventually(lambda: lease.state == "RELEASED")


def test_looking_without_iterating_keeps_nothing(partitions):
    with joined(partitions) as share:
        owned = share.owned
        assert (len(owned), 1 in owned, owned.get(1), bool(repr(owned))) == (4, True, owned[1], True)
        assert owned == share.owned != {}
        assert decline(share, 1).state == "RELEASED"


def test_a_partition_that_the_loop_has_not_reached_moves_and_is_skipped(partitions):
    with joined(partitions) as share:
        seen = []
        for partition in share.owned:
            if not seen:
                assert decline(share, 2).state == "RELEASED"
            seen.append(partition)
        assert seen == [0, 1, 3]


def test_an_iteration_skips_a_revoked_partition_that_another_reader_keeps(partitions):
    with joined(partitions) as share, ThreadPoolExecutor(1) as reader:
        reader.submit(list, share.owned).result()
        lease = decline(share, 1)
        assert list(share.owned) == [0, 2, 3]
        assert share.owned[1] is lease
        reader.submit(share.wait_change, 0).result()


def test_an_iteration_inside_a_batch_does_not_end_that_batch(partitions):
    with joined(partitions) as share:
        for partition, lease in share.owned.items():
            if partition == 0:
                decline(share, 0)
                assert sorted(share.owned) == [1, 2, 3]
                decline(share, 1)  # by now the member has had the chance to hand over partition 0
                lease.save(b"the last batch")


def test_a_reader_keeps_a_partition_after_on_revoked_has_returned(partitions):
    revoked = []
    with joined(partitions, on_revoked=revoked.append) as share:
        list(share.owned)
        lease = decline(share, 1)
        eventually(lambda: revoked)
        decline(share, 2)
        lease.save(b"the last batch")


def test_asking_for_an_event_ends_a_round(partitions):
    with joined(partitions) as share:
        assert len(list(islice(share.events(), 4))) == len(list(share.owned))
        lease = decline(share, 1)
        eventually(lambda: list(share.events(timeout_s=0)) == [] and lease.state == "RELEASED")


def test_an_iteration_in_a_step_keeps_nothing(partitions):
    def step(lease):
        list(share.owned)
        states.append(decline(share, (lease.partition + 1) % 4).state)
        share.stop()

    states = []
    with joined(partitions) as share:
        share.run(step)
    assert states == ["RELEASED"]


@pytest.mark.parametrize("revoke_timeout_s", [None, 0.05])
def test_a_reader_that_never_comes_back_loses_the_partition_with_a_warning(
    partitions, monkeypatch, caplog, revoke_timeout_s
):
    monkeypatch.setattr(readers, "KEEP_S", LONG_S if revoke_timeout_s else 0.05)
    with joined(partitions, revoke_timeout_s=revoke_timeout_s) as share:
        list(share.owned)
        lease = decline(share, 1)
        eventually(lambda: lease.state == "RELEASED")
    assert "a loop over share.owned after 0.05 s, and handed over partition:p/1" in caplog.text


def test_a_reader_does_not_delay_a_new_lease_after_a_loss(partitions):
    with joined(partitions) as share:
        lost = dict(share.owned)[1]
        take_away(share._share.session.engine, lost)
        eventually(lambda: share.owned.get(1) not in (None, lost))


def test_each_task_is_a_reader_of_its_own():
    async def main():
        may_end = asyncio.Event()
        leases = []

        async def work():
            leases.extend(share.owned.values())
            await may_end.wait()
            await leases[0].save(b"the last batch")

        async with aio.Client(MemoryEngine()) as client:
            share = await client.partitions("p", 1).join(revoke_timeout_s=LONG_S)
            await until(lambda: share.owned)
            worker = asyncio.create_task(work())
            await until(lambda: leases)
            leaving = asyncio.create_task(share.leave())
            await until(lambda: not leases[0].is_held)
            may_end.set()
            await asyncio.gather(worker, leaving)
            assert leases[0].state == "RELEASED"

    asyncio.run(main())


@pytest.mark.parametrize("then", ["ends", "leaves"])
def test_a_cancelled_reader_keeps_its_partitions_until_its_thread_has_ended(then):
    has_begun = threading.Event()
    may_end = threading.Event()

    async def work(share):
        try:
            for _ in share.owned:
                await asyncio.to_thread(lambda: (has_begun.set(), may_end.wait(60)))
        finally:
            if then == "leaves":
                await share.leave()

    async def main():
        async with aio.Client(MemoryEngine()) as client:
            share = await client.partitions("p", 1).join(revoke_timeout_s=LONG_S)
            await until(lambda: len(share.owned) == 1)
            lease = share.owned[0]
            task = asyncio.create_task(work(share))
            try:
                await until(has_begun.is_set)
                task.cancel()
                await lease.decline()
                await until(lambda: not lease.is_held)
                await asyncio.sleep(3 * readers.POLL_S)  # time for a wrong release
                assert lease.state == "HELD"
            finally:
                may_end.set()
            await until(lambda: lease.state == "RELEASED")
            await asyncio.wait([task])

    asyncio.run(main())
