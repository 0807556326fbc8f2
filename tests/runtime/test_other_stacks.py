"""On Python 3.11, a garbage collection during a look at another thread's stack can freeze or crash the process."""

import gc
import itertools
import subprocess
import sys

import pytest

from holdfast._insides import other_stacks

COLLECTIONS_THAT_FREE_A_LOCAL = """
import contextlib, faulthandler, gc, threading
import holdfast

faulthandler.dump_traceback_later(60, exit=True)

def leave_garbage(phase, info):
    if phase == "stop":
        cycle = [threading.local()]
        cycle.append(cycle)

def rows(lock):
    with lock:
        yield

lock = holdfast.connect("memory://").lock("x")
gc.callbacks.append(leave_garbage)
for threshold in range(1, 60):
    gc.set_threshold(threshold)
    with lock, contextlib.suppress(holdfast.Misuse), lock:
        pass
    with contextlib.contextmanager(rows)(lock), contextlib.suppress(holdfast.HoldfastError):
        lock.acquire(timeout_s=0.01)
"""

STACKS_THAT_END_DURING_A_COLLECTION = """
import gc, threading
from holdfast._insides import other_stacks

def descend(depth):
    if depth:
        return descend(depth - 1)
    is_deep.set()
    may_end.wait()

def end_the_worker(phase, info):
    global collections_left
    collections_left -= 1
    if collections_left == 0:
        may_end.set()
        worker.join()

collections_left = 0
gc.callbacks.append(end_the_worker)
for moment in range(1, 40):
    is_deep, may_end = threading.Event(), threading.Event()
    worker = threading.Thread(target=descend, args=(400,))
    worker.start()
    is_deep.wait()
    top = other_stacks.top_frames()[worker.ident]
    collections_left = moment
    gc.set_threshold(1)
    LOOK
    collections_left = 0
    gc.set_threshold(700)
    may_end.set()
    worker.join()
"""


def assert_ends_well(source):
    command = [sys.executable, "-c", source]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert ended.returncode == 0, ended.stderr


def test_a_wait_for_oneself_does_not_freeze_when_a_collection_frees_a_thread_local():
    assert_ends_well(COLLECTIONS_THAT_FREE_A_LOCAL)


@pytest.mark.parametrize(
    "look",
    [
        "list(other_stacks.named_by({worker}))",
        "other_stacks.is_within(top, end_the_worker)",
    ],
)
def test_a_look_at_a_running_thread_does_not_crash(look):
    assert_ends_well(STACKS_THAT_END_DURING_A_COLLECTION.replace("LOOK", look))


@pytest.mark.parametrize("collects", [True, False])
def test_a_look_leaves_the_collector_as_it_was_even_if_it_fails(collects):
    (gc.enable if collects else gc.disable)()
    try:
        assert other_stacks.in_one_step(gc.isenabled, tuple) == [False, ()]
        assert gc.isenabled() is collects
        with pytest.raises(KeyError):
            other_stacks.in_one_step({}.popitem)
        assert gc.isenabled() is collects
    finally:
        gc.enable()


def test_a_look_does_not_undo_another_threads_disabling_of_the_collector():
    def look_and_disable(moment):
        """Disable the collector before the look's instruction of this number, and return whether it has that many."""
        instructions = itertools.count()

        def trace(frame, event, argument):
            frame.f_trace = trace
            frame.f_trace_opcodes = True
            if next(instructions) == moment:
                gc.disable()
            return trace

        before = sys.gettrace()
        sys.settrace(trace)
        try:
            other_stacks.in_one_step(tuple)
        finally:
            sys.settrace(before)
        return next(instructions) > moment

    try:
        moment = 0
        while look_and_disable(moment):
            assert not gc.isenabled()
            gc.enable()
            moment += 1
        assert moment > 3
    finally:
        gc.enable()
