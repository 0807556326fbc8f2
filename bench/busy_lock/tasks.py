"""One process's callers, as asyncio tasks. `threads` is the same for the blocking API."""

import asyncio
import contextlib
import functools
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from multiprocessing.connection import Connection

import redis.asyncio

import holdfast.aio

from ..rush.tally import Refused
from . import by_hand, peers
from .job import MAX_SIZE, OF_HOLDFAST, START_S, Job, LockOptions
from .tally import Tally
from .watch import Watch, has_token

type Sell = Callable[[int | None, int], Awaitable[None]]
"""The work under the lock. It takes the holder's token, and the number of orders."""
type Buy = Callable[[], Awaitable[None]]


def serve(job: Job, pipe: Connection) -> None:
    """Connect, say so, and answer the rounds of `Crew.call_in_loops` until the process is killed.

    As in uvicorn, the event loop is uvloop's if that is installed.
    """
    try:
        from uvloop import run  # pyright: ignore[reportMissingImports]
    except ImportError:
        from asyncio import run
    run(_serve(job, pipe))


async def _serve(job: Job, pipe: Connection) -> None:
    async with selling(job) as buy:
        pipe.send(None)
        while True:
            # The loop keeps running between rounds, so that a client can renew and give up its leases.
            callers = await asyncio.to_thread(pipe.recv)
            pipe.send(None)
            tally = Tally(await asyncio.to_thread(pipe.recv))
            async with asyncio.TaskGroup() as group:
                for _ in range(callers):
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
            yield lambda: sell(None, 1)
        elif job.kind == "by-hand":
            peer = await stack.enter_async_context(peers.for_tasks(job))
            yield by_hand.TaskBatcher(peer, sell, job.setting.timeout_s).buy
        else:
            peer = await stack.enter_async_context(peers.for_tasks(job)) if job.kind == "peer" else None
            yield _behind_mutex(job, peer, sell)


async def _sell(watch: Watch, stock: redis.asyncio.Redis | None, key: str, token: int | None, orders: int) -> None:
    sales = 0
    watch.enter(token)
    try:
        if stock is not None:
            # Two requests, so that a second holder would lose a sale from the count.
            sold = int(await stock.get(key) or 0)
            if commit_s := watch.counts.commit_s:
                await asyncio.sleep(commit_s)
            await stock.set(key, sold + orders)
        sales = orders
    finally:
        watch.leave(sales=sales)


async def _under_holdfast(job: Job, client: holdfast.aio.Client, sell: Sell) -> Buy:
    options = job.lock_options
    # The first lock also connects, which may take longer than a sale's timeout.
    async with client.lock(job.name, **options | LockOptions(timeout_s=START_S)) as first:
        reads_token = job.kind != "sticky" or has_token(first)
    if job.kind == "batched":
        return _in_batches(job, client, sell)

    async def buy() -> None:
        async with client.lock(job.name, **options) as lease:
            await sell(lease.token if reads_token else None, 1)

    return buy


def _in_batches(job: Job, client: holdfast.aio.Client, sell: Sell) -> Buy:
    @client.batched(job.name, timeout_s=job.setting.timeout_s, max_size=MAX_SIZE)
    async def sell_all(lease: holdfast.aio.Lease, orders: Sequence[None]) -> list[None]:
        await sell(lease.token, len(orders))
        return [None] * len(orders)

    return functools.partial(sell_all, None)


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
                await sell(None, 1)
            finally:
                if peer is not None:
                    await peer.release()
        finally:
            mutex.release()

    return buy
