"""Calls the scripts of plain locks through the user's redis-py client, with its retries, errors and tracing."""

import contextlib
import inspect
import re
import weakref
from collections.abc import Awaitable, Callable, Sequence
from typing import Any, NamedTuple, cast

import redis
import redis.asyncio
from redis.exceptions import NoScriptError

from .._transport.redis.script import Script
from .._util.clock import monotonic
from .._util.messages import get_logger
from ..engines.redis.plain_locks import keys_of, name_of

RedisClient = Any
"""A client of redis-py, for threads or for asyncio. Its classes have no common type that says what a call returns."""

REFUSED_S = 60.0
"""For this long, a server that forbids the scripts or their keys is not asked again."""

_STOCK_CLIENTS = (redis.Redis, redis.RedisCluster, redis.asyncio.Redis, redis.asyncio.RedisCluster)

_FORBIDDEN = re.compile("NOPERM|ACL|can't access|can't run|unknown command|CROSSSLOT|same key slot")

log = get_logger("holdfast.redis_lock")

_refused_at = weakref.WeakKeyDictionary[object, float]()

_warned_of: dict[str, object] = {}
"""The warnings that this process has logged."""


class ClientKeys(NamedTuple):
    """The keys of one lock, as they are passed to the client."""

    name: Any
    """The program's own object, as redis-py passes it. A client may add its prefix to ``str(name)``."""
    others: tuple[str | bytes, ...]
    """The hash, the queue and the last token. This is empty for a client that gets only redis-py's own calls."""
    shown_name: str
    extra_length: int = 0
    """How many bytes longer the hash's key is than the lock's."""

    @property
    def all(self) -> list[object]:
        return [self.name, *self.others]


def is_error(error: BaseException, *class_names: str) -> bool:
    """Return whether an error has one of redis-py's classes. Forks have their own under the same names."""
    return any(kind.__name__ in class_names for kind in type(error).__mro__)


def is_client_error(error: BaseException) -> bool:
    return is_error(error, "RedisError", "ValkeyError")


def is_refusal(error: Exception) -> bool:
    """Return whether the request should be made again as redis-py makes it, with the lock's key alone.

    The server may forbid the other keys, or be moving their hash slot. If it refuses the lock's key too, as when it is
    full, the program gets the error that it got from redis-py.
    """
    # A cluster's client refuses by itself if a prefix has put the keys into different hash slots.
    return is_error(error, "ResponseError", "ClusterError") or "same key slot" in str(error)


def is_pool_full(error: Exception) -> bool:
    # valkey-py raises a plain `ConnectionError`.
    return is_error(error, "MaxConnectionsError") or str(error) == "Too many connections"


def claim_warning(topic: str) -> bool:
    """Note that this process warns of ``topic``, and return whether it has not done so before."""
    attempt = object()
    return _warned_of.setdefault(topic, attempt) is attempt  # one step, since threads often fail together


async def result_of[T](outcome: Awaitable[T] | T) -> T:
    """Return what a method of either kind of client has returned. For a blocking client, this never suspends."""
    return cast("T", await outcome if inspect.isawaitable(outcome) else outcome)


def pool_of(client: RedisClient) -> object:
    """Return what stands for the client's server and login. Many clients may share a pool, and a cluster has none."""
    return getattr(client, "connection_pool", client)


def encode(client: RedisClient, text: object) -> bytes:
    """Return the bytes that the client sends for a name or a token."""
    encoded: Any = text if type(text) is bytes else client.get_encoder().encode(text)
    is_buffer = type(encoded) in (memoryview, bytearray)
    return bytes(encoded) if is_buffer else encoded


def keys_for(client: RedisClient, name: object) -> ClientKeys:
    # A test's double has prepared answers only to the calls of redis-py's lock.
    is_double = hasattr(getattr(client, "set", None), "assert_called") or not hasattr(client, "get_encoder")
    if is_double:
        return ClientKeys(name, (), str(name))
    # Celery's client formats any object, such as a UUID. Other clients refuse such a name when it is sent.
    is_encodable = issubclass(type(name), (str, bytes, bytearray, memoryview, int, float))
    keys = keys_of(encode(client, name if is_encodable else str(name)))
    shown_name = name_of(keys.lock)
    is_text = isinstance(name, str) and name == shown_name
    others = tuple(key.decode() if is_text else key for key in (keys.hash, keys.queue, keys.last_token))
    return ClientKeys(name, others, shown_name, len(keys.hash) - len(keys.lock))


async def run(client: RedisClient, script: Script, keys: Sequence[object], *arguments: object) -> Any:
    """Run a script in the way of redis-py's lock, so that a client that changes keys does the same to both."""
    if type(client) in _STOCK_CLIENTS:
        # This is what redis-py's script would send. Registering it would hash its text each time.
        with contextlib.suppress(NoScriptError):
            return await result_of(client.evalsha(script.sha, len(keys), *keys, *arguments))
    return await run_registered(client, client.register_script(script.source.decode()), keys, arguments)


async def run_registered(client: RedisClient, script: Any, keys: Sequence[object], arguments: Sequence[object]) -> Any:
    """Run what a client's ``register_script`` has returned."""
    try:
        return await result_of(script(keys=keys, args=list(arguments), client=client))
    except Exception as error:
        if not is_error(error, "NoScriptError"):
            raise
    # A lock's class keeps the scripts of its first client, which do not know the errors of another fork.
    await result_of(client.script_load(script.script))
    return await result_of(script(keys=keys, args=list(arguments), client=client))


async def with_all_keys_or_one[T](
    client: RedisClient, keys: ClientKeys, call: Callable[[Sequence[object]], Awaitable[T]]
) -> T:
    """Call a script of a holder with all keys of the lock, or with the lock's key alone if the server refuses that."""
    if keys.others and not is_refused(client):
        try:
            return await call(keys.all)
        except Exception as error:
            if not is_refusal(error):
                raise
            note_refusal(client, error)
    return await call([keys.name])


def is_refused(client: RedisClient) -> bool:
    """Return whether the client's server has lately forbidden the scripts or their keys."""
    if not _refused_at:
        return False
    refused_at = _refused_at.get(pool_of(client))
    return refused_at is not None and monotonic() - refused_at < REFUSED_S


def note_refusal(client: RedisClient, error: Exception) -> None:
    """Remember a refusal, unless it may be over by the next request."""
    if not is_error(error, "NoPermissionError") and not _FORBIDDEN.search(str(error)):
        return
    if claim_warning("scripts"):
        log.warning(
            "RedisLock works as redis-py's Lock here, without a queue and without fencing tokens, because the server "
            "refuses its scripts or the keys holdfast:* (%s)",
            error,
        )
    _refused_at[pool_of(client)] = monotonic()
