"""The document engine on stores that lose replies, throttle, have no clock, or do not keep their word."""

import asyncio
import itertools
import json
import os
import signal
import threading
import time
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest import mock

import pytest

import holdfast
import holdfast.aio
from holdfast.contract import TOMBSTONE_S
from holdfast.engines.common.queue_change import QueueChange, QueueTime
from holdfast.engines.document import queue_cache, write_sharing
from holdfast.engines.document.contents import OBSERVED_TOMBSTONES, RECENT
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.links import AT_ONCE
from holdfast.engines.document.names import key_of
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported
from holdfast.lab.servers import eventually
from holdfast.model import ADMITTED, CHECK, NEVER_S, Change, Claim, Fence, Signal, State, Turnstile
from tests.support.document_clients import LOCK, FaultyStore, Machine

# -- replies that were lost


@pytest.mark.parametrize("how", ["lose", "resend"])
def test_a_write_whose_reply_was_lost_is_recognised_and_answered_as_done(how: str) -> None:
    store = FaultyStore()
    one, other = Machine(store), Machine(store)
    store.orders["write"] = [how]
    assert one.enter("a") is State.ADMITTED
    assert other.enter("b") is State.WAITING
    store.orders["write"] = [how]
    assert one.renew("a") is State.ADMITTED
    store.orders["write"] = [how]
    assert one.leave("a"), "and not as if the lease had been lost"
    assert other.renew("b") is State.ADMITTED
    fence = Fence("lock:x", 5, "a", 1)
    opened = one.call(one.engine.open("c", fence))
    store.orders["write"] = [how]
    put = one.call(one.engine.put("c", fence, opened.version, "op", b"v", [Change("k", b"w", create=True)]))
    assert (put.accepted, put.applied) == (True, (True,))


def test_a_release_that_may_be_overwritten_is_unknown_and_not_a_lost_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    store = FaultyStore()
    one, others = Machine(store), Machine(store)
    one.enter("a")
    read, written = store.read, []

    def read_under_contention(key: str, timeout_s: float) -> Any:
        """Many others write between the lost reply and the next look."""
        if not written and store.orders["write"] == []:
            written.append(key)
            for number in range(2 * RECENT):
                others.enter(f"b{number}")
        return read(key, timeout_s)

    store.orders["write"] = ["resend"]
    monkeypatch.setattr(store, "read", read_under_contention)
    with pytest.raises(OutcomeUnknown):
        one.leave("a")


@pytest.mark.parametrize("orders", [{"write": ["drop", "refuse"]}, {"write": ["resend"], "read": ["fail"]}])
def test_a_write_that_may_have_been_executed_is_never_called_undone(orders: dict[str, list[str]]) -> None:
    store = FaultyStore()
    one = Machine(store)
    one.enter("a")
    store.orders = orders
    with pytest.raises(OutcomeUnknown):
        one.leave("a")


def test_a_put_that_later_writes_hide_is_unknown_and_a_paused_holders_is_refused(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store = FaultyStore()
    one, other = Machine(store), Machine(store)
    tokens, read = itertools.count(1), store.read

    def opened_by(machine: Machine) -> Any:
        """Open the cell, and return a request that writes it."""
        fence = Fence("lock:x", next(tokens), "a", 1)
        version = machine.call(machine.engine.open("c", fence)).version
        return machine.engine.put("c", fence, version, f"op {fence.token}", b"v", [])

    def read_under_contention(key: str, timeout_s: float) -> Any:
        monkeypatch.setattr(store, "read", read)
        for _ in range(2 * RECENT):
            opened_by(other)
        return read(key, timeout_s)

    put = opened_by(one)
    store.orders["write"] = ["resend"]
    monkeypatch.setattr(store, "read", read_under_contention)
    with pytest.raises(OutcomeUnknown):
        one.call(put)
    put = opened_by(one)
    one.now += 20
    read_under_contention("holdfast", 1.0)
    assert not one.call(put).accepted


def test_an_outage_after_an_unanswered_write_is_an_unknown_outcome() -> None:
    store = FaultyStore()
    one = Machine(store)
    one.call(one.engine.ping())
    store.orders = {"write": ["lose"], "read": ["", "fail"]}
    with pytest.raises(OutcomeUnknown):
        one.enter("a")
    assert one.enter("a") is State.ADMITTED
    store.orders = {"read": ["fail"]}
    with pytest.raises(Unavailable, match="reset by peer"):
        one.call(one.engine.read("c", None))


def test_throttling_is_waited_out_and_loses_no_lease() -> None:
    store = FaultyStore()
    with holdfast.connect(store) as hf:
        store.orders["write"] = ["throttle"] * 3
        with hf.lock("x", ttl_s=0.5) as lease:
            store.orders["write"] = ["throttle"] * 5
            eventually(lambda: not store.orders["write"])
            assert lease.is_held


# -- leases without a clock


def test_without_a_clock_a_dead_holder_is_passed_after_a_whole_observed_lease() -> None:
    store = MemoryStore(tells_time=False, waits=False)
    dead = Machine(store, wall=5e9)  # whose clock is wrong by a century
    assert dead.enter("a") is State.ADMITTED
    other = Machine(store, now=7.0, wall=1.0)
    assert other.enter("b") is State.WAITING
    other.now += 9.9
    assert other.renew("b") is State.WAITING
    other.now += 0.3
    assert other.renew("b") is State.ADMITTED


def test_each_renewal_begins_the_observation_anew() -> None:
    store = MemoryStore(tells_time=False, waits=False)
    holder, other = Machine(store), Machine(store)
    holder.enter("a")
    other.enter("b")
    for _ in range(5):
        for one in (holder, other):
            one.now += 6.0
        assert holder.renew("a") is State.ADMITTED
        assert other.renew("b") is State.WAITING


def test_a_late_renewal_of_a_paused_holder_does_not_bring_its_lease_back() -> None:
    store = MemoryStore(tells_time=False, waits=False)
    holder, other = Machine(store), Machine(store)
    holder.enter("a")
    other.enter("b")
    other.now += 9.0
    assert other.renew("b") is State.WAITING
    other.now += 1.2
    assert other.renew("b") is State.ADMITTED
    holder.now += 60
    assert holder.renew("a") is State.GONE


@pytest.mark.parametrize("others", [0, 10])
def test_short_runs_on_one_machine_observe_a_dead_holder_together(others: int) -> None:
    """As a cron job that skips its turn while the last one runs: no run lasts long enough to see a whole lease."""
    store = MemoryStore(tells_time=False, waits=False)
    for number in range(1 + others):
        Machine(store).enter(f"a{number}", nowait=True)
    runs = (Machine(store, "here", now=50.0 + 4 * run, wall=1e9 + 4 * run) for run in range(4))
    assert [one.enter("b", nowait=True) for one in runs] == [State.BUSY, State.BUSY, State.BUSY, State.ADMITTED]


def test_machines_from_one_snapshot_do_not_take_each_others_locks() -> None:
    store = MemoryStore(tells_time=False, waits=False)
    Machine(store, "clone", now=100.0).enter("a")
    assert Machine(store, "clone", now=160.0).enter("b", nowait=True) is State.BUSY


def test_machines_whose_clocks_differ_do_not_mix_their_observations() -> None:
    store = MemoryStore(tells_time=False, waits=False)
    Machine(store, "gone").enter("a")
    for run in range(8):
        assert Machine(store, f"m{run % 4}", now=1e6 * (run % 4) + run).enter("b", nowait=True) is State.BUSY


# -- stores that do not keep their word


@pytest.mark.parametrize("condition", ["create", "replace", "delete"])
def test_a_store_that_ignores_a_condition_is_refused_at_the_first_use(condition: str) -> None:
    class Careless(MemoryStore):
        def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
            found = self.read(key, timeout_s)
            if found is not None and condition == ("create" if version is None else "replace"):
                version = found.version
            return super().write(key, text, version, timeout_s)

        def delete(self, key: str, version: Any, timeout_s: float) -> bool:
            found = self.read(key, timeout_s)
            if found is not None and condition == "delete":
                version = found.version
            return super().delete(key, version, timeout_s)

    with holdfast.connect(Careless()) as hf, pytest.raises(Unsupported, match="compare-and-swap"):
        hf.lock("x").acquire()


def test_documents_of_others_and_of_later_releases_are_left_alone() -> None:
    store, key = MemoryStore(), key_of("queue", "", "lock:x")
    one = Machine(store)
    one.call(one.engine.ping())
    for text, message in (("hello", "not written by holdfast"), ('{"layout":99,"name":"lock:x"}', "newer release")):
        found = store.read(key, 1.0)
        store.write(key, text, found and found.version, 1.0)
        with pytest.raises(HoldfastError, match=message):
            Machine(store).enter("a")
        again = store.read(key, 1.0)
        assert again is not None
        assert again.text == text
    store.write("holdfast", '{"layout":99,"id":"x"}', store.read("holdfast", 1.0).version, 1.0)  # type: ignore[union-attr]
    with pytest.raises(Misuse, match="layout 99"):
        Machine(store).enter("a")


def test_a_document_that_would_be_too_large_is_refused_with_its_size() -> None:
    class Small(MemoryStore):
        most_bytes = 5000

    one = Machine(Small())
    fence = Fence("lock:x", 5, "a", 1)
    version = one.call(one.engine.open("c", fence)).version
    with pytest.raises(Misuse, match="this store allows at most 5,000"):
        one.call(one.engine.put("c", fence, version, "op", b"v" * 5000, []))


# -- kind to the store


def test_leases_of_one_client_on_one_document_are_renewed_by_one_write() -> None:
    store = FaultyStore()
    one, group = Machine(store), Turnstile("semaphore", "s", 50)
    for number in range(50):
        one.call(one.engine.enter(group, one.claim(f"c{number}"), False))
    store.calls.clear()
    (request,) = one.engine.renew([(group, one.claim(f"c{number}")) for number in range(50)])
    assert {status.state for status in one.call(request).values()} == {State.ADMITTED}
    assert store.calls == {"write": 1}


def test_a_free_lock_costs_one_write_to_acquire_and_one_to_release() -> None:
    store = FaultyStore()
    one = Machine(store)
    one.enter("a")
    one.leave("a")
    store.calls.clear()
    one.enter("b")
    one.leave("b")
    assert store.calls == {"write": 2}


class SlowStore(FaultyStore):
    """Takes a moment for each write, so that writes of several threads overlap."""

    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        time.sleep(0.002)
        return super().write(key, text, version, timeout_s)


class SlowAsyncStore(FaultyStore):
    """The same for tasks."""

    async def read_async(self, *args: Any) -> Any:
        return self.read(*args)

    async def write_async(self, *args: Any) -> Any:
        await asyncio.sleep(0.002)
        return self.write(*args)


@pytest.mark.parametrize("kind", [SlowStore, SlowAsyncStore])
def test_threads_and_tasks_of_one_client_do_not_overtake_each_others_writes(
    kind: type[FaultyStore], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(write_sharing, "STUCK_S", 100.0)
    store = kind()
    engine = DocumentEngine(store)

    async def main() -> None:
        link = engine.async_link()
        first, *others = (engine.enter(LOCK, Claim(f"c{number}", 1, 300.0, link.inbox), False) for number in range(41))
        await link.call(first, 100)
        store.calls.clear()
        await asyncio.gather(*(link.call(request, 100) for request in others))
        await link.close()

    asyncio.run(main())
    assert store.calls["write"] == 40


def test_a_write_that_hangs_does_not_hold_up_the_other_threads(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(write_sharing, "STUCK_S", 0.01)
    store, hangs, go_on = MemoryStore(), threading.Event(), threading.Event()
    write = store.write

    def hang(key: str, text: str, version: Any, timeout_s: float) -> Any:
        monkeypatch.setattr(store, "write", write)
        hangs.set()
        go_on.wait()
        return write(key, text, version, timeout_s)

    with holdfast.connect(store, patience_s=100) as hf, ThreadPoolExecutor() as threads:
        lease = hf.lock("x", ttl_s=300).acquire()
        monkeypatch.setattr(store, "write", hang)
        waiter = threads.submit(lambda: hf.lock("x").acquire().release())
        hangs.wait()
        try:
            lease.release()
            assert not queue_of(store)
        finally:
            go_on.set()
        waiter.result()


def requests_per_hand_over(waiting: int) -> float:
    """Let as many clients pass a lock on, and count what reaches a store that wakes them."""
    store, order = FaultyStore(), list[int]()
    clients = [holdfast.connect(store) for _ in range(waiting)]
    with holdfast.connect(store) as hf:
        lease = hf.lock("x", ttl_s=300).acquire()

        def pass_on(number: int) -> None:
            with clients[number].lock("x", ttl_s=300):
                order.append(number)

        threads = [threading.Thread(target=pass_on, args=(number,)) for number in range(waiting)]
        for number, thread in enumerate(threads):
            thread.start()
            eventually(lambda number=number: len(queue_of(store)) == number + 2)
        store.calls.clear()
        lease.release()
        for thread in threads:
            thread.join()
    total = sum(store.calls.values())
    assert order == list(range(waiting))
    for one in clients:
        one.close()
    return total / waiting


def queue_of(store: MemoryStore) -> Sequence[Any]:
    machine = Machine(store)
    found: Sequence[Any] = machine.call(machine.engine.look(LOCK)).claims
    return found


def test_a_longer_queue_costs_no_more_for_each_hand_over() -> None:
    assert requests_per_hand_over(24) < 1.5 * requests_per_hand_over(6) + 2


def test_the_document_of_a_name_that_nobody_uses_any_more_is_deleted() -> None:
    store = MemoryStore()
    with holdfast.connect(store) as hf:
        for number in range(3):
            with hf.lock(f"once {number}"):
                pass
        eventually(lambda: hf.lock("again").acquire().release() or len(store.list("queue.", "", 1.0)) < 3)


def test_tokens_rise_though_the_document_was_deleted_meanwhile() -> None:
    store = MemoryStore(tells_time=False)
    one = Machine(store)
    tokens = []
    for _ in range(3):
        tokens.append(one.call(one.engine.enter(LOCK, one.claim("a"), False)).token)
        one.leave("a")
        one.now += 4000
        one.wall += 4000
        assert one.client.unused.next_at() <= one.now
        one.clear_away()
        assert store.list("queue.", "", 1.0) == []
        one = Machine(store, now=one.now, wall=one.wall - 1000)  # a machine whose clock is late
    assert tokens == sorted(set(tokens))


def test_a_delayed_first_write_gets_no_token_below_that_of_a_deleted_document(monkeypatch: pytest.MonkeyPatch) -> None:
    store = MemoryStore()
    late, quick = Machine(store), Machine(store)
    monkeypatch.setattr(store, "time", lambda timeout_s: 1e9 + quick.now)
    write, tokens = store.write, list[int]()

    def delayed(key: str, text: str, version: Any, timeout_s: float) -> Any:
        """Before the first write of a queue arrives, another client uses the lock and deletes its document."""
        if key.startswith("queue."):
            monkeypatch.setattr(store, "write", write)
            quick.now += 1
            tokens.append(quick.call(quick.engine.enter(LOCK, quick.claim("quick"), False)).token)
            quick.leave("quick")
            late.now = quick.now = quick.now + 2
            quick.clear_away()
            assert store.read(key, 1.0) is None
        return write(key, text, version, timeout_s)

    monkeypatch.setattr(store, "write", delayed)
    token = late.call(late.engine.enter(LOCK, late.claim("late"), False)).token
    assert token > tokens[0]


def test_a_client_whose_clock_stood_still_gets_a_token_above_those_of_a_deleted_document(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    store = MemoryStore()
    frozen, other = Machine(store), Machine(store)
    monkeypatch.setattr(store, "time", lambda timeout_s: 1e9 + other.now)
    frozen.call(frozen.engine.ping())
    other.now += 60
    token = other.call(other.engine.enter(LOCK, other.claim("other"), False)).token
    other.leave("other")
    other.now += 2
    other.clear_away()
    assert store.list("queue.", "", 1.0) == []
    assert frozen.call(frozen.engine.enter(LOCK, frozen.claim("frozen"), False)).token > token


def test_a_tombstone_counts_though_its_writers_clock_is_late_and_old_ones_do_not_pile_up() -> None:
    store = MemoryStore(tells_time=False)
    for number in range(3 * OBSERVED_TOMBSTONES):
        wall = 1e9 + 2 * TOMBSTONE_S * number
        operator = Machine(store, wall=wall)
        operator.call(operator.engine.leave(LOCK, f"c{number}", True))
        assert Machine(store, wall=wall + 86400).enter(f"c{number}") is State.TOMBSTONED
    (key,) = store.list("queue.", "", 1.0)
    assert len(json.loads(store.read(key, 1.0).text)["tombstones"]) == OBSERVED_TOMBSTONES + 1


def test_a_document_is_deleted_once_its_tombstones_have_expired(monkeypatch: pytest.MonkeyPatch) -> None:
    store = MemoryStore()
    one = Machine(store)
    monkeypatch.setattr(store, "time", lambda timeout_s: 1e9 + one.now)
    one.enter("a")
    one.call(one.engine.leave(LOCK, "a", True))
    one.now += 2
    one.clear_away()
    assert one.enter("a") is State.TOMBSTONED
    one.now += 2 * TOMBSTONE_S
    one.enter("b")
    one.leave("b")
    one.now += 2
    one.clear_away()
    assert store.list("queue.", "", 1.0) == []


# -- replies that overtake each other


def test_a_slow_reply_does_not_hide_a_later_change_that_the_store_has_reported(monkeypatch: pytest.MonkeyPatch) -> None:
    store = MemoryStore(tells_time=False)
    holder, waiter = Machine(store), Machine(store)
    heard: list[Signal] = []
    waiter.client.observed.deliver = heard.append
    holder.enter("a")
    write = store.write

    def slow(key: str, text: str, version: Any, timeout_s: float) -> Any:
        """The holder leaves, and the watch reports that, before the waiter learns that it has entered."""
        monkeypatch.setattr(store, "write", write)
        new = write(key, text, version, timeout_s)
        holder.leave("a")
        waiter.client.receive(LOCK, store.read(key, 1.0))
        waiter.now += 0.01
        return new

    monkeypatch.setattr(store, "write", slow)
    assert waiter.enter("b") is State.WAITING
    assert heard == [Signal(ADMITTED, "b")]


def test_tasks_that_wait_for_a_slow_store_do_not_hold_up_renewals(monkeypatch: pytest.MonkeyPatch) -> None:
    store, go_on = FaultyStore(), threading.Event()
    read = store.read
    monkeypatch.setattr(store, "read", lambda key, timeout_s: ("slow" in key and go_on.wait(), read(key, timeout_s))[1])

    async def main() -> None:
        async with holdfast.aio.connect(store, patience_s=100) as hf, hf.lock("held", ttl_s=3):
            others = [asyncio.create_task(hf.lock(f"slow {number}").acquire()) for number in range(3 * AT_ONCE)]
            try:
                writes = store.calls["write"]
                await asyncio.to_thread(eventually, lambda: store.calls["write"] > writes, 20, "nothing was renewed")
            finally:
                go_on.set()
                await asyncio.gather(*others)

    asyncio.run(main())


@pytest.mark.parametrize("how", ["lose", "resend"])
@pytest.mark.parametrize("number", range(6))
def test_a_lost_reply_at_the_first_use_does_not_make_a_good_store_look_bad(how: str, number: int) -> None:
    store, calls = MemoryStore(), itertools.count()

    def unreliable(method: Any) -> Any:
        def call(*args: Any) -> Any:
            if next(calls) == number:
                method(*args)
                if how == "lose":
                    raise TimeoutError("timed out")
            return method(*args)

        return call

    store.write, store.delete = unreliable(store.write), unreliable(store.delete)  # type: ignore[method-assign]
    with holdfast.connect(store) as hf, hf.lock("x") as lease:
        assert lease.is_held


# -- keys


@pytest.mark.parametrize("name", [" ", "A b", "a b", "%7B", "日本語", "n" * 512, "-.-", "\x00"])
def test_every_name_has_a_key_that_every_store_accepts(name: str) -> None:
    keys = {key_of(kind, namespace, name) for kind in ("queue", "cell") for namespace in ("", "main", "Ω" * 170)}
    assert len(keys) == 6
    for key in keys:
        assert len(key) <= 120
        assert all(one in "abcdefghijklmnopqrstuvwxyz0123456789.-" for one in key)
        assert key[0].isalnum()
        assert key[-1].isalnum()


def test_the_decision_is_a_function_of_its_inputs() -> None:
    """The queue that was given is not changed, so a decision can be dropped and made again."""
    moment = QueueTime(1.0, 1.0)
    first = QueueChange(None, LOCK, moment)
    first.enter(Claim("a", 1, 10.0), False)
    before = first.after
    assert before is not None
    for _ in range(2):
        change = QueueChange(before, LOCK, moment, first.last_token)
        assert change.leave("a", False)
        assert change.after is None
        assert list(before.claims) == ["a"]


# -- client libraries that are not reentrant


@pytest.mark.skipif(os.name == "nt", reason="Windows has no such signals")
def test_a_signal_handler_uses_locks_though_the_stores_library_cannot_be_interrupted() -> None:
    mutex, entered = threading.Lock(), []

    class Store(MemoryStore):
        is_reentrant = False

        def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
            assert mutex.acquire(timeout=20), "the handler waits for the call that it interrupts"
            try:
                if ".lock-outer." in key and not entered:
                    entered.append("outer")
                    signal.raise_signal(signal.SIGUSR1)
                return super().write(key, text, version, timeout_s)
            finally:
                mutex.release()

    def handle(number: int, frame: object) -> None:
        with hf.lock("inner"):
            entered.append("inner")

    with holdfast.connect(Store()) as hf:
        before = signal.signal(signal.SIGUSR1, handle)
        try:
            with hf.lock("outer"):
                eventually(lambda: entered == ["outer", "inner"])
        finally:
            signal.signal(signal.SIGUSR1, before)


def test_background_work_that_outlasts_its_client_does_not_use_the_store_again() -> None:
    store = FaultyStore(watches=True)
    link = DocumentEngine(store).blocking_link()
    link.close()
    store.calls.clear()
    link._look(LOCK)
    assert not store.calls


# -- polling


@pytest.mark.parametrize("how", ["expired", "detached"])
def test_a_queue_is_no_longer_polled_for_a_claim_that_ended_without_a_release(how: str) -> None:
    one = Machine(MemoryStore(tells_time=False, waits=False))
    one.enter("a")
    assert one.client.observed.next_at() < NEVER_S
    if how == "expired":
        one.now += 11
    else:
        one.call(*one.engine.renew([(LOCK, one.claim("a")._replace(inbox=""))]))
    one._run(one.client.look(LOCK, one.deadline()))
    assert one.client.observed.next_at() == NEVER_S


def test_a_waiter_that_becomes_the_first_is_told_once_to_ask_before_the_holders_lease_ends() -> None:
    store = MemoryStore(tells_time=False, waits=False)
    holder, ahead, waiter = Machine(store), Machine(store), Machine(store)
    heard: list[Signal] = []
    waiter.client.observed.deliver = heard.append
    holder.call(holder.engine.enter(LOCK, holder.claim("a", 1.0), False))
    ahead.enter("b")
    waiter.enter("c")
    ahead.leave("b")
    for _ in range(2):
        waiter._run(waiter.client.look(LOCK, waiter.deadline()))
    assert heard == [Signal(CHECK, "c")]


def test_a_claim_expires_on_time_for_a_client_that_has_used_many_names_since_it_looked() -> None:
    store = MemoryStore(tells_time=False, waits=False)
    Machine(store).enter("dead")
    caller = Machine(store)
    assert caller.call(caller.engine.look(LOCK)).claims
    for number in range(1500):
        caller.call(caller.engine.look(Turnstile("lock", f"other {number}", 1)))
    caller.now += 12  # without its wall clock, so that its stamps do not help
    assert not caller.call(caller.engine.look(LOCK)).claims


def test_a_waiter_sees_a_dead_holder_expire_however_many_other_queues_it_uses(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue_cache, "QUEUES_KEPT", 2)
    store = MemoryStore(tells_time=False, waits=False)
    Machine(store).enter("dead")
    waiter = Machine(store)
    waiter.enter("b")
    for turn in range(2):
        waiter.now += 6  # without its wall clock, so that its stamps do not help
        for number in range(20):
            waiter.call(waiter.engine.look(Turnstile("lock", f"other {turn} {number}", 1)))
        assert waiter.renew("b") is (State.WAITING, State.ADMITTED)[turn]
    assert len(waiter.client._queues._queues) <= 3


def test_a_search_finds_every_prefix_of_a_name_and_reads_no_other_queue() -> None:
    store = MemoryStore(waits=False)
    caller = Machine(store)
    names = ["Nightly: Job", "rate:夜间/a", "-" * 70 + "b", "c" * 40]
    for turnstile in [Turnstile(kind, name, 1) for kind in ("lock", "semaphore") for name in names]:
        caller.call(caller.engine.enter(turnstile, caller.claim("a"), False))
        for text in (turnstile.address, turnstile.name, turnstile.address.removeprefix("semaphore:rate:")):
            for end in range(len(text) + 1):
                assert turnstile in [listed.turnstile for listed in caller.call(caller.engine.page(text[:end])).found]
    with mock.patch.object(store, "read", wraps=store.read) as read:
        assert len(caller.call(caller.engine.page("Night")).found) == read.call_count == 2


def test_a_large_result_is_not_cached_but_survives_a_renewal_and_expires_on_time() -> None:
    store = MemoryStore(tells_time=False, waits=False)
    writer = Machine(store)
    reader = Machine(store)
    mark = Turnstile("once", "done:key", 1)
    claim = writer.claim("a")._replace(payload=b"x" * 10_000)
    writer.call(writer.engine.enter(mark, claim, True))
    for reads in (0, 1):
        with mock.patch.object(store, "read", wraps=store.read) as read:
            writer.call(*writer.engine.renew([(mark, writer.claim("a"))]))
        assert read.call_count == reads
    for machine in (writer, reader, reader):
        assert machine.call(machine.engine.look(mark)).claims[0].payload == claim.payload
        assert len(repr(vars(machine.client._queues))) < 5000
    reader.now += 12  # without its wall clock, so that its stamps do not help
    assert not reader.call(reader.engine.look(mark)).claims
