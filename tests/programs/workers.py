"""Threads and tasks that run one step of a program after another, as the hosts of real programs do."""

import asyncio
import contextvars
import queue
import threading
from concurrent.futures import Future, ThreadPoolExecutor

import trio
import trio.testing


class ThreadWorker:
    """A thread with a loop of its own."""

    def __init__(self, _):
        self._steps = queue.SimpleQueue()
        self._thread = threading.Thread(target=self._work, daemon=True)
        self._thread.start()

    def _work(self):
        for step, result in iter(self._steps.get, None):
            try:
                result.set_result(step())
            except Exception as error:
                result.set_exception(error)

    async def run(self, step):
        result = Future()
        self._steps.put((step, result))
        return result.result(timeout=30)

    async def end(self):
        self._steps.put(None)
        self._thread.join()


class ContextWorker(ThreadWorker):
    """A thread that runs each step in a context of its own, as anyio and `asyncio.to_thread` do."""

    async def run(self, step):
        return await super().run(lambda: contextvars.Context().run(step))


class PoolWorker:
    """The thread of a pool, to which each step is a job."""

    def __init__(self, _):
        self._pool = ThreadPoolExecutor(1)

    async def run(self, step):
        return self._pool.submit(step).result(timeout=30)

    async def end(self):
        self._pool.shutdown()


async def outcome_of(step):
    result = Future()
    try:
        result.set_result(await step())
    except Exception as error:
        result.set_exception(error)
    return result


class AsyncioWorker:
    def __init__(self, _):
        self._steps = asyncio.Queue()
        self._results = asyncio.Queue()
        self._task = asyncio.create_task(self._work())

    async def _work(self):
        while (step := await self._steps.get()) is not None:
            self._results.put_nowait(await outcome_of(step))

    async def run(self, step):
        self._steps.put_nowait(step)
        return (await self._results.get()).result()

    async def end(self):
        self._steps.put_nowait(None)
        await self._task


class TrioWorker:
    def __init__(self, nursery):
        self._send_step, steps = trio.open_memory_channel(1)
        send_result, self._results = trio.open_memory_channel(1)
        nursery.start_soon(self._work, steps, send_result)

    async def _work(self, steps, send_result):
        async with send_result:
            async for step in steps:
                await send_result.send(await outcome_of(step))

    async def run(self, step):
        await self._send_step.send(step)
        return (await self._results.receive()).result()

    async def end(self):
        self._send_step.close()
        async for _ in self._results:
            pass
        await trio.testing.wait_all_tasks_blocked()


WORKERS = {
    "threads": ThreadWorker,
    "contexts": ContextWorker,
    "pool": PoolWorker,
    "asyncio": AsyncioWorker,
    "trio": TrioWorker,
}
