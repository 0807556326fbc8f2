"""Requests on a busy shared connection share writes, and keep their order."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

from holdfast._transport.redis.connections import BUSY_FROM, SHARED_WRITE, SharedRedisConnection
from holdfast.errors import OutcomeUnknown
from holdfast.model import NEVER_S


def connected() -> tuple[SharedRedisConnection, list[bytes]]:
    """Return a connection, and the list of its writes."""
    writes: list[bytes] = []
    transport = Mock(write=writes.append, is_closing=lambda: False)
    return SharedRedisConnection(SimpleNamespace(_writer=SimpleNamespace(transport=transport)), "here"), writes


def send(connection: SharedRedisConnection, count: int) -> list[asyncio.Future[Any]]:
    return [connection.send_soon(b"%c" % number, NEVER_S) for number in range(count)]


def test_requests_of_one_turn_share_writes_once_the_connection_is_busy() -> None:
    async def main() -> None:
        connection, writes = connected()
        count = BUSY_FROM + SHARED_WRITE + 3
        send(connection, count)
        await asyncio.sleep(0)
        assert [len(one) for one in writes] == [*[1] * BUSY_FROM, SHARED_WRITE, 3]
        assert b"".join(writes) == bytes(range(count))

    asyncio.run(main())


def test_nothing_overtakes_an_unwritten_request_and_closing_writes_it() -> None:
    async def main() -> None:
        connection, writes = connected()
        send(connection, BUSY_FROM)
        connection.send_soon(b"a", NEVER_S)
        connection.send(b"b")
        connection.send_soon(b"c", NEVER_S)
        await connection.exchange(b"d", 0, NEVER_S)
        connection.send_soon(b"e", NEVER_S)
        connection.close()
        assert b"".join(writes[BUSY_FROM:]) == b"abcde"

    asyncio.run(main())


def test_unwritten_requests_fail_when_the_connection_is_lost() -> None:
    async def main() -> None:
        connection, writes = connected()
        replies = send(connection, BUSY_FROM + 2)
        connection.connection_lost(None)
        await asyncio.sleep(0)
        assert all(isinstance(reply.result(), OutcomeUnknown) for reply in replies)
        assert len(writes) == BUSY_FROM

    asyncio.run(main())
