"""A client whose calls of ``batched`` run in the background, so that one blocking test covers both APIs."""

import inspect
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import anyio

import holdfast
from holdfast import aio

LONG_S = 60


def until(condition):
    give_up_at = time.monotonic() + LONG_S
    while not condition():
        assert time.monotonic() < give_up_at
        time.sleep(0.001)


class Shop:
    """A client under test, whose calls run in the background, and ``other``, a blocking client of the same engine."""

    def __init__(self, url, portal, stack, **options):
        self.portal = portal
        self.other = stack.enter_context(holdfast.connect(url))
        if portal is None:
            self.pool = stack.enter_context(ThreadPoolExecutor(64))
            self.hf = holdfast.connect(url, **options)
            self.session = self.hf.session
        else:
            self.hf = aio.connect(url, **options)
            self.session = portal.call(lambda: self.hf.session)
        stack.callback(self.close)

    def close(self):
        self.hf.close() if self.portal is None else self.portal.call(self.hf.aclose)

    def function(self, body):
        """Return a batch function of this API. ``body`` may block."""
        if self.portal is None:
            return body

        async def function(*args, **kwargs):
            return await anyio.to_thread.run_sync(partial(body, *args, **kwargs))

        function.__signature__ = inspect.signature(body)
        return function

    def start(self, call, *args, **kwargs):
        start = self.pool.submit if self.portal is None else self.portal.start_task_soon
        return start(partial(call, *args, **kwargs))

    def queue(self, call, *args, **kwargs):
        """Start a call, and return its future once it waits."""
        before = self.waiting
        future = self.start(call, *args, **kwargs)
        until(lambda: self.waiting > before or future.done())
        return future

    @property
    def waiting(self):
        return sum(len(local_queue.callers) for local_queue in [*self.session.local_queues.values()])

    def in_one_batch(self, call, items):
        """Return the futures of calls that have all waited while another client had the lock."""
        with self.other.lock("x"):
            return [self.queue(call, item) for item in items]


class Gate:
    """A batch function that doubles its items, and returns only once the gate is open."""

    def __init__(self, *, is_open=True):
        self.batches = []
        self.leases = []
        self.opened = threading.Event()
        if is_open:
            self.opened.set()

    def double(self, lease, items):
        self.leases.append(lease)
        self.batches.append(items)
        assert self.opened.wait(LONG_S)
        return [2 * item for item in items]

    def caller(self, shop, **options):
        self.function = getattr(self, "function", None) or shop.function(self.double)
        return partial(shop.hf.batched("x", **options).call, self.function)


def results(futures):
    return [future.result(LONG_S) for future in futures]


def errors(futures):
    return [future.exception(LONG_S) for future in futures]
