"""A user's program. It carries out the orders on its input side by side, and prints what holdfast tells it, and when.

Orders are written once, as coroutines. On the blocking API they never suspend, and each runs in a thread of its own.
"""

import asyncio
import contextlib
import json
import os
import sys
import threading
import time
import traceback
from concurrent.futures import ThreadPoolExecutor

import holdfast

TICK_S = 0.2

_SCHEDULER = os.open("/proc/self/schedstat", os.O_RDONLY)


def tick():
    """Return the time, and for how many seconds so far the main thread was ready to run but had no processor."""
    _, starved_ns, _ = os.pread(_SCHEDULER, 100, 0).split()
    return time.monotonic(), int(starved_ns) / 1e9


def report(event, **facts):
    os.write(1, json.dumps({"event": event, "at": time.monotonic(), **facts}).encode() + b"\n")


class Application:
    def __init__(self, api, url, namespace, is_store, options):
        self.is_async = api == "aio"
        self.is_store = is_store
        self.namespace = namespace
        self.options = options
        self.client = self.connect(url)
        self.kept = []
        self.ticks = []
        self.insisting_s = 30

    def connect(self, url):
        module = holdfast.aio if self.is_async else holdfast
        if self.is_store:
            limits = {"within_s": self.options["patience_s"]} if "patience_s" in self.options else {}
            return module.ShardedStore(url.split(), name=self.namespace, **limits)
        return module.connect(url, namespace=self.namespace, **self.options)

    async def go(self, result):
        return await result if self.is_async else result

    async def pause(self):
        await self.go((asyncio.sleep if self.is_async else time.sleep)(TICK_S))

    async def use(self, name, timeout_s=None):
        """Acquire and release a lock, or write and read a key."""
        if self.is_store:
            await self.go(self.client.set(name, b"value"))
            assert await self.go(self.client.get(name)) == b"value"
        else:
            lease = await self.go(self.client.lock(name).acquire(timeout_s=timeout_s))
            await self.go(lease.release())

    async def use_at(self, url):
        self.client = self.connect(url)
        await self.use("a")

    async def limit_attempts(self, timeout_s):
        self.insisting_s = timeout_s

    async def insist(self, name):
        """Call again and again, until a call succeeds."""
        while True:
            with contextlib.suppress(holdfast.Unavailable, holdfast.OutcomeUnknown, holdfast.AcquireTimeout):
                return await self.use(name, timeout_s=self.insisting_s)
            await self.pause()

    async def hold(self):
        self.lease = await self.go(self.client.lock("held").acquire())
        self.lease.on_lost(lambda *_: report("stop on_lost"))
        report("start on_lost")

    async def release(self):
        self.lease.ensure_held()
        await self.go(self.lease.release())

    async def lead(self):
        leadership = await self.go(self.client.election("led").campaign())
        await self.follow("is_leader", lambda: leadership.is_leader)

    async def join(self):
        joining = self.client.partitions("shared", count=1).join(
            on_assigned=lambda *_: report("start on_revoked"), on_revoked=lambda *_: report("stop on_revoked")
        )
        share = await self.go(joining)
        self.kept.append(share)
        await self.follow("owned", lambda: share.owned)

    async def work(self):
        with contextlib.suppress(holdfast.LeaseLost):
            async with self.client.lock("worked"):
                report("start cancellation")
                try:
                    await asyncio.Event().wait()
                finally:
                    report("stop cancellation")

    async def follow(self, sign, is_true):
        """Report when ``is_true()`` first held, and the last moment at which it is known to have held."""
        while not is_true():
            await self.pause()
        report(f"start {sign}")
        asked_at = true_at = time.monotonic()
        while is_true():
            true_at = asked_at
            await self.pause()
            asked_at = time.monotonic()
        report(f"stop {sign}", at=true_at)

    async def fill_executor(self):
        loop = asyncio.get_running_loop()
        loop.set_default_executor(ThreadPoolExecutor(1))
        self.kept.append(loop.run_in_executor(None, threading.Event().wait))

    async def list_ticks(self):
        return [*self.ticks, tick()]

    async def carry_out(self, label, order, arguments):
        began = time.monotonic()
        try:
            result = await getattr(self, order)(**arguments)
        except Exception as error:
            traceback.print_exc()
            report(label, began=began, error=f"{type(error).__name__}: {error}")
        else:
            report(label, began=began, error="", result=result)

    def take_orders(self, loop):
        for line in sys.stdin:
            order = self.carry_out(*json.loads(line))
            if self.is_async:
                self.kept.append(asyncio.run_coroutine_threadsafe(order, loop))
            else:
                threading.Thread(target=self.drive, args=(order,)).start()

    @staticmethod
    def drive(order):
        with contextlib.suppress(StopIteration):
            order.send(None)
        threading.Event().wait()  # a lease's thread lives on, as it would in a program that works under the lease

    async def serve(self):
        """Tick for ever. A call that blocks the event loop, or keeps the GIL, shows as a gap."""
        threading.Thread(target=self.take_orders, args=(asyncio.get_running_loop(),)).start()
        report("ready")
        while True:
            self.ticks.append(tick())
            await asyncio.sleep(TICK_S)


if __name__ == "__main__":
    asyncio.run(Application(**json.loads(sys.argv[1])).serve())
