"""Races between the callers of `Client.batched` and the thread that runs their batch, and what they leave behind."""

import gc
import threading
import time
import traceback
import weakref
from concurrent.futures import ThreadPoolExecutor

import pytest

import holdfast
from holdfast.core.waiters import ListedCall

LONG_S = 60


def until(condition):
    give_up_at = time.monotonic() + LONG_S
    while not condition():
        assert time.monotonic() < give_up_at
        time.sleep(0.001)


class Process:
    """A blocking client whose calls run in the background. The client ``other`` keeps them waiting."""

    def __init__(self, hf, other, pool):
        self.hf = hf
        self.other = other
        self.pool = pool

    @property
    def waiting(self):
        return sum(len(local_queue.callers) for local_queue in [*self.hf.session.local_queues.values()])

    def queue(self, call, *args):
        """Start a call, and return its future once it waits."""
        before = self.waiting
        future = self.pool.submit(call, *args)
        until(lambda: self.waiting > before or future.done())
        return future


@pytest.fixture
def process(tmp_path):
    url = f"sqlite:///{tmp_path / 'locks.db'}"
    with ThreadPoolExecutor(8) as pool, holdfast.connect(url) as other, holdfast.connect(url) as hf:
        yield Process(hf, other, pool)


def echo(lease, items, *further):
    return items


class Order:
    pass


class SoldOut(Exception):
    pass


class Shelf:
    """An argument with a common flaw: it cannot be compared with an object of another type."""

    def __init__(self, number):
        self.number = number

    def __hash__(self):
        return self.number

    def __eq__(self, other):
        return self.number == other.number


def test_arguments_that_cannot_be_compared_do_not_stop_the_batches(process):
    call = process.hf.batched("x").call
    with process.other.lock("x"):
        futures = [
            process.queue(call, echo, 0, Shelf(1)),
            process.queue(call, lambda lease, items: items, 1),
            process.queue(call, echo, 2, None),
            process.queue(call, echo, 3, Shelf(1)),
            process.queue(call, echo, 4, 1),  # even the hashes are equal
        ]
    assert [future.result(LONG_S) for future in futures] == [0, 1, 2, 3, 4]


def test_an_exception_that_every_batch_returns_does_not_collect_their_items(process):
    sold_out = SoldOut()
    orders = weakref.WeakSet()
    for _ in range(10):
        order = Order()
        orders.add(order)
        with pytest.raises(SoldOut):
            process.hf.batched("x").call(lambda lease, items: [sold_out], order)
    assert [frame.name for frame in traceback.extract_tb(sold_out.__traceback__)].count("submit") == 1

    def only_the_last_is_alive():
        gc.collect()
        return len(orders) == 1

    until(only_the_last_is_alive)


def test_a_returned_exception_shows_where_the_function_has_caught_it(process):
    def take_from_shelf():
        raise SoldOut

    def sell(lease, items):
        try:
            take_from_shelf()
        except SoldOut as error:
            return [error]

    with pytest.raises(SoldOut) as raised:
        process.hf.batched("x").call(sell, 1)
    assert raised.traceback[-1].name == "take_from_shelf"


def test_an_answered_item_is_freed_without_the_garbage_collector(process):
    gc.disable()
    try:
        order = Order()
        is_alive = weakref.ref(order)
        assert process.hf.batched("x").call(echo, order) is order
        del order
        until(lambda: is_alive() is None)
    finally:
        gc.enable()


def test_an_item_that_is_taken_just_before_it_sleeps_does_not_count_as_a_waiter(process, monkeypatch):
    is_about_to_sleep = threading.Event()
    is_taken = threading.Event()
    note_sleep = ListedCall.note_sleep

    def note_sleep_late(call, *args, **kwargs):
        if call.max_waiters == 7:
            is_about_to_sleep.set()
            assert is_taken.wait(LONG_S)
        note_sleep(call, *args, **kwargs)

    def sell(lease, items):
        is_taken.set()
        return items

    monkeypatch.setattr(ListedCall, "note_sleep", note_sleep_late)
    waiters = process.hf.session.waiters
    # The line of a busy lock is never empty, so it is never dropped together with its stale entries.
    bystander = ListedCall(waiters, process.hf.lock("x")._spec.turnstile, 1).join()
    with process.other.lock("x"):
        futures = [process.queue(process.hf.batched("x").call, sell, 0)]
        futures.append(process.queue(process.hf.batched("x", max_waiters=7).call, sell, 1))
        assert is_about_to_sleep.wait(LONG_S)
    assert [future.result(LONG_S) for future in futures] == [0, 1]
    (line,) = waiters.lines.values()
    assert (line.sleepers, line.blocked) == (set(), set())
    bystander.leave()


def test_a_caller_and_its_batch_can_take_it_off_the_list_at_the_same_moment(process):
    waiters = process.hf.session.waiters
    call = ListedCall(waiters, process.hf.lock("x")._spec.turnstile, 1).join()
    (line,) = waiters.lines.values()
    other_thread = [call.leave]

    class SwitchesThreads(dict):
        def get(self, thread_or_task):
            found = super().get(thread_or_task)
            if other_thread:
                other_thread.pop()()
            return found

    line.calls = SwitchesThreads(line.calls)
    call.leave()
    assert not waiters.lines


def test_an_interrupt_during_a_timeout_does_not_leave_the_caller_on_the_list(process, monkeypatch):
    leave = ListedCall.leave
    interrupts = [KeyboardInterrupt()]

    def interrupted_leave(call):
        if call.max_waiters == 1 and interrupts:
            raise interrupts.pop()
        leave(call)

    monkeypatch.setattr(ListedCall, "leave", interrupted_leave)
    with process.other.lock("x"), pytest.raises(KeyboardInterrupt):
        process.hf.batched("x", timeout_s=0.05, max_waiters=1).call(echo, 1)
    assert not process.hf.session.waiters.lines


def test_plain_sticky_and_batched_callers_of_one_lock_exclude_each_other(process):
    holders = []
    ran = []

    def work(items):
        holders.append(items)
        time.sleep(0)
        assert holders == [items]
        ran.extend(items)
        holders.pop()
        return items

    def sell(lease, items):
        return work(items)

    def buy(buyer):
        answered = []
        for number in range(30):
            item = buyer, number
            kind = (buyer + number // 5) % 4
            try:
                if kind < 2:
                    with process.hf.lock("x", sticky=bool(kind), timeout_s=LONG_S):
                        work((item,))
                else:
                    assert process.hf.batched("x", timeout_s=0.003 if kind == 2 else None).call(sell, item) == item
            except holdfast.AcquireTimeout:
                assert kind == 2
            else:
                answered.append(item)
        return answered

    futures = [process.pool.submit(buy, buyer) for buyer in range(8)]
    answered = [item for future in futures for item in future.result(LONG_S)]
    assert sorted(ran) == sorted(answered)
    assert not process.hf.session.waiters.lines
    assert not process.hf.session.sole_callers
