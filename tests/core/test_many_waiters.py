"""Hundreds of waiters cost no holder its renewal."""

import asyncio
import contextlib
import itertools
import threading
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import pytest
import trio

import holdfast
from holdfast import Misuse, Unavailable, aio
from holdfast._runtime import trio_tasks
from holdfast._runtime.threads import ThreadMailbox
from holdfast.contract import Request
from holdfast.core import engine_client
from holdfast.core.claim_parts import Terms
from holdfast.core.claim_state import ClaimState
from holdfast.core.renewal import pacer, queue
from holdfast.core.renewal.due import DueRenewals
from holdfast.engines import engine_for
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.engines.memory import MemoryEngine
from holdfast.engines.sqlite import async_links as sqlite_links
from holdfast.engines.sqlite.process import in_transaction
from holdfast.lab.servers import eventually
from holdfast.model import NEVER_S, Claim, Turnstile
from tests.support.herd import as_many_clients
from tests.support.slow_server import COST_S, PATIENCE_S, SlowServer, run

MANY = 500
TTL_S = 3.0
"""The requests of all callers together take longer than this."""


async def start_waiters(client: aio.Client, size: int) -> list[asyncio.Task[aio.Lease]]:
    """Start tasks that wait for the lock "x" all at once, and return when all are in its queue.

    Each has a claim of its own, as if they waited for as many names.
    """
    with as_many_clients():
        waits = [asyncio.create_task(client.lock("x", ttl_s=600).acquire()) for _ in range(size)]
        while sum(one.token > 0 and not one.admitted for one in client.session.claim_states.values()) < size:
            assert not any(wait.done() for wait in waits)
            await asyncio.sleep(0.5)
    return waits


# -- the requests of waiters


@pytest.mark.parametrize("holder", ["same client", "other client"])
def test_many_waiters_that_come_check_and_leave_at_once_do_not_flood_the_engine(holder: str) -> None:
    async def scenario(server: SlowServer, client: aio.Client) -> None:
        async with server.connect() as other:
            lease = await (client if holder == "same client" else other).lock("x", ttl_s=TTL_S).acquire()
            waits = await start_waiters(client, MANY)
            assert lease.state == "HELD"
            session = client.session
            await asyncio.gather(*(session.renew_one(one) for one in session.claim_states.values() if not one.admitted))
            assert lease.state == "HELD"
            for wait in waits:
                wait.cancel()
            await asyncio.wait(waits)
            await asyncio.sleep(TTL_S)
            assert lease.state == "HELD"
            await lease.release()

    run(scenario)


def test_many_waiters_on_sqlite_leave_room_for_other_tasks_although_their_calls_never_suspend(tmp_path: Path) -> None:
    async def main() -> None:
        async with aio.connect(f"sqlite:///{tmp_path}/locks.db") as client, client.lock("x", ttl_s=3600):
            tries = [asyncio.create_task(client.lock("x").try_acquire()) for _ in range(MANY)]
            done = [0]
            while done[-1] < MANY:
                await asyncio.sleep(0)
                done.append(sum(one.done() for one in tries))
            assert max(after - before for before, after in itertools.pairwise(done)) <= 2 * pacer.AT_ONCE

    asyncio.run(main())


def test_only_a_few_of_many_waiters_ask_for_signals_and_the_others_follow_when_one_has_them() -> None:
    async def scenario(server: SlowServer, client: aio.Client) -> None:
        session, asked = client.session, []
        listen = session.runtime.link.listen

        async def slow_listen(*args: Any) -> bool:
            asked.append(args)
            await asyncio.sleep(0.1)
            return await listen(*args)

        session.runtime.link.listen = slow_listen
        assert sum(await asyncio.gather(*(session.listen() for _ in range(MANY)))) == 1
        assert len(asked) == engine_client.LISTENS_AT_ONCE
        assert asyncio.get_running_loop().time() == pytest.approx(0.1, abs=1e-4), "within 100 iterations of the loop"

    run(scenario)


def test_many_callers_wait_past_their_patience_while_the_engine_answers() -> None:
    async def scenario(server: SlowServer, client: aio.Client) -> None:
        leases = await asyncio.gather(*(client.lock(str(number), ttl_s=600).acquire() for number in range(MANY)))
        assert asyncio.get_running_loop().time() > PATIENCE_S
        assert [lease.token for lease in leases] == sorted(lease.token for lease in leases)
        assert leases[-1].remaining_s > 593, "its TTL does not count the wait for a turn"

    run(scenario)


def test_a_caller_behind_many_others_waits_little_longer_than_its_timeout() -> None:
    async def scenario(server: SlowServer, client: aio.Client) -> None:
        acquires = asyncio.gather(*(client.lock(str(number), ttl_s=600).acquire() for number in range(MANY)))
        await asyncio.sleep(0.01)
        with contextlib.suppress(Unavailable):
            await client.lock("last").acquire(timeout_s=0.5)
        assert asyncio.get_running_loop().time() < 0.5 + pacer.SLOT_S + 1.0 < MANY * COST_S
        await acquires

    run(scenario)


def test_requests_that_hang_on_one_node_keep_no_turn_from_those_to_the_others() -> None:
    async def scenario(server: SlowServer, client: aio.Client) -> None:
        turns = client.session.enters
        for number in range(10 * pacer.AT_ONCE):
            assert await turns.take(number, NEVER_S)
            if number % 3:
                turns.give_back(number, answered=True)
        assert asyncio.get_running_loop().time() < 0.1

    run(scenario)


@pytest.mark.parametrize(("timeout_s", "fails_after_s"), [(None, PATIENCE_S), (1.5, 1.5)])
def test_the_last_of_many_waiters_is_told_in_time_that_the_engine_is_silent(
    timeout_s: float | None, fails_after_s: float
) -> None:
    async def scenario(server: SlowServer, client: aio.Client) -> None:
        server.hangs = 100 * MANY
        waits = [asyncio.create_task(client.lock(str(number)).acquire(timeout_s=timeout_s)) for number in range(MANY)]
        with pytest.raises(Unavailable, match="no reply"):
            await waits[-1]
        assert fails_after_s <= asyncio.get_running_loop().time() < fails_after_s + 2.0
        server.hangs = 0
        await asyncio.gather(*waits, return_exceptions=True)

    run(scenario)


def test_requests_that_hang_hold_up_the_others_only_for_a_turn() -> None:
    async def scenario(server: SlowServer, client: aio.Client) -> None:
        server.hangs = pacer.AT_ONCE
        waits = [asyncio.create_task(client.lock(str(number)).acquire()) for number in range(pacer.AT_ONCE + 10)]
        await asyncio.sleep(pacer.SLOT_S + 1.5 * COST_S)
        assert server.served == len(waits)
        await asyncio.gather(*waits)

    run(scenario)


def test_an_engine_that_stands_still_gets_one_more_request_in_a_turn() -> None:
    async def scenario(server: SlowServer, client: aio.Client) -> None:
        server.hangs = MANY
        waits = [asyncio.create_task(client.lock(str(number)).acquire()) for number in range(MANY)]
        await asyncio.sleep(1.5 * pacer.SLOT_S)
        assert server.served == pacer.AT_ONCE + 1
        server.hangs = 0
        await asyncio.gather(*waits, return_exceptions=True)

    run(scenario)


def test_a_wait_for_a_turn_ends_when_it_is_cancelled_or_the_client_is_closed() -> None:
    async def scenario(server: SlowServer, client: aio.Client) -> None:
        client.session.enters.hold_back(True)
        waits = [asyncio.create_task(client.lock(str(number)).acquire()) for number in range(2 * pacer.AT_ONCE)]
        await asyncio.sleep(0.1)
        client.session.enters.hold_back(False)
        for wait in waits[:-1]:  # half of them have a turn, but do not know yet
            wait.cancel()
        await waits[-1]
        client.session.enters.hold_back(True)
        last = asyncio.create_task(client.lock("last").acquire())
        await asyncio.sleep(0)
        await client.aclose()
        with pytest.raises(Misuse, match="closed"):
            await last
        assert asyncio.get_running_loop().time() < pacer.SLOT_S

    run(scenario)


def test_threads_wait_for_slots_too(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(pacer, "AT_ONCE", 3)
    monkeypatch.setattr(pacer, "SLOT_S", 3600.0)
    with holdfast.connect("memory://", patience_s=3600) as hf, ThreadPoolExecutor(10) as pool:
        link, answers, sent = hf.session.runtime.link, threading.Event(), []
        call = link.call

        def slow_call(request: Request[Any], timeout_s: float) -> Any:
            sent.append(request)
            answers.wait()
            return call(request, timeout_s)

        link.call = slow_call
        waits = [pool.submit(hf.lock(str(number)).acquire) for number in range(10)]
        try:
            eventually(lambda: (len(sent), len(hf.session.enters._waiting)) == (3, 7))
        finally:
            answers.set()
        for wait in waits:
            wait.result().release()


def test_a_renewal_on_trio_does_not_wait_for_the_threads_of_other_calls(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(trio_tasks, "THREADS", 1)
    link, called, renewed = MemoryEngine().blocking_link(), threading.Event(), threading.Event()
    link.call = lambda request, timeout_s: called.set() or renewed.wait(60)
    link.call_many = lambda requests, timeout_s: renewed.set()

    async def main() -> None:
        runtime = trio_tasks.TrioRuntime(link)

        async def call() -> None:
            assert await runtime.call(None, 1.0)

        async with trio.open_nursery() as nursery:
            nursery.start_soon(call)
            await trio.to_thread.run_sync(called.wait)
            await runtime.call_many([], 1.0)
        await runtime.close()

    trio.run(main)


def test_a_renewal_on_sqlite_does_not_wait_for_the_threads_of_other_calls(tmp_path: Path) -> None:
    async def main() -> None:
        link, renewed = engine_for(f"sqlite:///{tmp_path}/locks.db").async_link(), threading.Event()
        others = [asyncio.ensure_future(link._in_thread(renewed.wait, 60)) for _ in range(sqlite_links.THREADS)]
        await asyncio.sleep(0)
        await link.call_many([in_transaction("renew", lambda tx: renewed.set())], 60.0)
        assert all(await asyncio.gather(*others))
        threads = await link.call_many([in_transaction("renew", lambda tx: threading.get_ident())] * 2, 60.0)
        assert threads == [threading.get_ident()] * 2, "once the file is open and free, it needs no thread at all"
        await link.close()

    asyncio.run(main())


def test_a_renewal_on_a_document_store_does_not_wait_for_the_batches_of_waiters() -> None:
    async def main() -> None:
        link, renewed = DocumentEngine(MemoryStore()).async_link(), threading.Event()
        link._link.call_many = lambda requests, timeout_s: renewed.wait(60) if requests else renewed.set()
        others = [asyncio.create_task(link.call_many(["waiter"], 60.0)) for _ in range(queue.CALLS)]
        await asyncio.sleep(0)
        await link.call_many([], 60.0)
        assert all(await asyncio.gather(*others))
        await link.close()

    asyncio.run(main())


# -- the renewals of waiters


def due_claims(due: DueRenewals, count: int, deadline: float, *, admitted: bool) -> list[ClaimState]:
    """Add claims with a TTL of 15 s."""
    claim_states = [
        ClaimState(Turnstile("lock", "x", 1), Claim("id", 1, 15.0), ThreadMailbox(), Terms()) for _ in range(count)
    ]
    for claim_state in claim_states:
        claim_state.validity.deadline, claim_state.validity.admitted_at = deadline, 0.0 if admitted else float("inf")
        due.add(claim_state)
    return claim_states


def calls_of(due: DueRenewals, now: float) -> list[queue.RenewalCall[ClaimState]]:
    return list(iter(lambda: due.next_call(now), None))


def test_a_holder_is_renewed_first_and_alone_however_many_waiters_are_more_urgent() -> None:
    due = DueRenewals(patience_s=5.0)
    due_claims(due, 2 * queue.UNANSWERED, 9.0, admitted=False)
    first = due_claims(due, 1, 10.0, admitted=True)
    assert calls_of(due, 0.0)[0].claims == first
    second = due_claims(due, 1, 10.0, admitted=True)
    assert [call.claims for call in calls_of(due, 0.0)] == [second], "although the waiters' calls are unanswered"


def test_waiters_stand_back_only_while_a_holder_is_late() -> None:
    due = DueRenewals(patience_s=1.0)
    due_claims(due, queue.UNANSWERED + 1, 10.0, admitted=True)
    early = due_claims(due, 1, 10.0, admitted=False)
    calls = calls_of(due, 0.0)
    assert calls[-1].claims == early
    late = due_claims(due, 1, 10.0, admitted=False)
    assert calls_of(due, 3.0) == []
    due.over(calls[0], 3.0, answered=True)
    assert calls_of(due, 3.0)[-1].claims == late


def test_many_waiters_that_keep_missing_signals_are_checked_a_few_times_and_once_after_the_last() -> None:
    async def scenario(server: SlowServer, client: aio.Client) -> None:
        first = await client.lock("x", ttl_s=600).acquire()
        waits = await start_waiters(client, MANY)
        server.engine.inboxes.clear()  # signals are lost from now on
        served = server.served
        for _ in range(100):
            await asyncio.sleep(COST_S)
            client.session.resync()
        assert server.served - served < 20
        await asyncio.sleep(0.4)
        client.session.resync()
        await asyncio.sleep(0.1)
        await first.release()
        client.session.resync()
        async with asyncio.timeout(1.0):
            await waits[0]
        for wait in waits:
            wait.cancel()
        await asyncio.wait(waits)

    run(scenario)


def test_a_waiter_that_gets_its_lock_is_not_renewed_behind_the_other_waiters(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue, "AT_ONCE", 1)
    monkeypatch.setattr(queue, "UNANSWERED", 1)

    async def scenario(server: SlowServer, client: aio.Client) -> None:
        first = await client.lock("x", ttl_s=600).acquire()
        second = await client.lock("y", ttl_s=600).acquire()
        waits = await start_waiters(client, MANY)
        follower = asyncio.create_task(client.lock("y", ttl_s=601).acquire())
        await asyncio.sleep(1.0)
        client.session.resync()  # all waiters are due, the follower last
        await asyncio.sleep(0.1)
        await second.release()
        lease = await follower
        left_s = lease.remaining_s
        await asyncio.sleep(0.1)
        assert lease.remaining_s > left_s
        for wait in waits:
            wait.cancel()
        await asyncio.wait(waits)
        await first.release()

    run(scenario)


def test_a_block_that_waits_for_a_second_lock_is_cancelled_before_its_lease_can_pass_on() -> None:
    async def scenario(server: SlowServer, client: aio.Client) -> None:
        async with server.connect() as other, other.lock("inner", ttl_s=600):
            with contextlib.suppress(holdfast.LeaseLost):
                async with client.lock("outer", ttl_s=TTL_S, cancel_on_lost=True):
                    server.hangs = MANY
                    began = client.session.runtime.now()
                    try:
                        await client.lock("inner").acquire(timeout_s=60)
                    finally:
                        stopped = client.session.runtime.now()
                        server.hangs = 0
        assert TTL_S / 2 < stopped - began < TTL_S

    run(scenario)
