"""What the manuals say of the test clients, their clock and their outages."""

import asyncio
import threading

import pytest

import holdfast


def test_a_thread_gets_its_turn_at_the_time_of_the_release(hf):
    held = hf.lock("gpu").acquire()
    admitted_at = []

    def work():
        with hf.lock("gpu", timeout_s=60):
            admitted_at.append(hf.clock.now())

    started_at = hf.clock.now()
    worker = threading.Thread(target=work)
    worker.start()
    hf.clock.advance(40, waiters=1)
    held.release()
    worker.join()
    assert admitted_at == [started_at + 40]


def test_callbacks_have_run_when_advance_returns(hf):
    told = []
    hf.lock("report", ttl_s=15, renew=False).acquire().on_lost(lambda: told.append("lost"))
    hf.clock.advance(15)
    assert told == ["lost"]


def test_a_lease_is_lost_on_demand(hf):
    with pytest.raises(holdfast.LeaseLost), hf.lock("report") as lease:
        lease.lose()
    assert hf.other().lock("report").try_acquire()


def test_a_lost_reply_takes_nothing_twice(hf):
    hf.engine.unavailable(times=2, op="enter", done=True)
    hf.engine.unavailable(times=1, op="leave", done=True)
    with hf.lock("invoice:7", timeout_s=5):
        pass
    assert hf.other().lock("invoice:7").try_acquire()


def test_a_lease_outlives_a_short_outage(hf):
    with hf.lock("report", ttl_s=15) as lease:
        with hf.engine.unavailable():
            hf.clock.advance(6)
            assert lease.state == "UNSURE"
        hf.clock.advance(1)
        assert lease.state == "HELD"


def test_an_outage_is_not_taken_for_a_busy_lock(hf):
    hf.engine.unavailable()
    lock = hf.lock("report")
    for attempt in (lock.acquire, lock.try_acquire, lambda: lock.acquire(timeout_s=1)):
        with pytest.raises(holdfast.Unavailable) as raised:
            attempt()
        assert isinstance(raised.value, ConnectionError)
    hf.engine.available()
    assert lock.try_acquire() is not None


@pytest.mark.parametrize("op", ["ping", "enter", "leave", "renew", "look", "list", "open", "put", "read", "drop"])
def test_one_failed_request_of_any_kind_is_retried(hf, op):
    hf.engine.unavailable(times=1, op=op)
    with hf.lock("offset") as lease:
        hf.cell("offset").open(lease).put(b"1")
        hf.clock.advance(20)
    assert hf.cell("offset").read().value == b"1"
    hf.cell("offset").drop()


def test_a_task_gives_up_on_time(ahf):
    async def main():
        await ahf.other().lock("gpu").acquire()
        waiting = asyncio.create_task(ahf.lock("gpu", timeout_s=60).acquire())
        await ahf.clock.advance(59)
        assert not waiting.done()
        await ahf.clock.advance(1)
        with pytest.raises(holdfast.AcquireTimeout):
            await waiting

    asyncio.run(main())
