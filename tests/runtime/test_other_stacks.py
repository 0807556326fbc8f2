"""A garbage collection while another thread's stack is read neither freezes nor crashes the process."""

import subprocess
import sys

import pytest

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
