"""An exception that another thread raises, as a task queue's time limit does, frees locks and ends waits."""

import ctypes
import gc
import itertools
import sys
import threading
import weakref
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest

from holdfast import Poll, sync
from holdfast._insides import other_stacks
from holdfast.engines.memory import MemoryEngine
from holdfast.lab.servers import eventually
from tests.support.client_control import is_any_held
from tests.support.interruption_points import SignalAt


class TimeLimit(BaseException):
    pass


def raising_in(thread: threading.Thread) -> Callable[[], object]:
    assert thread.ident is not None
    raise_there = ctypes.pythonapi.PyThreadState_SetAsyncExc
    return partial(raise_there, ctypes.c_ulong(thread.ident), ctypes.py_object(TimeLimit))


def slow_operand() -> Any:
    """Return an object during whose negation the time is up. As in numpy, the negation itself does not notice it."""
    return type("Slow", (), {"__neg__": staticmethod(raising_in(threading.current_thread()))})()


@pytest.fixture
def hf() -> Iterator[sync.Client]:
    with sync.Client(MemoryEngine()) as client:
        yield client


BLOCKS: dict[str, Callable[[sync.Client, threading.Lock], Any]] = {
    "lock": lambda hf, old: hf.lock("x"),
    "sticky": lambda hf, old: hf.lock("x", sticky=True),
    "lease": lambda hf, old: hf.lock("x").acquire(),
    "writer": lambda hf, old: hf.rwlock("x").write(),
    "both": lambda hf, old: sync.Both(old, hf.lock("x")),
    "leadership": lambda hf, old: hf.election("x").campaign(),
    "membership": lambda hf, old: hf.group("x").join(),
}


@pytest.mark.parametrize("block", BLOCKS)
def test_a_time_limit_in_the_last_operation_of_a_block_frees_the_lock(hf: sync.Client, block: str) -> None:
    old, slow = threading.Lock(), slow_operand()
    for _ in range(2):
        with pytest.raises(TimeLimit) as raised, BLOCKS[block](hf, old) as lease:
            _ = -slow
        assert raised.traceback[-1].name == "exit"  # it came as the block was ending
        assert (lease.state, old.locked()) == ("RELEASED", False)
        assert not is_any_held(hf)


@pytest.mark.parametrize("on_busy", ["wait", "skip"])
def test_a_time_limit_in_the_last_operation_of_a_decorated_function_frees_the_lock(
    hf: sync.Client, on_busy: Any
) -> None:
    @hf.lock("x", on_busy=on_busy)
    def work(slow: Any) -> Any:
        return -slow

    with pytest.raises(TimeLimit):
        work(slow_operand())
    assert not hf.session.claim_states


def test_a_time_limit_in_an_inner_block_leaves_the_lock_to_the_outer_one(hf: sync.Client) -> None:
    lock, slow = hf.lock("x", reentrant=True), slow_operand()
    with lock as lease:
        with pytest.raises(TimeLimit), lock:
            _ = -slow
        assert lease.is_held
    assert not lease.is_held


def test_a_time_limit_frees_the_lock_just_after_a_dropped_client_was_collected(hf: sync.Client) -> None:
    slow = slow_operand()
    for _ in range(10):
        dropped = [sync.Client(MemoryEngine()).session]
        with pytest.raises(TimeLimit), hf.lock("x"):  # noqa: PT012
            dropped.clear()
            gc.collect()  # starts a thread that closes the session
            _ = -slow
        assert not is_any_held(hf)


def test_an_exit_that_is_looked_up_by_hand_and_dropped_releases_nothing(hf: sync.Client) -> None:
    lock = hf.lock("x")
    leave = lock.__exit__
    lease = lock.__enter__()
    del leave
    assert lease.is_held


@pytest.mark.parametrize("sticky", [False, True])
def test_a_released_lease_runs_no_finalizer_that_could_swallow_a_time_limit(hf: sync.Client, sticky: bool) -> None:
    lease = hf.lock("x", sticky=sticky).acquire()
    lease.release()
    known, calls, before = weakref.ref(lease), list[str](), sys.getprofile()
    sys.setprofile(lambda frame, event, _: calls.append(frame.f_code.co_name) if event == "call" else None)
    del lease
    sys.setprofile(before)
    assert (known(), calls) == (None, [])


@pytest.mark.parametrize("options", [{}, {"sticky": True}, {"strategy": Poll(3600)}])
def test_a_time_limit_ends_a_wait(hf: sync.Client, options: dict[str, Any]) -> None:
    lock, ended = hf.lock("x", ttl_s=3600, **options), threading.Event()

    def work() -> None:
        try:
            lock.acquire()
        except TimeLimit:
            ended.set()

    with lock:
        worker = threading.Thread(target=work, daemon=True)
        worker.start()
        eventually(lambda: is_asleep(worker))
        raising_in(worker)()
        assert ended.wait(60)
    assert lock.try_acquire() is not None


def is_asleep(thread: threading.Thread) -> bool:
    return other_stacks.top_frames()[thread.ident or 0].f_code.co_name in ("get", "sleep")


@pytest.mark.parametrize("reentrant", [False, True])
def test_a_time_limit_before_a_block_has_begun_leaves_its_lease_held(hf: sync.Client, reentrant: bool) -> None:
    def end_time() -> None:
        raise TimeLimit

    for place in itertools.count():
        lease = hf.lock(f"x{place}", reentrant=reentrant).acquire()
        try:
            with SignalAt(place, end_time) as interruption, lease:
                sys.setprofile(None)  # the entry has no further place
                break
        except TimeLimit:
            pass
        assert lease.is_held, interruption.where
        lease.release()
    assert place > 10
