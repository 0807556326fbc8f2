"""Nodes whose capacity comes from sleeping, so that an overload leaves the processor free."""

import asyncio
import contextlib
import time
from collections.abc import Callable
from functools import partial

from holdfast.lab.servers.server import free_port

HOST = "127.0.0.1"
KEY_PREFIX = "user-"
HTTP_OK = b"HTTP/1.1 200 OK\r\n"
CHUNK_BYTES = 1 << 16


async def sleep_until(due: float) -> None:
    """Sleep until ``due``. A late caller does not yield, or it could never catch up in a slow event loop."""
    if (left_s := due - time.monotonic()) > 0:
        await asyncio.sleep(left_s)


class Node:
    """A listener that serves the requests of all its connections from one queue, even if their callers have left."""

    burst_s = 0.0
    """How much unused capacity the node saves up."""

    def __init__(self) -> None:
        self.port = free_port()
        self.work_s = 0.0
        """The time for each key in a request. A request without keys, such as a health check, only waits its turn."""
        self._connections = set[asyncio.StreamWriter]()

    @property
    def address(self) -> str:
        return f"{HOST}:{self.port}"

    async def start(self) -> None:
        self._queue = asyncio.Queue[tuple[float, bytes, Callable[[], None]]]()
        self._worker = asyncio.create_task(self._work())
        self._listener = await asyncio.start_server(self._accept, HOST, self.port, backlog=1024)

    def kill(self) -> None:
        """Drop the queue and all connections, and refuse new connections."""
        self._listener.close()
        self._worker.cancel()
        for connection in self._connections:
            connection.transport.abort()

    def _enqueue(self, request: bytes, on_served: Callable[[], None]) -> None:
        self._queue.put_nowait((time.monotonic(), request, on_served))

    async def _work(self) -> None:
        free_at = 0.0
        while True:
            arrived_at, request, on_served = await self._queue.get()
            # The present time is left out, so that oversleeping on a busy machine costs no capacity.
            free_at = max(free_at, arrived_at - self.burst_s) + self.work_s * request.count(KEY_PREFIX.encode())
            await sleep_until(free_at)
            on_served()

    async def _accept(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self._connections.add(writer)
        # Python 3.11 logs an error for each handler that ends by cancellation.
        with contextlib.closing(writer), contextlib.suppress(OSError, EOFError, asyncio.CancelledError):
            await self._serve(reader, writer)
        self._connections.remove(writer)

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        raise NotImplementedError


class HttpNode(Node):
    """An HTTP server that answers one request on each connection."""

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        reply = HTTP_OK + b"Content-Length: 0\r\nConnection: close\r\n\r\n"
        self._enqueue(await reader.readuntil(b"\r\n\r\n"), partial(_write, writer, reply))
        await reader.read()


class RedisNode(Node):
    """A relay that passes each request on to a Redis server when its turn has come."""

    burst_s = 0.5  # so that a node below its capacity answers at once, as Redis does

    def __init__(self, server_port: int) -> None:
        super().__init__()
        self._server_port = server_port

    async def _serve(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        replies, server = await asyncio.open_connection(HOST, self._server_port)
        copying = asyncio.create_task(_copy(replies, writer))
        try:
            while request := await reader.read(CHUNK_BYTES):
                self._enqueue(request, partial(_write, server, request))
        finally:
            copying.cancel()
            server.close()


async def _copy(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
    with contextlib.suppress(OSError):
        while data := await reader.read(CHUNK_BYTES):
            _write(writer, data)


def _write(writer: asyncio.StreamWriter, data: bytes) -> None:
    if not writer.is_closing():
        writer.write(data)
