"""The life of the connection for advisory locks. The test does the work of the thread, in virtual time."""

import contextlib
import queue
from collections.abc import Callable
from typing import Any
from unittest.mock import Mock, call

import pytest

from holdfast.engines.document import advisory_waits
from holdfast.engines.document.advisory_waits import (
    CALL_S,
    FRESH_S,
    IDLE_S,
    LEAST_PAUSE_S,
    NEAR,
    SLICE_S,
    AdvisoryWaits,
)
from holdfast.engines.document.hand_over_locks import Conflict, HandOverLocks
from holdfast.engines.document.observed_queues import GROWTH
from holdfast.engines.document.steps import Call
from holdfast.engines.document.store import Document
from holdfast.errors import Unavailable
from holdfast.model import Turnstile
from tests.support.document_rig import LOCK

READ = Call("read", ("key",), 1)


class OutOfWork(BaseException):
    """The thread would now sleep."""


class Waiter:
    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.now = 100.0
        self.aheads: list[str] = []
        self.wait_s = 0.0
        self.threads = Mock()
        self.look = Mock()
        self.left = Mock()
        self.locks = Mock(spec=HandOverLocks)
        self.connect = Mock(return_value=self.locks)
        self.places: list[Any] = []
        monkeypatch.setattr(advisory_waits, "monotonic", lambda: self.now)
        monkeypatch.setattr(advisory_waits, "BackgroundThread", self.threads)
        self.waits = AdvisoryWaits(
            Mock(advisory_locks=self.connect), lambda *_: "".join(self.aheads[:1]), self.look, self._look_by
        )
        self.waits._places = Mock(put=self.places.append, get=self._next)
        self.waits._left = self.left

    def _look_by(self, turnstile: Turnstile, read: Callable[[str], Any]) -> bool:
        self.now += self.wait_s
        del self.aheads[0]
        return read("key") is not None

    def _next(self, timeout_s: float | None) -> Any:
        if not self.places:
            raise OutOfWork(timeout_s)
        if (place := self.places.pop(0)) is queue.Empty:
            raise place
        return place

    def work(self) -> Any:
        """Return for how long the thread then sleeps, or "ended"."""
        try:
            self.waits._run()
        except OutOfWork as sleep:
            return sleep.args[0]
        return "ended"

    def get_admitted(self, aheads: str = "a") -> None:
        self.aheads = list(aheads)
        assert self.waits.join(LOCK, ["m"], 0)
        self.work()


@pytest.fixture
def waiter(monkeypatch: pytest.MonkeyPatch) -> Waiter:
    return Waiter(monkeypatch)


def test_one_thread_serves_one_row_at_a_time_and_connects_only_near_the_front(waiter: Waiter) -> None:
    waits = waiter.waits
    assert not waits.join(LOCK, ["m"], NEAR)
    waiter.get_admitted()
    waits.leave("other")
    assert waits.join(LOCK, ["m", "n"], 0)
    assert not waits.join(LOCK, ["n"], 0)
    for _ in range(2):
        waits.leave("m")
    assert waits.join(LOCK, ["n"], NEAR)
    waiter.work()
    assert waiter.locks.release.call_count == waiter.threads().start.call_count == 1


@pytest.mark.parametrize(("is_idle", "may_block"), [(True, True), (True, False), (False, True), (False, False)])
def test_the_advisory_lock_is_freed_once_by_whoever_has_the_connection(
    waiter: Waiter, is_idle: bool, may_block: bool
) -> None:
    waiter.get_admitted()
    if not is_idle:
        waiter.waits.carry(Call("write", ("key", "", 1), 1, ("m",)), Mock())
        assert waiter.waits.join(LOCK, ["m"], 0)
    waiter.aheads = ["a"]
    waiter.waits.leave("m", may_block=may_block)
    assert waiter.locks.release.call_count == (is_idle and may_block)
    assert waiter.left.put.called != is_idle
    assert waiter.waits.can_carry(READ) == (is_idle and may_block)
    waiter.work()
    assert waiter.locks.release.call_count == waiter.locks.wait_and_read.call_count == 1


@pytest.mark.parametrize(("wait_s", "aheads", "waited"), [(1, "aaabb", [1, 2, 1]), (SLICE_S / 2, "aa", [])])
def test_the_thread_pauses_only_after_a_short_wait_that_changed_nothing(
    waiter: Waiter, wait_s: float, aheads: str, waited: list[float]
) -> None:
    waiter.wait_s = wait_s
    waiter.get_admitted(aheads)
    assert waiter.left.wait.mock_calls == [call(LEAST_PAUSE_S + GROWTH * waited_s) for waited_s in waited]
    assert waiter.locks.wait_and_read.mock_calls == [call("m", ahead, "key", SLICE_S) for ahead in aheads]
    assert not waiter.look.called


@pytest.mark.parametrize(("breaks", "connections"), [(False, 1), (True, 2)])
def test_a_broken_connection_is_replaced_after_a_pause_in_which_the_thread_polls(
    waiter: Waiter, breaks: bool, connections: int
) -> None:
    waiter.locks.stands_in_for.return_value = False
    waiter.locks.wait.side_effect = OSError if breaks else None
    waiter.wait_s = IDLE_S / 2
    waiter.get_admitted("aaa")
    assert waiter.connect.mock_calls.count(call(CALL_S)) == connections
    waiter.locks.wait.assert_called_with("m", "a", SLICE_S)
    assert waiter.look.call_count == 3
    assert not waiter.waits.can_carry(READ)
    waiter.waits.leave("m")


@pytest.mark.parametrize(
    ("method", "error"), [("release", OSError), ("wait_and_read", ValueError), ("read", Unavailable)]
)
def test_a_connection_that_has_failed_is_closed(waiter: Waiter, method: str, error: type[Exception]) -> None:
    getattr(waiter.locks, method).side_effect = error("failed")
    waiter.get_admitted()
    assert isinstance(waiter.waits.carry(READ, Mock()), Unavailable) == (method == "read")
    waiter.waits.leave("m")
    assert waiter.locks.close.call_count == 1
    assert waiter.work() is None


def test_an_idle_connection_is_closed_unless_it_holds_an_advisory_lock(waiter: Waiter) -> None:
    waiter.get_admitted()
    for sleep_s in (IDLE_S, None):
        waiter.places.append(queue.Empty)
        assert waiter.work() == sleep_s
        waiter.waits.leave("m")


@pytest.mark.parametrize(
    ("step", "after_s", "is_carried"),
    [
        (READ, 0.5, True),
        (READ, FRESH_S, False),
        (Call("read", ("other",), 1), 0, False),
        (Call("write", ("key", "", None), 1), 0, False),
        (Call("delete", ("key", 1), 1), 0, False),
    ],
)
def test_the_connection_carries_only_calls_for_the_queue_that_it_has_just_read(
    waiter: Waiter, step: Call, after_s: float, is_carried: bool
) -> None:
    waiter.get_admitted()
    waiter.now += after_s
    with contextlib.nullcontext() if is_carried else pytest.raises(Unavailable):
        assert waiter.waits.carry(step, Mock(side_effect=Unavailable("the backend's"))) is waiter.locks.read()
    assert not waiter.locks.close.called


@pytest.mark.parametrize(
    ("leaving", "reply", "releases"), [("m", 2, 0), ("m", None, 1), ("m", Conflict(Document("", 2)), 1), ("n", 2, 1)]
)
def test_only_the_successful_write_of_its_own_release_frees_the_advisory_lock(
    waiter: Waiter, leaving: str, reply: Any, releases: int
) -> None:
    waiter.get_admitted()
    (waiter.locks.write_and_release if leaving == "m" else waiter.locks.write).return_value = reply
    assert waiter.waits.carry(Call("write", ("key", "", 1), 1, (leaving,)), Mock()) == reply
    waiter.waits.leave("m")
    assert waiter.locks.release.call_count == releases


def test_a_close_leaves_the_connection_to_the_call_that_it_carries(waiter: Waiter) -> None:
    def meanwhile(*_: object) -> None:
        assert not waiter.waits.can_carry(READ)
        assert not waiter.waits.join(LOCK, ["n"], 0)
        waiter.waits.close()
        assert waiter.work() == "ended"
        assert not waiter.locks.close.called

    waiter.get_admitted()
    waiter.waits.leave("m")
    waiter.locks.read.side_effect = meanwhile
    waiter.waits.carry(READ, Mock())
    assert waiter.locks.close.called
    assert waiter.places == []


@pytest.mark.parametrize("is_waiting", [False, True])
def test_a_close_ends_the_wait_and_the_connection(waiter: Waiter, is_waiting: bool) -> None:
    waiter.get_admitted()
    waiter.waits.leave("m")
    waiter.aheads = ["b"]
    if is_waiting:
        waiter.waits.join(LOCK, ["n"], 0)
    waiter.waits.close()
    assert waiter.locks.close.called != is_waiting
    assert waiter.work() == "ended"
    assert (waiter.aheads, waiter.locks.close.call_count) == (["b"], 1)
