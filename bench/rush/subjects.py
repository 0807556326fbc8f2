"""What the callers use: holdfast's kinds of locks, and the peers.

Each is a function of a client, a name, a timeout, and the work to do once the caller is admitted.
"""

import asyncio
import contextlib
import random
import tempfile
import time
from collections import defaultdict
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import Any, NamedTuple, Protocol

import kazoo.client
import kazoo.exceptions
import psycopg
import psycopg_pool
import redis.asyncio

import holdfast
import holdfast.aio
import holdfast.hooks

from ..common.sessions import SESSION_S
from .tally import Refused

MAX_WAITERS = 50
PERMITS = 4
WRITERS = 0.1
READER_SHARE = 2.0**-20
"""So small that all readers fit, and a power of two, so that sums of shares are exact."""
CALLS_PER_PERIOD = 200
PERIOD_S = 2.0
KEYS_PER_S = 2
RETRY_S = 0.1
POOL_SIZE = 10
PEER_TTL_S = 15


class Work(Protocol):
    """A task's stay inside the lock ``name``. If it ``is_final``, nobody may ever enter again."""

    def __call__(self, name: str, share: float = 1.0, *, is_final: bool = False) -> Awaitable[None]: ...


class Subject(NamedTuple):
    """How a process connects to a URL, and how each of its callers uses that client."""

    connect: Callable[[str], Any]
    use: Callable[..., Any]


def _blocking_lock(client: holdfast.Client, name: str, timeout_s: float | None, work: Callable[[str], None]) -> None:
    with client.lock(name, timeout_s=timeout_s):
        work(name)


async def _lock(client: holdfast.aio.Client, name: str, timeout_s: float | None, work: Work) -> None:
    async with client.lock(name, timeout_s=timeout_s):
        await work(name)


async def _bounded_lock(client: holdfast.aio.Client, name: str, timeout_s: float | None, work: Work) -> None:
    async with client.lock(name, timeout_s=timeout_s, max_waiters=MAX_WAITERS):
        await work(name)


async def _semaphore(client: holdfast.aio.Client, name: str, timeout_s: float | None, work: Work) -> None:
    async with client.semaphore(name, PERMITS, timeout_s=timeout_s):
        await work(name, 1 / PERMITS)


async def _rwlock(client: holdfast.aio.Client, name: str, timeout_s: float | None, work: Work) -> None:
    lock = client.rwlock(name, timeout_s=timeout_s)
    writes = random.random() < WRITERS
    async with lock.write() if writes else lock.read():
        await work(name, 1.0 if writes else READER_SHARE)


async def _rate_limit(client: holdfast.aio.Client, name: str, timeout_s: float | None, work: Work) -> None:
    await client.rate_limit(name, CALLS_PER_PERIOD, PERIOD_S).wait(timeout_s)
    await work(name, 0.0)


async def _once(client: holdfast.aio.Client, name: str, timeout_s: float | None, work: Work) -> None:
    # The key changes, or only the first calls of the warm-up would ever wait for a run.
    key = f"{name}-{int(time.monotonic() * KEYS_PER_S)}"

    async def run() -> None:
        await work(key, is_final=True)

    await client.once(key, timeout_s=timeout_s).call(run)


async def _try_acquire(client: holdfast.aio.Client, name: str, timeout_s: float | None, work: Work) -> None:
    lease = await client.lock(name).try_acquire()
    if lease is None:
        await asyncio.sleep(RETRY_S)
        raise Refused
    async with lease:
        await work(name)


@contextlib.asynccontextmanager
async def _client_for_production(url: str) -> AsyncIterator[holdfast.aio.Client]:
    with tempfile.TemporaryDirectory() as folder:
        hooks = [holdfast.hooks.prometheus()]
        async with holdfast.aio.connect(url, fail_fast_s=2, liveness_dir=folder, hooks=hooks) as client:
            yield client


def _redis_client(url: str) -> redis.asyncio.Redis:
    # With the default size, the pool would refuse callers before the lock does.
    return redis.asyncio.Redis.from_url(url, max_connections=10_000)


async def _redis_py(client: redis.asyncio.Redis, name: str, timeout_s: float | None, work: Work) -> None:
    lock = client.lock(name, timeout=PEER_TTL_S, blocking_timeout=timeout_s)
    if not await lock.acquire():
        raise Refused
    try:
        await work(name)
    finally:
        await lock.release()


_mutexes = defaultdict[str, asyncio.Lock](asyncio.Lock)


async def _redis_py_behind_mutex(client: redis.asyncio.Redis, name: str, timeout_s: float | None, work: Work) -> None:
    began = time.monotonic()
    try:
        async with asyncio.timeout(timeout_s):
            await _mutexes[name].acquire()
    except TimeoutError:
        raise Refused from None
    try:
        await _redis_py(client, name, _remaining_s(timeout_s, began), work)
    finally:
        _mutexes[name].release()


@contextlib.asynccontextmanager
async def _pool(url: str) -> AsyncIterator[psycopg_pool.AsyncConnectionPool]:
    async with psycopg_pool.AsyncConnectionPool(url, min_size=POOL_SIZE, open=False) as pool:
        await pool.wait()
        yield pool


async def _advisory(pool: psycopg_pool.AsyncConnectionPool, name: str, timeout_s: float | None, work: Work) -> None:
    began = time.monotonic()
    statement = "SELECT set_config('lock_timeout', %s, true), pg_advisory_xact_lock(hashtext(%s))"
    try:
        async with pool.connection(timeout_s) as connection:
            remaining_s = _remaining_s(timeout_s, began) or 0  # to PostgreSQL, 0 means no timeout
            await connection.execute(statement, [f"{remaining_s * 1e3:.0f}ms", name])
            await work(name)
    except psycopg_pool.PoolTimeout, psycopg.errors.LockNotAvailable:
        raise Refused from None


def _remaining_s(timeout_s: float | None, began: float) -> float | None:
    return None if timeout_s is None else max(0.001, began + timeout_s - time.monotonic())


@contextlib.contextmanager
def kazoo_client(url: str) -> Iterator[kazoo.client.KazooClient]:
    with contextlib.closing(kazoo.client.KazooClient(url.partition("://")[2], timeout=SESSION_S)) as client:
        client.start()
        yield client
        client.stop()


def _kazoo(client: kazoo.client.KazooClient, name: str, timeout_s: float | None, work: Callable[[str], None]) -> None:
    lock = client.Lock(f"/{name}")
    try:
        is_acquired = lock.acquire(timeout=timeout_s)
    except kazoo.exceptions.LockTimeout:
        is_acquired = False
    if not is_acquired:
        raise Refused
    work(name)
    lock.release()


OF_THREADS = {"lock": Subject(holdfast.connect, _blocking_lock), "kazoo": Subject(kazoo_client, _kazoo)}
OF_TASKS = {
    "lock": Subject(holdfast.aio.connect, _lock),
    "lock for production": Subject(_client_for_production, _lock),
    "lock with max_waiters": Subject(holdfast.aio.connect, _bounded_lock),
    "semaphore": Subject(holdfast.aio.connect, _semaphore),
    "read-write lock": Subject(holdfast.aio.connect, _rwlock),
    "rate limit": Subject(holdfast.aio.connect, _rate_limit),
    "once": Subject(holdfast.aio.connect, _once),
    "try_acquire": Subject(holdfast.aio.connect, _try_acquire),
    "redis-py": Subject(_redis_client, _redis_py),
    "redis-py behind a mutex": Subject(_redis_client, _redis_py_behind_mutex),
    "advisory lock behind a pool": Subject(_pool, _advisory),
}
