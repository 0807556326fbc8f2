"""A cancellation that `asyncio.wait_for` has dropped is repeated, unless a check has told the task of the loss."""

import asyncio
import contextlib
import sys

import pytest

from holdfast import LeaseLost, testing

pytestmark = pytest.mark.skipif(sys.version_info >= (3, 12), reason="only Python 3.11 drops a cancellation")


async def drop_cancellation(cause):
    """Call ``cause`` in another task, and return from a `wait_for` whose work is done when the cancellation arrives."""
    task = asyncio.current_task()
    reply = asyncio.get_running_loop().create_future()
    cancel = task.cancel

    async def call_cause():
        cause()

    def answer_and_cancel(*message):
        if not reply.done():
            reply.set_result(None)
        return cancel(*message)

    task.cancel = answer_and_cancel
    causing = asyncio.create_task(call_cause())
    await asyncio.wait_for(reply, 60)
    await causing  # it has ended, so this does not suspend


async def is_cancelled_again():
    try:
        for _ in range(20):
            await asyncio.sleep(0)
    except asyncio.CancelledError:
        return True
    return False


def is_held(lease):
    assert not lease.is_held


def is_leader(leadership):
    assert not leadership.is_leader


def ensure_held(lease):
    with pytest.raises(LeaseLost):
        lease.ensure_held()


def outcome(block):
    """Run ``block(hf, outcomes)``, and return its only outcome."""
    outcomes = []

    async def main():
        async with testing.aio_client() as hf:
            with contextlib.suppress(LeaseLost):
                await block(hf, outcomes)
        assert asyncio.current_task().cancelling() == 0

    asyncio.run(main())
    (found,) = outcomes
    return found


@pytest.mark.parametrize("sticky", [False, True])
@pytest.mark.parametrize(("check", "expected"), [(is_held, False), (ensure_held, False), (repr, True)])
def test_a_block_is_cancelled_again_unless_it_has_checked_its_lease(check, expected, sticky):
    async def block(hf, outcomes):
        async with hf.lock("export", sticky=sticky) as lease:
            assert lease.is_held
            await drop_cancellation(lambda: hf.lose("export"))
            check(lease)
            outcomes.append(await is_cancelled_again())

    assert outcome(block) is expected


@pytest.mark.parametrize("asked", [0, 1])
def test_a_check_of_either_lease_of_a_reentrant_lock_counts_for_both_blocks(asked):
    async def block(hf, outcomes):
        lock = hf.lock("export", reentrant=True)
        async with lock as outer, lock as inner:
            await drop_cancellation(outer.lose)
            is_held((outer, inner)[asked])
            outcomes.append(await is_cancelled_again())

    assert outcome(block) is False


@pytest.mark.parametrize(
    ("check", "expected"),
    [(ensure_held, False), (lambda leases: is_held(leases["b"]), False), (lambda leases: leases["a"].is_held, True)],
)
def test_a_set_of_locks_is_cancelled_again_unless_a_check_has_shown_its_lost_lease(check, expected):
    async def block(hf, outcomes):
        async with hf.locks(["a", "b"]) as leases:
            await drop_cancellation(leases["b"].lose)
            check(leases)
            outcomes.append(await is_cancelled_again())

    assert outcome(block) is expected


def test_a_check_by_another_task_does_not_count():
    async def block(hf, outcomes):
        def lose_and_check():
            lease.lose()
            lease.on_lost(lambda: None)  # so this task works under the lease too
            is_held(lease)

        async with hf.lock("export") as lease:
            await drop_cancellation(lose_and_check)
            outcomes.append(await is_cancelled_again())

    assert outcome(block) is True


def test_a_check_of_another_lost_lease_does_not_count():
    async def block(hf, outcomes):
        other = await hf.lock("import").acquire()
        other.lose()
        async with hf.lock("export") as lease:
            await drop_cancellation(lease.lose)
            is_held(other)
            outcomes.append(await is_cancelled_again())

    assert outcome(block) is True


def test_a_read_by_holdfast_itself_does_not_count():
    async def block(hf, outcomes):
        async with hf.lock("export") as lease:
            await drop_cancellation(lease.lose)
            (acquisition,) = hf.session.held_leases.acquisitions(hf.lock("export")._spec.key)
            assert not acquisition.is_held
            outcomes.append(await is_cancelled_again())

    assert outcome(block) is True


@pytest.mark.parametrize(
    ("check", "expected"),
    [(is_leader, False), (ensure_held, False), (lambda leadership: leadership.is_held, True)],
)
def test_a_job_whose_block_ends_is_cancelled_again_unless_a_check_has_told_it_to_stop(check, expected):
    async def block(hf, outcomes):
        may_end = asyncio.Event()

        async def job(leadership):
            await drop_cancellation(may_end.set)
            check(leadership)
            outcomes.append(await is_cancelled_again())

        async with hf.election("relay").running(job):
            await may_end.wait()

    assert outcome(block) is expected
