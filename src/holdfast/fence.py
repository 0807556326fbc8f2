"""Checks of fencing tokens for data outside holdfast: rows of an SQL database and keys of a Redis server.

A lease can end while its holder is paused. When the holder goes on, it still writes. A check of the lease's token
refuses such a late write:

    with hf.lock("invoice:42") as lease, connection.transaction(), connection.cursor() as cursor:
        fence.row(cursor, "invoices", {"id": 42}, lease)         # StaleToken if a newer holder has written the row
        cursor.execute("UPDATE invoices SET paid = true WHERE id = 42")

    fence.redis(client, lease, "SET", "stock:42", 17)
"""

from __future__ import annotations

import inspect
import itertools
import re
from binascii import crc_hqx
from collections.abc import Awaitable, Callable, Mapping
from functools import lru_cache, partial
from typing import Any, Protocol

from .errors import Misuse, StaleToken, shown
from .placement.hashing import is_whole

MAX_TOKEN = 2**53 - 1
"""The highest token. Redis scripts compute with doubles, which are exact up to this number."""

_NAME = re.compile(r'(\w+|"[^"]+")(\.(\w+|"[^"]+"))*')

_SCRIPT = """
if tonumber(redis.call('GET', KEYS[1]) or 0) > tonumber(ARGV[1]) then return {0} end
redis.call('SET', KEYS[1], ARGV[1])
return {1, redis.call(ARGV[2], KEYS[2], unpack(ARGV, 3))}
"""


class HasToken(Protocol):
    """Any object with a fencing token, such as a lease."""

    @property
    def token(self) -> int:
        """The fencing token, which is higher for each new holder of a lock."""
        ...


Tokened = HasToken  # its name in earlier releases


def token_of(token: int | HasToken) -> int:
    """Return a fencing token as a number. ``token`` is either a lease or the number itself.

    Raises `Misuse` for anything else.
    """
    number = token if isinstance(token, int) else getattr(token, "token", None)
    if not is_whole(number) or not 0 < number <= MAX_TOKEN:
        raise Misuse(
            f"token must be a lease or a fencing token (a whole number from 1 to 2**53 - 1), not {shown(token)}"
        )
    return number


def sql(
    table: str, key: Mapping[str, Any], token: int | HasToken, *, column: str = "fence", mark: str = "%s"
) -> tuple[str, list[Any]]:
    """Build an UPDATE statement that stores a fencing token in a table row. Return the statement and its parameters,
    for you to execute with any database driver.

    The statement changes nothing if the row already has a higher token, from a newer holder of the lock.

    ``key`` identifies the row, as in ``{"id": 42}``. There are two keyword arguments. ``column`` names the token's
    column, by default "fence". ``mark`` is your driver's placeholder, by default ``%s``.
    """
    for name in (table, column, *key):
        if not _NAME.fullmatch(name):
            raise Misuse(
                f"{name!r} is not a valid table or column name; put names with special characters in double quotes"
            )
    if not key:
        raise Misuse(
            "cannot store the fencing token, because the argument 'key' is empty; it must identify a table row, "
            "such as {'id': 42}"
        )
    number = token_of(token)
    where = " AND ".join(f"{name} = {mark}" for name in key)
    return (
        f"UPDATE {table} SET {column} = {mark} WHERE {where} AND {column} <= {mark}",
        [number, *key.values(), number],
    )


def row(
    cursor: Any,
    table: str,
    key: Mapping[str, Any],
    token: int | HasToken,
    *,
    column: str = "fence",
    mark: str = "%s",
) -> None:
    """Store a fencing token in a row of an SQL table. Raise `StaleToken` instead if a newer holder of
    the lock has written the row.

    Call this first in a transaction. The row stays locked until the transaction ends, and lower
    tokens are refused from now on.

    ``cursor`` is a cursor of any PEP 249 driver. ``key`` identifies the row, as in ``{"id": 42}``. ``token`` is your
    lease or its fencing token.

    The keyword argument ``column`` names the table's column for tokens, defined for example as
    ``fence bigint NOT NULL DEFAULT 0``. The keyword argument ``mark`` is the driver's parameter
    placeholder (``?`` for sqlite3).

    Raises `Misuse` if there is no such row.
    """
    cursor.execute(*sql(table, key, token, column=column, mark=mark))
    if cursor.rowcount:
        return
    where = " AND ".join(f"{name} = {mark}" for name in key)
    cursor.execute(f"SELECT {column} FROM {table} WHERE {where}", [*key.values()])
    found = cursor.fetchone()
    if found is None:
        raise Misuse(
            f"the table {table} has no row with {dict(key)}; insert the row before you check a fencing token against it"
        )
    if found[0] == token_of(token):
        return  # rowcount was 0 only because MySQL drivers do not count unchanged rows
    raise StaleToken(
        f"token {token_of(token)} is older than token {found[0]}, which is stored in the row {dict(key)} of "
        f"{table}: another client has held the lock in the meantime"
    )


def redis(client: Any, token: int | HasToken, command: str, key: str, *arguments: Any) -> Any:
    """Run a Redis command on ``key`` under the fencing token ``token``, and return the reply.

    Raises `StaleToken`, without running the command, if the key was already accessed with a higher token,
    that is, by a later holder of the lock. Reads count too: once a holder has read the key, earlier holders
    can no longer write to it.

    ``client`` is a redis-py or valkey-py client; with an asyncio client, await the result. The highest token is stored
    under a second key, ``{KEY}:fence``, which is never removed.
    """
    number = token_of(token)
    fence_key, other = _fence_keys(key)
    if other and any(kind.__name__ == "RedisCluster" for kind in type(client).__mro__):
        fence_key, other = other, ""

    def check(fence_key: str) -> Any:
        return client.eval(_SCRIPT, 2, fence_key, key, number, command, *arguments)

    try:
        reply = check(fence_key)
    except Exception as error:
        if not other or not _is_cross_slot(error):
            raise
        reply = check(other)
    if inspect.isawaitable(reply):
        return _await_result(reply, number, key, partial(check, other) if other else None)
    return _result(reply, number, key)


async def _await_result(
    reply: Awaitable[Any], token: int, key: str, try_other: Callable[[], Awaitable[Any]] | None
) -> Any:
    try:
        return _result(await reply, token, key)
    except Exception as error:
        if try_other is None or not _is_cross_slot(error):
            raise
    return _result(await try_other(), token, key)


def _is_cross_slot(error: Exception) -> bool:
    """Return whether a Redis cluster refused a command because its keys are in several hash slots."""
    return type(error).__name__ == "ClusterCrossSlotError" or "CROSSSLOT" in str(error)


@lru_cache(maxsize=1 << 10)
def _fence_keys(key: str) -> tuple[str, str]:
    """Return the Redis key that stores the fence of ``key``, and a fallback for Redis Cluster.

    The fallback is for a first name that hashes to another slot than ``key``, and is otherwise ''.
    """
    # The braces are a hash tag, which puts both keys into one slot. Do not change these names: existing tokens are
    # stored under them.
    name = f"{key}:fence" if re.search(r"\{[^}]", key) else f"{{{key}}}:fence"
    slot = _slot(key)
    if _slot(name) == slot:
        return name, ""
    tag = next(text for text in map(str, itertools.count()) if _slot(text) == slot)
    return name, f"{{{tag}}}:{key}:fence"


def _slot(key: str) -> int:
    tag = re.match(r"[^{]*\{([^}]+)\}", key)
    return crc_hqx((tag[1] if tag else key).encode(), 0) % 16384


def _result(reply: Any, token: int, key: str) -> Any:
    """Return the command's result from the script's reply, or raise `StaleToken`."""
    if not reply[0]:
        raise StaleToken(
            f"token {token} is too old for the key {key!r}: another client has held the lock in the meantime"
        )
    return reply[1] if len(reply) > 1 else None
