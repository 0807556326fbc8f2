"""Counts what one client costs a real server, in a way that does not depend on the speed of the machine.

The clients' clock moves only while all tasks wait for it, and requests go out one at a time. The clients get no
signals, since these would race with the clock. So a waiter learns of a change at its next poll.
"""

import asyncio
import contextlib
import inspect
from collections import Counter

from holdfast._runtime.asyncio_tasks import AsyncioRuntime
from holdfast.model import Claim

TTL_S = 200
"""Longer than a test may run, so that nothing expires on the server."""

QUIET_TURNS = 10
"""After so many iterations of the event loop without a request, all tasks are taken to wait for the clock."""


class SteppedRuntime(AsyncioRuntime):
    """A runtime whose time and requests belong to a `GrowthRig`."""

    def __init__(self, rig, link):
        super().__init__(link)
        self._rig = rig
        self._began_at = self.now()
        self.now = lambda: self._began_at + rig.elapsed_s

    def random(self):
        return 0.5

    async def call(self, request, timeout_s):
        async with self._rig.sending(self, 1):
            return await self.link.call(request, TTL_S)

    async def call_many(self, requests, timeout_s):
        async with self._rig.sending(self, len(requests)):
            return await self.link.call_many(requests, TTL_S)

    async def sleep(self, delay_s):
        await asyncio.sleep(0)
        await self.wait_signal(self.mailbox(), self.now() + delay_s)

    async def wait_signal(self, mailbox, deadline):
        if deadline <= self.now():
            return await mailbox.get(0)
        self._rig.sleepers[mailbox] = round(deadline - self._began_at, 4) + 0.001  # never early through rounding
        try:
            return await mailbox.get(None)
        finally:
            self._rig.sleepers.pop(mailbox, None)

    wait_throttled = wait_signal

    async def listen(self, deliver, resync, timeout_s):
        return False

    async def watch(self, turnstile, timeout_s):
        pass

    async def unwatch(self, turnstile):
        pass

    async def close(self):
        async with self._rig.wire:
            await super().close()


class GrowthRig:
    """One run of a scene at one ``size``. It counts the costs of `client`, but not those of `others`.

    ``totals`` returns the server's counts, which only rise.
    """

    def __init__(self, url, totals, size):
        self.url = url
        self.size = size
        self.client = None
        self.others = None
        self.costs = {}
        self.elapsed_s = 0.0
        self.sleepers = {}
        self.wire = asyncio.Lock()
        self._totals = totals
        self._quiet_turns = 0
        self._counted_runtime = None
        self._spent_by_task = {}

    async def keep_time(self):
        """Wake the next sleeper whenever nothing else happens."""
        while True:
            await asyncio.sleep(0)
            async with self.wire:
                self._quiet_turns += 1
            if self._quiet_turns >= QUIET_TURNS:
                self._quiet_turns = 0
                mailbox = min(self.sleepers, key=self.sleepers.get, default=None)
                if mailbox is not None and self.sleepers[mailbox] < self.elapsed_s + 2 * TTL_S:
                    self.elapsed_s = max(self.elapsed_s, self.sleepers.pop(mailbox))
                    mailbox._wake()

    @contextlib.asynccontextmanager
    async def sending(self, runtime, requests):
        spent = self._spent_by_task.get(asyncio.current_task().get_name())
        is_counted = spent is not None and runtime is self._counted_runtime
        async with self.wire:
            before = self._totals() if is_counted else None
            try:
                yield
            finally:
                self._quiet_turns = 0
                if is_counted:
                    spent.update(self._totals() - before, requests=requests)

    def _note(self, row, spent):
        """Keep the least counts of all rounds. The others may include a first use, or a link's own requests."""
        self.costs[row] = self.costs.get(row, spent) & spent

    @contextlib.contextmanager
    def counting(self, row, *loops):
        """Count the requests of this task and of the background ``loops`` as the cost of ``row``."""
        spent = Counter()
        tasks = [asyncio.current_task().get_name(), *(f"holdfast-{loop}" for loop in ("cleanup", *loops))]
        self._counted_runtime = self.client.session.runtime
        self._spent_by_task = dict.fromkeys(tasks, spent)
        yield
        self._spent_by_task = {}
        self._note(row, spent)

    async def cost(self, method, *args, **options):
        """Call a public method, and note its cost. Of an iterator, take the first item."""
        with self.counting(method.__qualname__):
            result = method(*args, **options)
            if inspect.isasyncgen(result):
                async with contextlib.aclosing(result):
                    return await anext(result)
            return await result

    async def store_cost(self, method, *args, **options):
        """Call a method of a store, which has no runtime, and note all that its server did meanwhile."""
        async with self.wire:
            before = self._totals()
            result = method(*args, **options)
            if inspect.isasyncgen(result):
                result = [item async for item in result]
            elif inspect.isawaitable(result):
                result = await result
            self._note(method.__qualname__, self._totals() - before)
        return result

    async def extend(self, lease):
        """Note the cost of an extension, whose request the renewer sends."""
        await self.sleep(1)  # or the acquisition itself would confirm it
        with self.counting(lease.extend.__qualname__, "renewal"):
            await lease.extend(TTL_S)

    async def sleep(self, seconds):
        await self.client.session.runtime.sleep(seconds)

    async def idle(self, loop, seconds):
        """Note what a background loop costs in so many seconds."""
        with self.counting(f"loop {loop}", loop):
            await self.sleep(seconds)

    async def fill_queue(self, turnstile, weight=1, payload=""):
        """Add ``size`` claims to a queue, as of so many processes. ``{}`` in the payload is the number of each."""
        session = self.others.session
        async with self.wire:  # Redis takes waiters for dead if they do not listen
            await session.runtime.link.listen(lambda signal: None, lambda: None, TTL_S)
        for number in range(self.size):
            data = payload.format(number).encode()
            claim = Claim(session.new_id(), weight, TTL_S, session.runtime.inbox, f"host-{number}:1", data)
            await session.call(session.engine.enter(turnstile, claim, False))
