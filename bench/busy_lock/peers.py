"""Each engine's usual lock, in its cheapest correct use: one lock object, one connection, prepared statements.

The mutex in front of a peer keeps the timeout. kazoo and the advisory lock get none of their own, since that would
cost them time, and their queues have only one caller of each process.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from typing import NamedTuple

import psycopg
import redis
import redis.asyncio

from ..rush.subjects import PEER_TTL_S, kazoo_client
from .job import Job

TITLES = {"redis": "redis-py", "zookeeper": "kazoo", "postgres": "advisory lock"}
"""The peer of each engine."""

POLL_S = 0.1
"""redis-py's default, which lets one process keep retaking the lock, and so favours single sales."""
BATCH_POLL_S = 0.001
"""With batches, a process that slept for `POLL_S` would leave its processor idle."""

_LOCK = "SELECT pg_advisory_lock(1)"
_UNLOCK = "SELECT pg_advisory_unlock(1)"


class Peer(NamedTuple):
    """A lock for threads. ``acquire`` takes the seconds that are left, and returns something false after a timeout."""

    acquire: Callable[[float], object]
    release: Callable[[], object]


class AsyncPeer(NamedTuple):
    """A `Peer` for tasks."""

    acquire: Callable[[float], Awaitable[object]]
    release: Callable[[], Awaitable[object]]


def _poll_s(job: Job) -> float:
    return BATCH_POLL_S if job.kind == "by-hand" else POLL_S


@contextlib.contextmanager
def for_threads(job: Job) -> Iterator[Peer]:
    url = job.setting.lock_url
    if job.setting.engine == "redis":
        with redis.Redis.from_url(url) as client:
            lock = client.lock(job.name, timeout=PEER_TTL_S, sleep=_poll_s(job), thread_local=False)
            yield Peer(lambda left_s: lock.acquire(blocking_timeout=left_s), lock.release)
    elif job.setting.engine == "zookeeper":
        with kazoo_client(url) as zookeeper:
            recipe = zookeeper.Lock(f"/{job.name}")
            yield Peer(lambda left_s: recipe.acquire(), recipe.release)
    else:
        with psycopg.connect(url, autocommit=True, prepare_threshold=0) as connection, connection.cursor() as cursor:
            yield Peer(lambda left_s: cursor.execute(_LOCK), lambda: cursor.execute(_UNLOCK))


@contextlib.asynccontextmanager
async def for_tasks(job: Job) -> AsyncIterator[AsyncPeer]:
    url = job.setting.lock_url
    if job.setting.engine == "redis":
        async with redis.asyncio.Redis.from_url(url) as client:
            lock = client.lock(job.name, timeout=PEER_TTL_S, sleep=_poll_s(job), thread_local=False)
            yield AsyncPeer(lambda left_s: lock.acquire(blocking_timeout=left_s), lock.release)
    elif job.setting.engine == "zookeeper":
        with for_threads(job) as peer:  # kazoo has no API for asyncio
            yield AsyncPeer(
                lambda left_s: asyncio.to_thread(peer.acquire, left_s), lambda: asyncio.to_thread(peer.release)
            )
    else:
        connection = await psycopg.AsyncConnection.connect(url, autocommit=True, prepare_threshold=0)
        async with connection, connection.cursor() as cursor:
            yield AsyncPeer(lambda left_s: cursor.execute(_LOCK), lambda: cursor.execute(_UNLOCK))
