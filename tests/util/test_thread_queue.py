"""A wait on a `ThreadQueue` ends by its timeout, even if it is interrupted."""

import os
import queue
import re
import signal
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import FrameType

import pytest

import holdfast
from holdfast._util.thread_queue import SIGNALS_S, ThreadQueue

SOURCE = Path(holdfast.__file__).parent


@pytest.mark.skipif(not hasattr(signal, "SIGUSR1"), reason="it sends a signal")
def test_a_wait_ends_though_a_signal_handler_outlasts_it() -> None:
    """There `queue.SimpleQueue` goes on with what is left of the timeout, which is negative, and so for ever."""
    box: ThreadQueue[None] = ThreadQueue()
    until, waits = time.monotonic() + 0.2, threading.Event()

    def outlast(number: int, frame: FrameType | None) -> None:
        waits.set()
        while time.monotonic() <= until:
            time.sleep(0.01)

    def interrupt() -> None:
        while not waits.wait(0.02):
            os.kill(os.getpid(), signal.SIGUSR1)

    before = signal.signal(signal.SIGUSR1, outlast)
    try:
        threading.Thread(target=interrupt).start()
        with pytest.raises(queue.Empty):
            box.get(until - time.monotonic())
        waits.wait()
    finally:
        signal.signal(signal.SIGUSR1, before)


def test_the_main_thread_wakes_to_hear_of_signals_that_came_as_it_fell_asleep() -> None:
    box: ThreadQueue[str] = ThreadQueue()
    slept: list[float] = []

    class Bell:
        def acquire(self, timeout: float) -> None:
            slept.append(timeout)
            if len(slept) == 3:
                box._items.put("x")

    box._arrived = Bell()
    assert box.get() == "x"
    assert slept == [SIGNALS_S] * 3


def test_items_come_in_order_and_a_wait_without_any_ends() -> None:
    box: ThreadQueue[int | None] = ThreadQueue()
    for timeout_s in (-1.0, 0.0, 1e-9, 1e-6, 0.001):
        with pytest.raises(queue.Empty):
            box.get(timeout_s)
    for item in (1, None, 3):
        box.put(item)
    assert not box.is_empty()
    assert [box.get(0.0), box.get(-1.0), box.get()] == [1, None, 3]
    assert box.is_empty()


def test_each_of_several_waiting_threads_gets_an_item() -> None:
    box: ThreadQueue[int] = ThreadQueue()
    with ThreadPoolExecutor(4) as pool:
        got = [pool.submit(box.get, timeout_s) for timeout_s in (None, 1e9, None, 1e30)]
        for number in range(4):
            box.put(number)
        assert sorted(one.result() for one in got) == [0, 1, 2, 3]


def test_all_other_source_waits_on_this_queue() -> None:
    """Nothing else names a queue class of the standard library."""
    named = re.compile(r"^import queue as|^from queue import|\bqueue\.\w*Queue\b", re.MULTILINE)
    found = {file.relative_to(SOURCE).as_posix() for file in SOURCE.rglob("*.py") if named.search(file.read_text())}
    assert found == {"_util/thread_queue.py"}, "use ThreadQueue there"
