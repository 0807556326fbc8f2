"""One process's callers, as asyncio tasks. `threads` is the same for the blocking API."""

from __future__ import annotations

import asyncio
import contextlib
import functools
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from multiprocessing.connection import Connection

import redis.asyncio

import holdfast.aio

from ..rush.tally import Refused
from . import peers
from .job import OF_HOLDFAST, START_S, Job, LockOptions
from .tally import Tally
from .watch import Watch, has_token

Sell = Callable[[int | None], Awaitable[None]]
"""The work under the lock. It takes the holder's token."""
Buy = Callable[[], Awaitable[None]]


def serve(job: Job, pipe: Connection) -> None:
    """Say that the callers are ready, receive a `Window`, and send a `Report`, until the process is killed.

    As in uvicorn, the event loop is uvloop's if that is installed.
    """
    try:
        from uvloop import run  # pyright: ignore[reportMissingImports]
    except ImportError:
        from asyncio import run
    run(_serve(job, pipe))


async def _serve(job: Job, pipe: Connection) -> None:
    async with selling(job) as buy:
        while True:
            pipe.send(None)
            # The loop keeps running between rounds, so that a client can renew and give up its leases.
            tally = Tally(await asyncio.to_thread(pipe.recv))
            async with asyncio.TaskGroup() as group:
                for _ in range(job.setting.callers):
                    group.create_task(_come_again(buy, tally))
            pipe.send(tally.report())


async def _come_again(buy: Buy, tally: Tally) -> None:
    while (began := time.monotonic()) < tally.window.end:
        try:
            await buy()
        except Exception as error:
            tally.note_failure(began, error)
        else:
            tally.note_sale(began)


@contextlib.asynccontextmanager
async def selling(job: Job) -> AsyncIterator[Buy]:
    """Connect, and yield a function that buys one item."""
    async with contextlib.AsyncExitStack() as stack:
        stock_url = job.setting.stock_url
        stock = await stack.enter_async_context(redis.asyncio.Redis.from_url(stock_url)) if stock_url else None
        sell = functools.partial(_sell, Watch(job.watch_file), stock, job.stock_key)
        if job.kind in OF_HOLDFAST:
            client = await stack.enter_async_context(holdfast.aio.connect(job.setting.lock_url))
            yield await _under_holdfast(job, client, sell)
        elif job.kind == "none":
            yield lambda: sell(None)
        else:
            peer = await stack.enter_async_context(peers.for_tasks(job)) if job.kind == "peer" else None
            yield _behind_mutex(job, peer, sell)


async def _sell(watch: Watch, stock: redis.asyncio.Redis | None, key: str, token: int | None) -> None:
    has_sold = False
    watch.enter(token)
    try:
        if stock is not None:
            # Two requests, so that a second holder would lose a sale from the count.
            await stock.set(key, int(await stock.get(key) or 0) + 1)
        has_sold = True
    finally:
        watch.leave(has_sold=has_sold)


async def _under_holdfast(job: Job, client: holdfast.aio.Client, sell: Sell) -> Buy:
    options = job.lock_options
    # The first lock also connects, which may take longer than a sale's timeout.
    async with client.lock(job.name, **options | LockOptions(timeout_s=START_S)) as first:
        reads_token = job.kind != "sticky" or has_token(first)

    async def buy() -> None:
        async with client.lock(job.name, **options) as lease:
            await sell(lease.token if reads_token else None)

    return buy


def _behind_mutex(job: Job, peer: peers.AsyncPeer | None, sell: Sell) -> Buy:
    mutex = asyncio.Lock()
    timeout_s = job.setting.timeout_s

    async def buy() -> None:
        deadline = time.monotonic() + timeout_s
        try:
            async with asyncio.timeout(timeout_s):
                await mutex.acquire()
        except TimeoutError:
            raise Refused from None
        try:
            if peer is not None and not await peer.acquire(max(0.0, deadline - time.monotonic())):
                raise Refused
            try:
                await sell(None)
            finally:
                if peer is not None:
                    await peer.release()
        finally:
            mutex.release()

    return buy
