"""A TCP proxy that injects network faults in tests. It can reset, block or delay connections to a
server, or drop single messages.
"""

import asyncio
import contextlib
import socket
import struct
import threading
from collections.abc import Callable, Coroutine
from typing import Any, Literal

type Way = Literal["both", "up", "down"]
"""The direction of a fault: ``up`` is from the client to the server, ``down`` from the server to the client."""


async def _read(reader: asyncio.StreamReader) -> bytes:
    """Return the next data, or nothing if the connection has ended, whether by a close or by a reset."""
    try:
        return await reader.read(65536)
    except OSError:
        return b""


class ProxiedConnection:
    """A client's connection to a proxy, together with the proxy's connection to the server."""

    def __init__(self, proxy: TcpProxy, client: asyncio.StreamWriter, server: asyncio.StreamWriter) -> None:
        self.proxy = proxy
        self.client = client
        self.server = server
        self.up = asyncio.Event()
        self.down = asyncio.Event()
        self.let_flow()
        self.carries_signals = False
        self.held = b""
        self.answered = asyncio.Event()
        self.swallows = False

    def let_flow(self) -> None:
        self.up.set()
        self.down.set()

    def silence(self, way: Way = "both") -> None:
        if way != "down":
            self.up.clear()
        if way != "up":
            self.down.clear()

    async def upwards(self, reader: asyncio.StreamReader) -> None:
        while data := await _read(reader):
            self.carries_signals = (
                self.carries_signals or b"SUBSCRIBE" in data or b"etcdserverpb.Watch" in data or b"LISTEN " in data
            )
            rule = self.proxy.rule_for(data)
            if rule == "hold":
                self.held = data
                self.silence()
                self.proxy.happened.set()
                continue
            self.swallows = self.swallows or rule == "swallow"
            await self.proxy.delay()
            await self.up.wait()
            self.server.write(data)
        if not self.held:
            # A request that is held back still needs this connection.
            self.server.close()

    async def downwards(self, reader: asyncio.StreamReader) -> None:
        while data := await _read(reader):
            self.answered.set()
            if self.swallows:
                self.proxy.lost = data
                self.proxy.happened.set()
                break
            await self.proxy.delay()
            await self.down.wait()
            self.client.write(data)
        self.reset()

    def reset(self) -> None:
        for writer in (self.client, self.server):
            if not writer.transport.is_closing():
                sock: socket.socket = writer.transport.get_extra_info("socket")
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))
            writer.transport.abort()


def every(connection: ProxiedConnection) -> bool:
    """Select all connections; for `TcpProxy.silence`, future ones too."""
    return True


def existing(connection: ProxiedConnection) -> bool:
    """Select the connections that are open now, but no future ones."""
    return True


def listening(connection: ProxiedConnection) -> bool:
    """Select the connections on which a client has subscribed to signals."""
    return connection.carries_signals


class TcpProxy:
    """A TCP proxy that can disturb the connections that it forwards.

    The proxy listens on a free local port, and forwards each connection to ``port`` of ``host``. Its event loop runs in
    a thread of its own. All methods may be called from any other thread.
    """

    def __init__(self, port: int, host: str = "127.0.0.1") -> None:
        self.target = host, port
        self.connections: list[ProxiedConnection] = []
        self.happened = threading.Event()
        """Set once a reply was dropped or a request held back."""
        self.lost = b""
        """The last reply that was dropped."""
        self._rules: list[tuple[bytes, str]] = []
        self._silent: Way | None = None
        self._delay_s = 0.0
        self._loop = asyncio.new_event_loop()
        self._thread = threading.Thread(target=self._loop.run_forever, name="proxy")
        self._thread.start()
        self._server = self._run(asyncio.start_server(self._serve, "127.0.0.1", 0))
        self.port: int = self._server.sockets[0].getsockname()[1]
        self.url = f"redis://127.0.0.1:{self.port}"

    def _run[T](self, work: Coroutine[Any, Any, T]) -> T:
        return asyncio.run_coroutine_threadsafe(work, self._loop).result(10)

    async def _serve(self, reader: asyncio.StreamReader, client: asyncio.StreamWriter) -> None:
        try:
            up, server = await asyncio.open_connection(*self.target)
        except OSError, asyncio.CancelledError:  # the proxy may be closed while a client connects
            client.transport.abort()
            return
        connection = ProxiedConnection(self, client, server)
        if self._silent is not None:
            connection.silence(self._silent)
        self.connections.append(connection)
        with contextlib.suppress(OSError, asyncio.CancelledError):
            # asyncio would log a cancellation as an error, so suppress it.
            await asyncio.gather(connection.upwards(reader), connection.downwards(up))

    def rule_for(self, data: bytes) -> str:
        """Use up the first rule that matches the request ``data``, and return it: "hold", "swallow", or "" if none
        does.
        """
        for rule in self._rules:
            if rule[0] in data:
                self._rules.remove(rule)
                return rule[1]
        return ""

    def cut(self, which: Callable[[ProxiedConnection], bool] = every) -> None:
        """Reset all connections of the proxy, or only those for which ``which(connection)`` is true."""

        async def cut() -> None:
            for connection in self.connections:
                if which(connection):
                    connection.reset()

        self._run(cut())

    async def delay(self) -> None:
        if self._delay_s:
            await asyncio.sleep(self._delay_s)

    def silence(self, which: Callable[[ProxiedConnection], bool] = every, way: Way = "both") -> None:
        """Stop forwarding data on the selected connections, without closing them."""

        async def silence() -> None:
            self._silent = way if which is every else None
            for connection in self.connections:
                if which(connection):
                    connection.silence(way)

        self._run(silence())

    def slow(self, delay_s: float) -> None:
        """Delay every message that the proxy forwards by ``delay_s`` seconds, until `heal` is called."""
        self._delay_s = delay_s

    def heal(self) -> None:
        """End all faults, and deliver blocked data. A request caught by `hold_back` needs `deliver_held`."""

        async def heal() -> None:
            self._silent = None
            self._delay_s = 0.0
            for connection in self.connections:
                connection.let_flow()

        self._run(heal())

    def swallow_reply_to(self, mark: bytes) -> None:
        """Drop the server's reply to the next request that contains ``mark``, and reset the connection.

        The client then does not know whether the server has executed the request.
        """
        self.happened.clear()
        self._rules.append((mark, "swallow"))

    def hold_back(self, mark: bytes) -> None:
        """Make the proxy hold back the next request that contains the bytes ``mark``, until `deliver_held` is called.

        Until then, no other data is forwarded on that request's connection.
        """
        self.happened.clear()
        self._rules.append((mark, "hold"))

    def deliver_held(self) -> None:
        """Forward to the server the requests that this proxy has held back, and wait for the replies.

        Calling this again forwards the same requests once more, to simulate a network that delivers a message twice.
        """

        async def deliver() -> None:
            held = [connection for connection in self.connections if connection.held]
            assert held, "nothing was held back"
            for connection in held:
                connection.answered.clear()
                connection.let_flow()
                connection.server.write(connection.held)
                await asyncio.wait_for(connection.answered.wait(), 5)

        self._run(deliver())

    def close(self) -> None:
        """Close all connections of the proxy, and end its thread."""

        async def close() -> None:
            # asyncio leaks a socket that it has accepted, if the server closes before the task for that socket starts.
            started: set[asyncio.Task[Any]] = set()
            while not (tasks := asyncio.all_tasks()) <= started:
                started = tasks
                await asyncio.sleep(0)
            self._server.close()
            for connection in self.connections:
                connection.let_flow()
                connection.reset()
            while rest := asyncio.all_tasks() - {asyncio.current_task()}:  # a new connection may still add a task
                for task in rest:
                    task.cancel()
                await asyncio.gather(*rest, return_exceptions=True)

        self._run(close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()
