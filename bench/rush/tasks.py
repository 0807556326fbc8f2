"""One process's part of a spike of asyncio tasks."""

import asyncio
import contextlib
import math
import os
import threading
import time
from collections.abc import Sequence
from multiprocessing.connection import Connection

import holdfast.aio

from .load import WORK_S, Load
from .subjects import OF_TASKS
from .tally import BYSTANDER_PAUSE_S, BYSTANDER_TTL_S, Hold, Refused, Tally


async def serve(url: str, prefix: str, loads: Sequence[Load], pipe: Connection, *, has_bystander: bool) -> None:
    """Run the loads one after the other on one client, with names that begin with ``prefix``."""
    subject = OF_TASKS[loads[0].subject]
    async with subject.connect(url) as client:
        await subject.use(client, f"{prefix}-first-{os.getpid()}", None, lambda *_, **__: asyncio.sleep(0))
        leases = []
        has_bystander = has_bystander and isinstance(client, holdfast.aio.Client)
        if has_bystander:
            # In a block, the loss of this lease would cancel the spike.
            leases.append(await client.lock(f"{prefix}-held", ttl_s=BYSTANDER_TTL_S).acquire())
            with contextlib.suppress(holdfast.Unsupported):  # a quorum that does not sync has no elections
                leases.append(await client.election(f"{prefix}-led", BYSTANDER_TTL_S).campaign())
        for load in loads:
            await _Callers(client, prefix, Tally(load, leases)).run(pipe, has_bystander)


class _Callers:
    """The tasks of one load."""

    def __init__(self, client: holdfast.aio.Client, prefix: str, tally: Tally) -> None:
        self._client = client
        self._prefix = prefix
        self._tally = tally
        self._load = tally.load

    async def run(self, pipe: Connection, has_bystander: bool) -> None:
        await asyncio.to_thread(self._tally.wait_for_start, pipe)
        # A thread of its own reports on time, even if the event loop and its executor are seconds behind.
        reporter = threading.Thread(target=self._tally.report_at_end, args=[pipe], daemon=True)
        reporter.start()
        async with asyncio.TaskGroup() as group:
            if has_bystander:
                group.create_task(self._stand_by())
            for _ in range(self._load.callers // self._load.processes):
                group.create_task(self._come_again())
            for due in self._load.arrivals(self._tally.start):
                if (wait_s := due - time.monotonic()) > 0:
                    await asyncio.sleep(wait_s)
                group.create_task(self._call())
        await asyncio.to_thread(reporter.join)

    async def _come_again(self) -> None:
        while self._tally.is_running:
            await self._call()
            await asyncio.sleep(0)  # a call that ends without I/O would otherwise keep the event loop

    async def _call(self) -> None:
        async def work(name: str, share: float = 1.0, *, is_final: bool = False) -> None:
            entered = self._tally.admit(key)
            cancellation.reschedule(None)
            await asyncio.sleep(WORK_S)
            self._tally.holds.append(Hold(name, entered, math.inf if is_final else time.monotonic(), share))

        load = self._load
        name = f"{self._prefix}-{load.draw_name()}"
        with self._tally.call() as key:
            try:
                async with asyncio.timeout(load.timeout_s if load.cancels else None) as cancellation:
                    await OF_TASKS[load.subject].use(self._client, name, None if load.cancels else load.timeout_s, work)
            except TimeoutError:
                if cancellation.expired():
                    raise Refused from None
                raise

    async def _stand_by(self) -> None:
        while self._tally.is_running:
            with self._tally.bystander():
                async with self._client.lock(f"{self._prefix}-free"):
                    pass
            await asyncio.sleep(BYSTANDER_PAUSE_S)
