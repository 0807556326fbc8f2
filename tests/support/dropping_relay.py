"""A relay that drops one whole reply and keeps the connection open, as a faulty pooler does."""

import asyncio
import contextlib
import re
from collections.abc import Awaitable, Callable

from holdfast.lab.proxy import ProxiedConnection, TcpProxy

type Read = Callable[[asyncio.StreamReader], Awaitable[tuple[bytes, bool]]]
"""Returns a server's next message, and whether that is a reply to a request."""

OVERLAP_S = 0.1
"""How long the relay stalls at the dropped reply, so that further requests are sent meanwhile."""


async def of_redis(server: asyncio.StreamReader) -> tuple[bytes, bool]:
    data = await server.readuntil(b"\r\n")
    if data[:1] == b"$" and int(data[1:]) >= 0:
        data += await server.readexactly(int(data[1:]) + 2)
    elif data[:1] == b"*":
        for _ in range(int(data[1:])):
            data += (await of_redis(server))[0]
    return data, True


async def of_zookeeper(server: asyncio.StreamReader) -> tuple[bytes, bool]:
    head = await server.readexactly(4)
    body = await server.readexactly(int.from_bytes(head))
    return head + body, int.from_bytes(body[:4], signed=True) > 0  # events and pings have negative ids


async def of_etcd(server: asyncio.StreamReader) -> tuple[bytes, bool]:
    head = await server.readexactly(9)
    return head + await server.readexactly(int.from_bytes(head[:3])), head[3] == 0  # a DATA frame of HTTP/2


async def of_mysql(server: asyncio.StreamReader) -> tuple[bytes, bool]:
    """Read the result of one statement, or a step of the login."""

    async def packet() -> bytes:
        head = await server.readexactly(4)
        return head + await server.readexactly(int.from_bytes(head[:3], "little"))

    data = await packet()
    is_reply = data[3] == 1
    ends = 2 if len(data) == 5 else 0  # after a count of columns, both the columns and the rows have an end
    while ends:
        data += (last := await packet())
        ends -= last[4] == 0xFE
    return data, is_reply


async def of_http(server: asyncio.StreamReader) -> tuple[bytes, bool]:
    data = await server.readuntil(b"\r\n\r\n")
    length = re.search(rb"(?i)content-length: (\d+)", data)
    return data + await (server.readexactly(int(length[1])) if length else server.readuntil(b"0\r\n\r\n")), True


class DroppingRelay(TcpProxy):
    def __init__(self, port: int, read: Read) -> None:
        self._read = read
        self._mark: bytes | None = None
        super().__init__(port)

    def drop_next(self, mark: bytes = b"") -> None:
        """Drop the next reply that contains ``mark``."""
        self._mark = mark

    async def _serve(self, reader: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        with contextlib.closing(client), contextlib.suppress(OSError, EOFError, asyncio.CancelledError):
            replies, server = await asyncio.open_connection(*self.target)
            connection = ProxiedConnection(self, client, server)
            self.connections.append(connection)
            await asyncio.gather(connection.upwards(reader), self._pass_on(replies, client))

    async def _pass_on(self, replies: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        while True:
            data, is_reply = await self._read(replies)
            if is_reply and self._mark is not None and self._mark in data:
                self._mark = None
                self.happened.set()
                await asyncio.sleep(OVERLAP_S)
            elif not client.is_closing():
                client.write(data)
