"""Wherever Ctrl-C strikes a blocking caller of `batched`, the lock becomes free, and the other callers are served."""

import itertools
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import holdfast
from holdfast import sync
from holdfast.engines.memory import MemoryEngine
from tests.core.test_interrupts_lines import small_heap  # noqa: F401 (it collects the coroutines that never began)
from tests.support.interruption_points import SignalAt

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")

LONG_S = 60
TTL_S = 3600  # so that no expiry hides a lock that was left held
PACKAGE = Path(holdfast.__file__).parent
CLIENT = tuple(str(path) for path in PACKAGE.iterdir() if path.name != "engines")
"""An engine is on another machine, which the signal does not reach."""


def until(condition, what):
    give_up_at = time.monotonic() + LONG_S
    while not condition():
        assert time.monotonic() < give_up_at, what
        time.sleep(0.0005)


def interrupt():
    raise KeyboardInterrupt


class Scene:
    """A caller that gets a signal at one place, and a neighbour that waits before or behind it for a held lock."""

    def __init__(self, place):
        self.engine = MemoryEngine()
        self.hf = sync.Client(self.engine)
        self.signal = SignalAt(place, interrupt, CLIENT)
        self.ran = []
        self.has_left = threading.Event()

    def record(self, lease, items):
        self.ran.extend(items)
        return items

    def call(self, item):
        return self.hf.batched("x", ttl_s=TTL_S).call(self.record, item)

    def call_with_signal(self):
        """Return the KeyboardInterrupt, whose traceback keeps finalizers from cleaning up after the call."""
        try:
            with self.signal:
                assert self.call("subject") == "subject"
        except KeyboardInterrupt as error:
            return error
        finally:
            self.has_left.set()

    def wait_for_callers(self, count):
        def have_come():
            waiting = sum(len(queue.callers) for queue in [*self.hf.session.local_queues.values()])
            return self.has_left.is_set() or (waiting >= count and len(self.hf.lock("x").waiters()) == 1)

        until(have_come, "a caller did not come to wait")

    def play(self, role, pool):
        if role == "alone":
            return self.call_with_signal()
        with sync.Client(self.engine) as other:
            lease = other.lock("x", ttl_s=TTL_S).acquire()

            def neighbour():
                if role == "leader":
                    self.wait_for_callers(1)
                return self.call("neighbour")

            def release():
                self.wait_for_callers(2)
                lease.release()

            served = pool.submit(neighbour)
            if role == "follower":
                self.wait_for_callers(1)
            released = pool.submit(release)
            error = self.call_with_signal()
            released.result(LONG_S)
            assert served.exception(LONG_S) is None, self.signal.where
            assert served.result() == "neighbour"
            return error


@pytest.mark.slow
@pytest.mark.parametrize("role", ["alone", "leader", "follower"])
def test_an_interrupt_at_any_place_affects_only_its_caller(role):
    for place in itertools.count():
        scene = Scene(place)
        with ThreadPoolExecutor(2) as pool, scene.hf:
            scene.call("first")  # all is opened, and a thread becomes idle
            error = scene.play(role, pool)
            where = scene.signal.where
            assert (error is not None) == bool(where), where
            until(lambda: "lock:x" not in scene.engine.queues, f"still held after {where}")  # noqa: B023
            assert pool.submit(scene.call, "last").exception(LONG_S) is None, where
            assert len(scene.ran) == len(set(scene.ran)), where
        if not where:
            break
    assert place > 50
