"""Simulates the process of one Redis server in a quorum: its clock, its connections and its restarts.

The server's data and scripts are simulated in the module `node`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from random import Random
from typing import Any, NamedTuple

from holdfast.engines.redis.scripts import Script

from ..clocks import EPOCH_S, Clock
from ..network import Route
from ..scheduler import Process, Scheduler
from .node import Node

NOTICED_S = 0.2
"""The typical time until a client notices that a connection is broken."""


class Subscriber(NamedTuple):
    """A client's connection for notifications.

    It has one function to deliver a notification, and one to tell the client that the connection broke.
    """

    publish: Callable[[str], object]
    lost: Callable[[float], object]


class QuorumServer:
    """One of several independent simulated servers. It can be stopped, and started with its disk or an empty one."""

    def __init__(self, scheduler: Scheduler, clock: Clock, random: Random, number: int) -> None:
        self.clock = clock
        self.process: Process | None = None  # None while the server is stopped
        self.node = Node(self._time, b"", self._publish)
        self.subscribers: dict[bytes, Subscriber] = {}
        self._scheduler = scheduler
        self._random = random
        self._number = number
        self._starts = 0
        self.start()

    def _time(self) -> float:
        """Return the simulated server's Unix time, which decides when its leases expire.

        It is derived from the monotonic clock, so simulated changes to the wall clock do not affect it.
        """
        return EPOCH_S + self.clock.now()

    def start(self) -> None:
        """Start the server, as a new process with a new id."""
        if self.process is None:
            self.process = Process()
        self._starts += 1
        self.node.run = b"run %d.%d" % (self._number, self._starts)

    def stop(self) -> None:
        """Stop the server, and break its connections."""
        if self.process is not None:
            self._scheduler.kill(self.process)
            self.process = None
            self.cut_signals()

    def cut_signals(self) -> None:
        """Break all connections on which clients receive notifications."""
        for subscriber in self.subscribers.values():
            subscriber.lost(NOTICED_S * (0.5 + self._random.random()))
        self.subscribers.clear()

    def _publish(self, channel: bytes, text: bytes) -> None:
        """Send a notification to the client that has subscribed to a channel."""
        subscriber = self.subscribers.get(channel)
        if subscriber is not None:
            subscriber.publish(text.decode())

    def serve(self, call: tuple[Script, list[bytes], list[bytes], Route, Process, Callable[[Any], object]]) -> None:
        """Execute a script call and send the reply."""
        script, keys, args, route, process, receive = call
        route.carry(process, receive, self.node.do(script, keys, args))

    def serve_hello(self, call: tuple[Route, Process, Callable[[Any], object]]) -> None:
        """Answer a client's new connection with the server's run id, which changes with each restart.

        ``call`` holds the network route back to the client, the client's process, and the callback for the reply.
        """
        route, process, receive = call
        route.carry(process, receive, self.node.run)

    def status(self) -> Iterator[tuple[str, str, int]]:
        """Yield (lock's address, holder's id, fencing token) for each lock that is held on this simulated server."""
        for key, turnstile in self.node.turnstiles.items():
            held = turnstile.held
            if held is not None and held.ends > self._time() * 1000:
                yield key.decode().rpartition(":")[0], held.id.decode(), int(held.number)
