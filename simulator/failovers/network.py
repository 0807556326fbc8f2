"""The connections between clients and servers, which a cut silences and a server's end closes."""

import asyncio
from collections import deque
from collections.abc import Callable
from random import Random
from types import SimpleNamespace
from typing import Any, cast

from holdfast._transport.redis.protocol import ReplyParser
from holdfast._transport.redis.shared_connection import SharedRedisConnection, not_opened_in_time
from holdfast._transport.redis.target import RedisTarget
from holdfast.errors import Unavailable

from ..one_process.wire import Transport, encode_reply
from ..scheduler import Scheduler

HOST = "127.0.0.1"
"""The host in all addresses. No socket is opened."""

LATENCY_S = (0.0002, 0.002)

BLOCKED = object()
"""Stands for the reply to a command that has to wait. The connection tries the command again at each `resume`."""


class Server:
    """A simulated Redis or sentinel."""

    def __init__(self, network: Network, name: str, port: int) -> None:
        self.name = name
        self.port = port
        self.is_running = True
        self.connections: list[Connection] = []
        self._network = network
        self._scheduler = network.scheduler
        network.servers[f"{HOST}:{port}"] = self

    def execute(self, connection: Connection, words: list[bytes]) -> Any:
        """Return the reply to a command, or `BLOCKED`."""
        raise NotImplementedError

    def hang_up(self) -> None:
        """Close the connections of all clients."""
        connections, self.connections = self.connections, []
        for connection in connections:
            connection.reply(None)


class Network:
    """The servers by address, and which machines cannot reach each other."""

    def __init__(self, scheduler: Scheduler, random: Random) -> None:
        self.scheduler = scheduler
        self.servers: dict[str, Server] = {}
        self.cuts: set[frozenset[str]] = set()
        self._random = random

    def cut(self, one: str, other: str) -> None:
        self.cuts.add(frozenset((one, other)))

    def is_cut(self, one: str, other: str) -> bool:
        return frozenset((one, other)) in self.cuts

    def latency_s(self) -> float:
        return self._random.uniform(*LATENCY_S)

    async def open(self, client: str, target: RedisTarget, timeout_s: float, _: float = 0.0) -> SharedRedisConnection:
        """Connect the machine ``client`` to a server, in place of `open_connection`."""
        server = self.servers[target.where]
        if self.is_cut(client, server.name):
            await asyncio.sleep(timeout_s)
            raise not_opened_in_time(target)
        await asyncio.sleep(2 * self.latency_s())
        if not server.is_running:
            raise Unavailable(f"no connection to Redis at {target.where}: Connection refused")
        connection = Connection(self, client, server)
        transport = Transport(cast(Any, connection), asyncio.get_running_loop(), asyncio.Protocol())
        connection.on_close = transport.close
        return SharedRedisConnection(cast(Any, SimpleNamespace(transport=transport)), target.where)


class Connection:
    """One connection. After a cut has dropped some of its data, it stays silent."""

    on_close: Callable[[], None]
    _receive: Callable[[bytes], object]

    def __init__(self, network: Network, client: str, server: Server) -> None:
        self.channels: set[bytes] = set()
        self.offset = 0
        """The offset of replication that a WAIT on this connection waits for."""
        self.waits_until: float | None = None
        self._network = network
        self._client = client
        self._server = server
        self._latency_s = network.latency_s()
        self._parser = ReplyParser()
        self._commands: deque[list[bytes]] = deque()
        self._is_silent = False
        server.connections.append(self)

    def connect(self, receive: Callable[[bytes], object]) -> Connection:
        self._receive = receive
        return self

    def send(self, payload: bytes) -> None:
        self._carry(self._arrive, payload)

    def reply(self, data: bytes | None) -> None:
        """Send data to the client, or with None the end of the connection."""
        self._carry(lambda _: self.on_close() if data is None else self._receive(data), None)

    def _carry(self, deliver: Callable[[Any], object], payload: bytes | None) -> None:
        self._is_silent |= self._network.is_cut(self._client, self._server.name)
        if not self._is_silent:
            scheduler = self._network.scheduler
            scheduler.at(scheduler.now + self._latency_s, None, deliver, payload)

    def _arrive(self, payload: bytes) -> None:
        self._commands += self._parser.feed(payload)
        self.resume()

    def resume(self, _: None = None) -> None:
        """Execute the commands that have arrived, up to one that has to wait."""
        replies: list[Any] = []
        while self._commands and self in self._server.connections:
            answers = self._answer(self._commands[0])
            if answers[0] is BLOCKED:
                break
            self._commands.popleft()
            replies += answers
        if replies:
            self.reply(b"".join(map(encode_reply, replies)))

    def _answer(self, words: list[bytes]) -> list[Any]:
        match words:
            case [b"PING"]:
                return [[b"pong", b""] if self.channels else b"PONG"]
            case [b"PING", echo]:
                return [echo]
            case [b"SUBSCRIBE", *channels]:
                self.channels.update(channels)
                return [[b"subscribe", channel, len(self.channels)] for channel in channels]
            case _:
                return [self._server.execute(self, words)]
