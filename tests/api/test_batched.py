"""The promises of `Client.batched`, on threads, asyncio and trio. Each test is written once, as blocking code."""

import asyncio
import contextlib
import contextvars
import logging
import threading
import time
import traceback
from concurrent.futures import CancelledError
from functools import partial

import anyio
import pytest
from anyio.from_thread import start_blocking_portal

import holdfast
from holdfast import (
    AcquireTimeout,
    BatchFailed,
    LeaseLost,
    Misuse,
    OutcomeUnknown,
    StaleToken,
    TooManyWaiters,
    Unavailable,
    aio,
)
from holdfast.core.group_commit.batch import ItemBatch
from tests.support.batches import LONG_S, Gate, Shop, errors, results, until

TENANT = contextvars.ContextVar("tenant", default=None)


@pytest.fixture(params=["threads", "asyncio", "trio"])
def shop(request, tmp_path):
    with contextlib.ExitStack() as stack:
        portal = None if request.param == "threads" else stack.enter_context(start_blocking_portal(request.param))
        yield Shop(f"sqlite:///{tmp_path / 'locks.db'}", portal, stack)


def test_all_waiting_items_run_under_one_lease_the_oldest_first(shop):
    gate = Gate()
    assert results(shop.in_one_batch(gate.caller(shop), range(10))) == [*range(0, 20, 2)]
    assert gate.batches == [tuple(range(10))]
    assert not shop.session.waiters.lines
    assert not shop.waiting


def test_a_sweep_between_the_admission_and_the_start_of_a_batch_leaves_no_item_behind(shop, monkeypatch):
    begin = ItemBatch.begin

    def begin_after_sweep(batch):
        for local_queue in [*batch.session.local_queues.values()]:
            local_queue.sweep(batch.session.runtime.now())
        return begin(batch)

    monkeypatch.setattr(ItemBatch, "begin", begin_after_sweep)
    gate = Gate()
    results(shop.in_one_batch(gate.caller(shop), range(3)))
    assert gate.batches == [(0, 1, 2)]


def test_each_batch_has_at_most_max_size_items_and_its_own_claim(shop):
    gate = Gate()
    results(shop.in_one_batch(gate.caller(shop, max_size=3), range(7)))
    assert gate.batches == [(0, 1, 2), (3, 4, 5), (6,)]
    tokens = [lease.token for lease in gate.leases]
    assert tokens == sorted(set(tokens))
    assert len({lease._claim_state.claim.id for lease in gate.leases}) == 3


def test_the_lock_is_released_before_any_caller_is_answered(shop):
    gate = Gate()
    futures = shop.in_one_batch(gate.caller(shop), range(3))
    futures[1].result(LONG_S)
    assert shop.other.lock("x").holders() == []


def test_calls_share_a_batch_only_if_their_further_arguments_are_equal(shop):
    batches = []

    def sell(lease, orders, product, *, price=1):
        batches.append((lease.name, orders, price))
        return [(order, product, price) for order in orders]

    decorated = shop.hf.batched("stock:{product}")(shop.function(sell))
    with shop.other.lock("stock:tea"):
        futures = [
            shop.queue(decorated, 1, "tea"),
            shop.queue(decorated, 2, "tea", price=2),
            shop.queue(decorated, 3, product="tea"),
        ]
        assert shop.start(decorated, 4, "rice").result(LONG_S) == (4, "rice", 1)
    assert results(futures) == [(1, "tea", 1), (2, "tea", 2), (3, "tea", 1)]
    assert sorted(batches) == [("stock:rice", (4,), 1), ("stock:tea", (1, 3), 1), ("stock:tea", (2,), 2)]


def test_a_returned_exception_is_raised_in_its_own_caller_only(shop):
    sold_out = KeyError("sold out")
    function = shop.function(lambda lease, items: ["sold", sold_out, sold_out, asyncio.CancelledError()])
    futures = shop.in_one_batch(partial(shop.hf.batched("x").call, function), range(4))
    found = errors(futures)
    assert found[:3] == [None, sold_out, sold_out]
    assert type(found[3]) is BatchFailed
    assert [frame.name for frame in traceback.extract_tb(sold_out.__traceback__)].count("raise_error") == 1


@pytest.mark.parametrize("returned", [None, [1], [1, 2, 3], "ab", {0: 1, 1: 2}], ids=repr)
def test_results_that_do_not_pair_with_the_items_are_given_to_nobody(shop, returned):
    function = shop.function(lambda lease, items: returned)
    found = errors(shop.in_one_batch(partial(shop.hf.batched("x").call, function), range(2)))
    assert [type(error) for error in found] == [Misuse, Misuse]
    assert "one result for each item, here 2" in str(found[0])


@pytest.mark.parametrize(
    ("raised", "expected"),
    [
        *[(kind, kind) for kind in (LeaseLost, StaleToken, Unavailable, OutcomeUnknown)],
        *[(kind, BatchFailed) for kind in (ValueError, AcquireTimeout, Misuse)],
    ],
)
def test_a_raised_error_fails_its_batch_and_not_the_next(shop, raised, expected):
    error = raised("Ada's order")
    error.result = "of an inner call"
    batches = []

    def fail_once(lease, items):
        batches.append(items)
        if len(batches) == 1:
            raise error
        return items

    call = partial(shop.hf.batched("x", max_size=2).call, shop.function(fail_once))
    first, second, third = errors(shop.in_one_batch(call, range(3)))
    assert (type(first), type(second), third) == (expected, expected, None)
    assert first is not second
    assert first.__cause__ is error
    assert getattr(first, "result", None) is None
    assert ("Ada" in str(first)) is (expected is not BatchFailed)
    assert batches == [(0, 1), (2,)]


def test_a_loss_that_only_the_release_finds_gives_each_caller_its_own_result_in_the_error(shop):
    def evicted(lease, items):
        shop.other.evict("x", token=lease.token)
        return [f"receipt {item}" for item in items]

    async def evicted_without_an_await(lease, items):
        return evicted(lease, items)

    function = evicted if shop.portal is None else evicted_without_an_await
    found = errors(shop.in_one_batch(partial(shop.hf.batched("x").call, function), range(2)))
    assert [(type(error), error.has_result, error.result) for error in found] == [
        (LeaseLost, True, "receipt 0"),
        (LeaseLost, True, "receipt 1"),
    ]


@pytest.mark.parametrize("impatient", [0, 1], ids=["the leader", "a follower"])
def test_an_item_that_times_out_never_runs_and_the_others_keep_their_place(shop, impatient):
    gate = Gate()
    with shop.other.lock("x"):
        futures = [shop.queue(gate.caller(shop, timeout_s=0.3 if i == impatient else None), i) for i in range(3)]
        assert type(futures.pop(impatient).exception(LONG_S)) is AcquireTimeout
        until(lambda: len(shop.other.lock("x").waiters()) == 1)
    results(futures)
    assert gate.batches == [(1 - impatient, 2)]


def test_a_taken_item_outlasts_its_timeout(shop):
    gate = Gate(is_open=False)
    began = time.monotonic()
    futures = shop.in_one_batch(gate.caller(shop, timeout_s=1), range(3))
    until(lambda: time.monotonic() > began + 1.5)
    gate.opened.set()
    answered = [item for item, error in enumerate(errors(futures)) if error is None]
    # On a very slow machine, an item may time out before the batch. It must not have run then.
    assert answered == [item for batch in gate.batches for item in batch]


def test_max_waiters_counts_only_the_items_that_no_batch_has_taken(shop):
    gate = Gate(is_open=False)
    call = gate.caller(shop, max_waiters=3)
    futures = shop.in_one_batch(call, range(3))
    until(lambda: gate.batches)
    futures += [shop.queue(call, item) for item in range(3, 6)]
    until(lambda: any(line.blocked for line in [*shop.session.waiters.lines.values()]))
    refusal = shop.start(call, 6).exception(LONG_S)
    gate.opened.set()
    assert type(refusal) is TooManyWaiters
    assert results(futures) == [0, 2, 4, 6, 8, 10]


@pytest.mark.parametrize("shop", ["asyncio", "trio"], indirect=True)
@pytest.mark.parametrize("cancelled", [0, 1], ids=["the leader", "a follower"])
@pytest.mark.parametrize("is_taken", [False, True], ids=["waiting", "taken"])
def test_a_cancelled_caller_does_not_affect_the_others(shop, cancelled, is_taken):
    gate = Gate(is_open=False)
    with shop.other.lock("x"):
        futures = [shop.queue(gate.caller(shop), item) for item in range(3)]
        if not is_taken:
            futures[cancelled].cancel()
            until(lambda: shop.waiting == 2)
    until(lambda: gate.batches)
    futures[cancelled].cancel()
    with pytest.raises(CancelledError):
        futures.pop(cancelled).result(LONG_S)
    gate.opened.set()
    assert results(futures) == [2 - 2 * cancelled, 4]
    assert gate.batches == [(0, 1, 2) if is_taken else (1 - cancelled, 2)]


@pytest.mark.parametrize("shop", ["asyncio"], indirect=True)
def test_an_error_that_no_caller_is_left_to_get_is_logged(shop, caplog):
    async def main():
        async def fail(lease, items):
            caller.cancel()
            await asyncio.wait([caller])
            raise KeyError("unheard")

        caller = asyncio.create_task(shop.hf.batched("x").call(fail, 1))
        await asyncio.wait([caller])

    with caplog.at_level(logging.ERROR):
        shop.portal.call(main)
        until(lambda: "after all its callers had left" in caplog.text)
    assert "unheard" in caplog.text
    caplog.clear()


def test_the_function_sees_no_context_of_a_caller_or_of_an_earlier_batch(shop):
    seen = []

    def look(lease, items):
        seen.append((TENANT.get(), lease._claim_state.context.get(TENANT)))
        TENANT.set("a batch")
        return items

    call = partial(shop.hf.batched("x").call, shop.function(look))

    def as_tenant():
        TENANT.set("Ada")
        return call(1)

    async def as_tenant_in_task():
        return await as_tenant()

    for _ in range(3):
        shop.start(as_tenant if shop.portal is None else as_tenant_in_task).result(LONG_S)
    assert seen == [(None, None)] * 3


def test_closing_answers_every_caller(shop):
    gate = Gate(is_open=False)
    running = shop.in_one_batch(gate.caller(shop), range(2))
    until(lambda: gate.batches)
    waiting = [shop.queue(gate.caller(shop), item) for item in (2, 3)]
    closer = threading.Thread(target=shop.close)
    closer.start()
    until(lambda: gate.leases[0].state == "LOST")
    gate.opened.set()
    closer.join(LONG_S)
    assert [type(error) for error in errors(running + waiting)] == [LeaseLost, LeaseLost, Misuse, Misuse]
    assert gate.batches == [(0, 1)]


def test_a_batch_and_plain_callers_of_the_same_client_take_turns(shop):
    order = []
    gate = Gate()
    gate.batches = order
    plain = shop.hf.lock("x")(shop.function(lambda: order.append("plain")))
    with shop.other.lock("x"):
        futures = [shop.queue(gate.caller(shop), 1), shop.queue(plain), shop.queue(gate.caller(shop), 2)]
        until(lambda: len(shop.other.lock("x").waiters()) == 2)
    results(futures)
    assert order == [(1, 2), "plain"]


def test_a_call_by_the_holder_or_by_the_function_is_refused():
    with holdfast.connect("memory://") as hf:
        batched = hf.batched("holder")

        def calls_itself(lease, items):
            with pytest.raises(Misuse, match="holds lock:holder"):
                batched.call(calls_itself, 2)
            with pytest.raises(Misuse, match="already holds lock:holder"), hf.lock("holder"):
                pass
            return items

        assert batched.call(calls_itself, 1) == 1
        with hf.lock("holder"), pytest.raises(Misuse, match="holds lock:holder"):
            batched.call(calls_itself, 1)
        lease = hf.lock("holder").acquire()
        with pytest.raises(Misuse, match="holds lock:holder"):
            batched.call(calls_itself, 1)
        lease.release()


@pytest.mark.parametrize("shop", ["asyncio", "trio"], indirect=True)
def test_a_burst_for_a_free_lock_makes_one_batch(shop):
    gate = Gate()
    call = gate.caller(shop)

    async def burst():
        async with anyio.create_task_group() as group:
            for item in range(20):
                group.start_soon(call, item)

    shop.portal.call(burst)
    assert [sorted(batch) for batch in gate.batches] == [[*range(20)]]
    assert not shop.session.sole_callers


def test_a_lost_lease_cancels_an_async_function():
    async def main():
        async with aio.connect("memory://") as hf:

            async def hang(lease, items):
                await asyncio.Event().wait()

            with pytest.raises(LeaseLost) as lost:
                await hf.batched("hang", max_hold_s=0.3).call(hang, 1)
            assert not lost.value.has_result

    asyncio.run(main())


def test_a_batch_that_is_cancelled_before_it_begins_fails_only_its_leader_and_frees_the_lock():
    cancelled = []

    def cancel_first_batch(loop, coroutine, **options):
        task = asyncio.Task(coroutine, loop=loop, **options)
        if coroutine.__name__ == "_run_batch" and not cancelled:
            cancelled.append(task)
            task.cancel()
        return task

    async def echo(lease, items):
        return items

    async def main():
        asyncio.get_running_loop().set_task_factory(cancel_first_batch)
        async with aio.connect("memory://") as hf, asyncio.timeout(LONG_S):
            async with hf.lock("unbegun"):
                leader, *others = [asyncio.create_task(hf.batched("unbegun").call(echo, item)) for item in range(3)]
                await asyncio.sleep(0)
            with pytest.raises(Unavailable, match="cancelled before it could begin"):
                await leader
            assert await asyncio.gather(*others) == [1, 2]
            assert not await hf.lock("unbegun").holders()

    asyncio.run(main())


def test_the_thread_of_a_batch_is_reused_and_ends_with_its_client():
    with holdfast.connect("memory://") as hf:
        threads = set()
        for _ in range(20):
            threads.add(hf.batched("reused").call(lambda lease, items: [threading.current_thread()], 1))
            until(lambda: hf.session.runtime.batch_threads._idle)
    (thread,) = threads
    assert thread is not threading.current_thread()
    thread.join(LONG_S)
    assert not thread.is_alive()


def method(self, lease, items): ...
def without_items(lease): ...
def plain(lease, items, *further): ...
async def coroutine(lease, items): ...


@pytest.mark.parametrize(
    ("use", "message"),
    [
        (lambda hf: hf.batched("x", max_size=0), "max_size must be"),
        (lambda hf: hf.batched("x", max_size=True), "max_size must be"),
        (lambda hf: hf.batched("x", max_waiters=0), "max_waiters must be"),
        (lambda hf: hf.batched("x", timeout_s="2"), "timeout_s must be"),
        (lambda hf: hf.batched("x")(method), "cannot decorate the method"),
        (lambda hf: hf.batched("x")(without_items), "must take the lease and the items"),
        (lambda hf: hf.batched("x:{items[0]}")(plain), "cannot be filled from 'items'"),
        (lambda hf: hf.batched("x:{product}")(plain), "not a parameter"),
        (lambda hf: hf.batched("x")(coroutine), "is async"),
        (lambda hf: hf.batched("x").call(plain, 1, ["a list"]), "must be hashable"),
        (lambda hf: hf.batched("x").call(plain, 1, key={}), "must be hashable"),
    ],
)
def test_a_mistake_is_refused_with_its_cause(use, message):
    with holdfast.connect("memory://") as hf, pytest.raises(Misuse, match=message):
        use(hf)
