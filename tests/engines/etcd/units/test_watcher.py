"""Which keys a claim watches, and which signals and reads follow from their events."""

import asyncio
import contextlib
import threading
from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast.engines.etcd.replies import KeyValue, WatchEvent
from holdfast.engines.etcd.requests import EtcdRequest, KeyRange, watch
from holdfast.engines.etcd.watcher import ClaimWatcher
from holdfast.engines.etcd.watches import MAX_REVISION, KeyWatch
from holdfast.errors import Unavailable
from holdfast.model import ADMITTED, CHANGED, CHECK, GONE, WANTED, Turnstile
from tests.support.etcd_rig import LOCK, PAIR, PARTY, Etcd, EtcdClient


class Listener(EtcdClient):
    """A client with its watcher and checks. The test sends the events."""

    def __init__(self, etcd: Etcd, loop: asyncio.AbstractEventLoop) -> None:
        super().__init__(etcd)
        self.loop = loop
        self.watches: list[KeyWatch] = []
        self.reads = 0
        self.watcher = self.operations.watcher = ClaimWatcher(
            self.state, Mock(exchange=self._exchange), loop, self.signals.append
        )
        self.watcher._watches = Mock(add=self._add, remove=self.watches.remove)

    def _add(self, keys: KeyRange, revision: int, callback: Any, *, deletes_only: bool = False) -> KeyWatch:
        # A watch begins just after its read, which the move of a key may have followed.
        assert revision in (0, self.etcd.header.revision, self.etcd.header.revision + 1)
        self.watches.append(KeyWatch(0, keys, revision, callback, deletes_only, self.loop.create_future()))
        return self.watches[-1]

    async def _exchange(self, requests: list[EtcdRequest], until: float) -> list[Any]:
        self.reads += 1
        return list(map(self.etcd.answer, requests))

    def settle(self) -> None:
        for _ in range(3):
            self.loop.run_until_complete(asyncio.sleep(0))

    def sees(self, change: Callable[[], object], *, misses: bool = False) -> tuple[list[str], int]:
        """Make a change, and return the signals and the number of reads that follow."""
        self.settle()
        before = dict(self.etcd.keys)
        change()
        self.signals.clear()
        self.reads = self.etcd.keys_read = 0
        after = self.etcd.keys
        events = [
            WatchEvent(key not in after, found)
            for key, found in (before | after).items()
            if before.get(key) != after.get(key)
        ]
        for started in self.watches.copy():
            first, end = started.keys
            its = [
                event
                for event in events
                if first <= event.kv.key < (end or first + b"\0") and event.deleted >= started.deletes_only
            ]
            if its or misses:
                started.callback(None if misses else its)
        self.settle()
        return [signal.kind for signal in self.signals], self.reads


@pytest.fixture
def me(etcd: Etcd) -> Iterator[Listener]:
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        errors: list[object] = []
        loop.set_exception_handler(lambda _, error: errors.append(error))
        listener = Listener(etcd, loop)
        yield listener
        assert errors == []
        assert (
            not listener.watcher._checks._pending | listener.watcher._checks._repeat | listener.watcher._checks._tasks
        )


@pytest.mark.parametrize(
    ("queue", "ids", "leaving", "misses", "expected", "watches"),
    [
        (LOCK, "am", "a", False, ([ADMITTED], 0), 0),
        (LOCK, "amb", "a", True, ([ADMITTED], 2), 0),
        (LOCK, "am", "ma", False, ([GONE], 0), 0),
        (LOCK, "am", "m", True, ([GONE], 2), 0),
        (LOCK, "amb", "b", False, ([], 0), 1),
        (LOCK, "am", "", True, ([], 1), 1),
        (LOCK, "abm", "", True, ([], 1), 1),
        (LOCK, "abm", "a", False, ([], 0), 1),
        (LOCK, "abm", "b", False, ([], 2), 1),
        (LOCK, "abm", "b", True, ([], 2), 1),
        (LOCK, "abm", "ab", False, ([ADMITTED], 1), 0),
        (LOCK, "abm", "amb", False, ([GONE], 2), 0),
        (LOCK, "abcdm", "abd", False, ([], 2), 1),
        (PAIR, "abm", "a", False, ([ADMITTED], 1), 0),
        (PAIR, "abcm", "b", False, ([], 1), 2),
    ],
)
def test_a_waiter_learns_its_status_with_the_fewest_reads(
    me: Listener, other: EtcdClient, queue: Turnstile, ids: str, leaving: str, misses: bool, expected: Any, watches: int
) -> None:
    def leave() -> None:
        for id in leaving:
            if id != "m":
                other.renew(id)
            other.leave(id)

    me.turnstile = other.turnstile = queue
    for id in ids:
        (me if id == "m" else other).enter(id)
        me.settle()
    assert me.sees(leave, misses=misses) == expected
    assert len(me.watches) == watches
    assert (me.own("m") is None) == (GONE in expected[0])
    assert bool(me.own("m") and me.own("m").admitted) == (ADMITTED in expected[0])


@pytest.mark.parametrize("has_checked", [False, True])
def test_a_watch_that_began_late_admits_only_after_a_read(
    etcd: Etcd, me: Listener, other: EtcdClient, has_checked: bool
) -> None:
    other.enter("a")
    me.enter("m")
    me.sees(lambda: other.enter("b"))
    me.watches[0].complete_from = etcd.header.revision
    me.sees(lambda: None, misses=has_checked)
    assert me.sees(lambda: other.leave("a")) == ([ADMITTED], 0 if has_checked else 1)


def test_no_signal_admits_while_a_vanished_lease_is_unexplained(me: Listener, other: EtcdClient) -> None:
    other.enter("a")
    me.enter("m")
    me.state.vanished.add(Mock())
    assert me.sees(lambda: other.leave("a")) == ([CHECK], 0)


@pytest.mark.parametrize(
    ("change", "misses", "expected"),
    [
        (lambda other: other.enter("b"), False, ([WANTED], 1)),
        (lambda other: other.enter("b", nowait=True), True, ([WANTED], 1)),
        (lambda other: other.leave("m"), False, ([GONE], 1)),
        (lambda other: other.leave("a"), False, ([], 0)),
        (lambda other: other.leave("a", tombstone=True), False, ([], 1)),
        (lambda other: other.renew("m"), False, ([], 0)),
    ],
)
def test_a_holder_watches_from_its_first_renewal_until_it_is_wanted(
    me: Listener, other: EtcdClient, change: Any, misses: bool, expected: Any
) -> None:
    me.turnstile = other.turnstile = PAIR
    other.enter("a")
    me.sees(lambda: me.enter("m"))
    assert me.watches == []
    me.renew("m")
    me.renew("m")
    assert me.sees(lambda: change(other), misses=misses) == expected
    me.sees(lambda: me.renew("m"))
    assert len(me.watches) == (0 if expected[0] else 1)


def test_a_waiter_that_a_renewal_admits_keeps_only_a_holders_watch(me: Listener, other: EtcdClient) -> None:
    other.enter("a")
    me.sees(lambda: me.enter("m"))
    other.leave("a")
    me.sees(lambda: me.renew("m"))
    assert [watch.deletes_only for watch in me.watches] == [False]
    me.own("m").leaving = True
    assert me.sees(lambda: other.leave("m")) == ([], 1)


def test_members_and_claims_that_have_left_get_no_watch(me: Listener) -> None:
    me.enter("a")
    me.renew("a")
    me.enter("b")
    me.leave("a")
    me.leave("b")
    me.turnstile = PARTY
    me.enter("c")
    me.renew("c")
    me.settle()
    assert me.watches == []


@pytest.mark.parametrize(
    ("meanwhile", "expected"), [("changes", ([ADMITTED], 3)), ("leaves", ([], 1)), ("expires", ([], 1))]
)
def test_an_event_during_a_check_repeats_it_for_a_live_claim(
    etcd: Etcd, me: Listener, other: EtcdClient, meanwhile: str, expected: Any
) -> None:
    def change() -> None:
        other.leave("a")
        me.watches[0].callback(None)
        if meanwhile == "leaves":
            me.leave("m")
        etcd.wait(10 * (meanwhile == "expires"))

    other.enter("a")
    me.enter("m")
    etcd.after("read", change)
    assert me.sees(lambda: None, misses=True) == expected


def test_a_queue_has_one_watch_until_it_is_unwatched(me: Listener, other: EtcdClient) -> None:
    for _ in range(2):
        with pytest.raises(Unavailable):
            me.loop.run_until_complete(me.watcher.watch(LOCK, 0))
    assert me.sees(lambda: other.enter("a")) == ([CHANGED], 0)
    me.watcher.unwatch(LOCK)
    assert me.sees(lambda: other.leave("a")) == ([], 0)


@pytest.mark.parametrize(
    ("first", "deletes_only", "starts", "at", "complete_from", "resumes_at", "is_told"),
    [
        (10, True, 1, 9, 9, 10, False),
        (10, True, 1, 10, 10, 11, True),
        (10, True, 1, 8, MAX_REVISION, 10, True),
        (10, True, 2, 20, MAX_REVISION, 10, True),
        (10, False, 1, 20, 9, 10, False),
        (10, False, 1, 5, 9, 10, False),
        (0, False, 1, 20, -1, 21, False),
    ],
)
def test_a_watch_tells_when_it_may_have_missed_events(
    first: int, deletes_only: bool, starts: int, at: int, complete_from: int, resumes_at: int, is_told: bool
) -> None:
    heard: list[Any] = []
    started = KeyWatch(0, KeyRange(b"k"), first, heard.append, deletes_only, Mock())
    sent = [started.start_request() for _ in range(starts)]
    assert sent[-1] == watch(0, started.keys, 0 if deletes_only and starts == 1 else first, deletes_only)
    started.on_started(at)
    assert (started.complete_from, started.revision, heard) == (complete_from, resumes_at, [None] * is_told)
    events = [WatchEvent(True, KeyValue(changed=revision)) for revision in (first - 1, first)]
    started.on_events(events, 30)
    assert (heard[-1], started.revision) == (events[1:], 31)


def test_a_watcher_that_another_thread_has_made_works_only_on_its_loop():
    async def main():
        loop = asyncio.get_running_loop()
        threads = []

        def make_and_use():
            watcher = ClaimWatcher(Mock(), Mock(), loop, print)
            watcher._watches = Mock(follow_member=lambda: threads.append(threading.current_thread()))
            watcher.follow_member()

        await asyncio.to_thread(make_and_use)
        await asyncio.sleep(0)  # the thread may have ended before this task had to wait for it
        assert threads == [threading.current_thread()]

    asyncio.run(main())
