"""Requests on a busy shared connection share writes, and keep their order."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock, patch

from holdfast._transport.redis.connections import BUSY_FROM, SHARED_WRITE, SharedRedisConnection
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.model import NEVER_S


def connected() -> tuple[SharedRedisConnection, list[bytes]]:
    """Return a connection, and the list of its writes."""
    writes: list[bytes] = []
    transport = Mock(write=writes.append, is_closing=lambda: False)
    writer: Any = SimpleNamespace(transport=transport)
    return SharedRedisConnection(writer, "here"), writes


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
        exchange = connection.exchange(b"d", 1, NEVER_S)
        exchange.send(None)  # runs until it waits, without a turn of the loop
        exchange.close()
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
        assert [type(reply.result()) for reply in replies] == [*[OutcomeUnknown] * BUSY_FROM, Unavailable, Unavailable]
        assert len(writes) == BUSY_FROM

    asyncio.run(main())


def test_a_request_on_a_lost_connection_fails_at_once() -> None:
    async def main() -> None:
        connection, _ = connected()
        connection.send_soon(b"a", 60.0)
        connection.connection_lost(None)  # before a task that waited for the connection has resumed
        assert isinstance(connection.send_soon(b"b", 60.0).result(), Unavailable)

    asyncio.run(main())


def test_a_timeout_counts_from_the_write_even_if_the_loop_was_blocked_before_it() -> None:
    async def main() -> None:
        connection, _ = connected()
        send(connection, BUSY_FROM)
        reply = connection.send_soon(b"a", 60.0)
        loop = asyncio.get_running_loop()
        with patch.object(loop, "time", return_value=loop.time() + 100.0):
            for _ in range(2):  # one turn writes, and timers have run before the next
                await asyncio.sleep(0)
            connection.data_received(b":0\r\n" * BUSY_FROM + b":1\r\n")
        assert reply.result() == 1

    asyncio.run(main())


def test_a_request_that_is_cancelled_before_its_write_takes_nobody_elses_reply() -> None:
    async def main() -> None:
        connection, writes = connected()
        *_, cancelled, last = send(connection, BUSY_FROM + 2)
        cancelled.cancel()
        await asyncio.sleep(0)
        connection.data_received(b"".join(b":%d\r\n" % number for number in b"".join(writes)))
        assert last.result() == BUSY_FROM + 1

    asyncio.run(main())
