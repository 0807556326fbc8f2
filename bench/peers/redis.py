"""The lock implementations that `python -m bench locks` compares on a single Redis server.

The list also has one lock that does not use Redis, as a yardstick: PostgreSQL's advisory lock. It is the fastest
first-come, first-served lock on any engine.
"""

import contextlib
import functools
import re
import socket
import threading
import time
from collections import Counter
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any
from urllib.parse import urlsplit

from holdfast.lab.servers.redis import RedisServer

from ..common.server_time import CommandTimes
from . import HOLDFAST, HOLDFAST_BY_NAME, MONITORED, STICKY, CallPair, Engine, OneUseLock, Peer, java, served, tooz
from .postgres import advisory

RELEASE = "if redis.call('get',KEYS[1])==ARGV[1] then return redis.call('del',KEYS[1]) end return 0"


@contextlib.contextmanager
def _of_client(lock: Callable[[Any], Any], url: str) -> Iterator[Any]:
    import redis

    with redis.Redis.from_url(url) as client:
        yield lock(client)


def _floor(client: Any) -> Any:
    release = client.register_script(RELEASE)
    return CallPair(lambda: client.set("floor", "me", nx=True, px=15000), lambda: release(keys=["floor"], args=["me"]))


def _redis_py(sleep_s: float, client: Any) -> Any:
    return client.lock("redis-py", timeout=15, sleep=sleep_s)


@contextlib.asynccontextmanager
async def _redis_asyncio(url: str) -> AsyncIterator[Any]:
    import redis.asyncio

    async with redis.asyncio.Redis.from_url(url) as client:
        yield client.lock("redis.asyncio", timeout=15)


def _replacement(client: Any) -> Any:
    from holdfast.compat import RedisLock

    return client.lock("replacement", timeout=15, lock_class=RedisLock)


def _redis_py_by_name(client: Any) -> Any:
    return functools.partial(client.lock, timeout=15)


@contextlib.asynccontextmanager
async def _redis_asyncio_by_name(url: str) -> AsyncIterator[Any]:
    import redis.asyncio

    async with redis.asyncio.Redis.from_url(url) as client:
        yield _redis_py_by_name(client)


def _python_redis_lock(renewed: bool, client: Any) -> Any:
    import redis_lock

    return OneUseLock(lambda: redis_lock.Lock(client, f"prl{renewed}", expire=15, auto_renewal=renewed))


def _pottery(client: Any) -> Any:
    import pottery

    return OneUseLock(lambda: pottery.Redlock(key="pottery", masters={client}, auto_release_time=15))


def _sherlock(client: Any) -> Any:
    import sherlock

    return sherlock.RedisLock("sherlock", client=client, expire=15, timeout=60)


@contextlib.contextmanager
def _by_hand(url: str) -> Iterator[Any]:
    with connected(url) as connection:

        def ask(words: bytes) -> bytes:
            connection.sendall(words)
            return connection.recv(64)

        sha = ask(request("SCRIPT", "LOAD", RELEASE)).split()[1].decode()
        take, give = request("SET", "hand", "me", "NX", "PX", "15000"), request("EVALSHA", sha, "1", "hand", "me")
        yield CallPair(lambda: ask(take), lambda: ask(give))


def connected(url: str) -> socket.socket:
    """Return a plain socket that is connected to a Redis server."""
    where = urlsplit(url)
    connection = socket.create_connection((where.hostname or "", where.port or 0))
    connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return connection


def request(*words: str) -> bytes:
    """Encode a command and its arguments in the Redis wire protocol, as in ``request("GET", "key")``."""
    return b"".join([b"*%d\r\n" % len(words), *(b"$%d\r\n%b\r\n" % (len(word), word.encode()) for word in words)])


def info(url: str, field: str) -> str:
    """Return one field of a Redis server's reply to INFO."""
    with connected(url) as connection:
        connection.sendall(request("INFO"))
        text = connection.recv(1 << 16).decode()
    return next(line.partition(":")[2] for line in text.split("\r\n") if line.startswith(f"{field}:"))


def command_times(url: str) -> CommandTimes:
    """Return how often a Redis server has executed each command, and the µs that this took in total."""
    with connected(url) as connection:
        connection.sendall(request("INFO", "commandstats"))
        text = connection.recv(1 << 16).decode()
    found = re.findall(r"cmdstat_(\w+):calls=(\d+),usec=(\d+)", text)
    return {name: (int(calls), float(us)) for name, calls, us in found}


@contextlib.contextmanager
def monitored(url: str) -> Iterator[Callable[[], Counter[str]]]:
    """Yield a function that counts the executed commands by name.

    Redis reports them by MONITOR. Commands inside scripts are not counted.
    """
    count: Counter[str] = Counter()
    with connected(url) as connection:
        connection.sendall(b"MONITOR\r\n")
        connection.recv(64)

        def read() -> None:
            rest = b""
            while chunk := connection.recv(1 << 16):
                *lines, rest = (rest + chunk).split(b"\r\n")
                names = (
                    line.split(b'"', 2)[1].decode().lower() for line in lines if b" lua]" not in line and b'"' in line
                )
                count.update(names)

        reader = threading.Thread(target=read, daemon=True)
        reader.start()

        def end() -> Counter[str]:
            time.sleep(0.1)  # the last commands may still be on their way
            connection.shutdown(socket.SHUT_RDWR)
            reader.join()
            return count

        yield end


def _lock(make: Callable[..., Any], *arguments: Any) -> Callable[[str], Any]:
    return functools.partial(_of_client, functools.partial(make, *arguments))


ENGINE = Engine(
    "redis",
    "Redis",
    lambda: served(RedisServer),
    (
        Peer("floor", _lock(_floor), use="pair", baseline=True),
        Peer("the same by hand", _by_hand, use="pair", baseline=True),
        *HOLDFAST,
        *STICKY,
        Peer("compat.RedisLock", _lock(_replacement), fair=True),
        Peer("redis-py, 0.1 s", _lock(_redis_py, 0.1)),
        Peer("redis-py, 1 ms", _lock(_redis_py, 0.001), use="contended"),
        Peer("redis.asyncio, 0.1 s", _redis_asyncio, "asyncio"),
        Peer("python-redis-lock", _lock(_python_redis_lock, False), fair=True),
        Peer("python-redis-lock, renewed", _lock(_python_redis_lock, True)),
        Peer("pottery Redlock", _lock(_pottery)),
        Peer("sherlock", _lock(_sherlock)),
        Peer("tooz", tooz),
        Peer(f"Redisson Lock, {java.JVMS} JVMs", java.command("Lock"), "java"),
        Peer(f"Redisson FairLock, {java.JVMS} JVMs", java.command("FairLock"), "java", fair=True),
        Peer("PostgreSQL advisory lock", advisory, fair=True, use="contended", at="postgres"),
    ),
    "floor",
    "`SET NX PX` and a script that deletes its owner's key, by redis-py; *the same by hand* is over a plain socket",
    lambda url: f"Redis {info(url, 'redis_version')}",
    monitored,
    disturbs=True,
    command_times=command_times,
    compares_queues=True,
    by_name=(
        Peer("redis-py", _lock(_redis_py_by_name)),
        Peer("redis.asyncio", _redis_asyncio_by_name, "asyncio"),
        *HOLDFAST_BY_NAME,
        MONITORED,
    ),
    used_bytes=lambda url: int(info(url, "used_memory")),
)
