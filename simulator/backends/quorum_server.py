"""One node of a simulated quorum: a process with a clock and connections, whose data is on the real Redis server."""

from collections.abc import Callable, Mapping
from typing import Any, NamedTuple

from holdfast._transport.redis.nodes.group import ServerIdentity

from ..clocks import Clock
from ..environment import Environment
from ..network import Route
from ..scheduler import Process
from .real_redis import Database

NOTICED_S = 0.2
"""The typical time until a client notices that a connection is broken."""


class Subscriber(NamedTuple):
    """A client's connection for signals: what delivers a message, and what tells it that the connection broke."""

    publish: Callable[[bytes], object]
    lost: Callable[[float], object]


class QuorumServer:
    """A Redis server that syncs each write. It can be stopped, and started with its disk or an empty one."""

    def __init__(self, environment: Environment, number: int, clock: Clock, constants: Mapping[str, float]) -> None:
        self.clock = clock
        self.database = Database(number, clock.wall, constants)
        self.process: Process | None = None  # None while the server is stopped
        self.subscribers: dict[bytes, Subscriber] = {}
        self.on_stop: list[Callable[[float], object]] = []
        """For each connection for requests, what tells its client after so many seconds that it broke."""
        self.executed = 0
        self._environment = environment
        self._number = number
        self._starts = 0
        self.start()

    def start(self) -> None:
        """Start the server, as a new process with a new run id."""
        self.process = Process()
        self._starts += 1
        self.identity = ServerIdentity(b"run %d.%d" % (self._number, self._starts), is_synced=True)

    def stop(self) -> None:
        """Stop the server, and break its connections."""
        assert self.process is not None
        self._environment.scheduler.kill(self.process)
        self.process = None
        self.database.restart()
        self.cut_signals()
        for lost in self.on_stop:
            lost(self._noticed_in_s() / 10)
        self.on_stop.clear()

    def cut_signals(self) -> None:
        """Break all connections on which clients receive signals."""
        for subscriber in self.subscribers.values():
            subscriber.lost(self._noticed_in_s())
        self.subscribers.clear()

    def _noticed_in_s(self) -> float:
        return NOTICED_S * (0.5 + self._environment.random.random())

    def execute(self, payload: bytes) -> Any:
        """Execute a command, pass on the messages that it published, and return its reply."""
        self.executed += 1
        (reply,), published = self.database.execute(payload, 1)
        for channel, text in published:
            if subscriber := self.subscribers.get(channel):
                subscriber.publish(text)
        return reply


class NodeWire(NamedTuple):
    """A node, and the routes between it and one host."""

    server: QuorumServer
    requests: Route
    replies: Route
