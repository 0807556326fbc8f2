"""Connects holdfast's real client code for majority-based locks to several simulated Redis servers."""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from functools import partial
from random import Random
from typing import Any, NamedTuple, TypeVar, cast

from holdfast.contract import Deliver, Request
from holdfast.engines.common.operations import run_async
from holdfast.engines.quorum.engine import QuorumEngine
from holdfast.engines.quorum.nodes import NOT_ASKED, QuorumNodes
from holdfast.engines.quorum.rounds import Operation, QuorumRound
from holdfast.engines.quorum.signals import WakeupVotes
from holdfast.engines.redis.nodes.group import ServerIdentity
from holdfast.engines.redis.protocol import CHANNELS
from holdfast.engines.redis.scripts import Script
from holdfast.engines.redis.target import RedisTarget
from holdfast.errors import HoldfastError, OutcomeUnknown, Unavailable, Unsupported
from holdfast.model import ADMITTED, WANTED, Signal, Turnstile

from ..clocks import Clock
from ..network import Route
from ..scheduler import Process, Scheduler, Task, Wake, suspended
from .node import arguments
from .quorum_server import QuorumServer, Subscriber

T = TypeVar("T")


class _Address(NamedTuple):
    """A stand-in for the address of a Redis server. It has only ``where``, the server's name, such as "node 0"."""

    where: str


ADDRESSES = cast(list[RedisTarget], [_Address(f"node {number}") for number in range(9)])


class SimulatedQuorumEngine(QuorumEngine):
    """holdfast's real engine for majority-based locks, set up for use in the simulator.
    It needs no Redis addresses.
    """

    def __init__(self) -> None:
        self.identity = "quorum:simulated"
        self._namespace = ""
        self._attempts = itertools.count(1)
        self._waiting = set()
        self._tokens = {}


class _RoundReplies:
    """The replies to a request that was sent to several simulated servers."""

    __slots__ = ("_nodes", "_round", "_wake", "replies")

    def __init__(self, round: QuorumRound, nodes: QuorumNodes) -> None:
        self.replies: list[Any] = [None if node in round.bodies else NOT_ASKED for node in range(nodes.size)]
        self._round = round
        self._nodes = nodes
        self._wake: Wake | None = None

    def receive(self, node: int, reply: Any) -> None:
        """Store the reply of the server ``node``. Wake the waiting task once the replies so far
        decide the request's outcome.
        """
        if self.replies[node] is None:
            self.replies[node] = reply if isinstance(reply, Exception) else self._nodes.parse(reply)
            if self._wake is not None and self._round.enough(self.replies):
                wake, self._wake = self._wake, None
                wake(None)

    @property
    def is_enough(self) -> bool:
        """Whether the replies so far decide the request's outcome, so that the client need not
        wait for the other servers.
        """
        return self._round.enough(self.replies)

    def wait(self, wake: Wake) -> None:
        self._wake = wake


class QuorumLink:
    """The connections of one simulated client process to several independent servers."""

    def __init__(self, scheduler: Scheduler, process: Process, clock: Clock, random: Random,
                 servers: Sequence[QuorumServer], request_routes: Sequence[Route], reply_routes: Sequence[Route],
                 inbox: str) -> None:  # fmt: skip
        self.inbox = inbox
        self._scheduler = scheduler
        self._process = process
        self._clock = clock
        self._servers = servers
        self._request_routes = request_routes
        self._reply_routes = reply_routes
        self._nodes = QuorumNodes(ADDRESSES[: len(servers)], clock.now, random.random)
        # For each server, the server process that this client is connected to, or None if it is not connected.
        self._connected: list[Process | None] = [None] * len(servers)
        self._runs: list[bytes] = [b""] * len(servers)
        self._connecting: set[int] = set()
        self._connect_wake: Wake | None = None
        self._queued: dict[str, list[Wake]] = {}
        self._votes: WakeupVotes | None = None
        self._resync: Callable[[], None] = lambda: None
        self._subscribed: set[int] = set()

    # -- sending requests to the servers

    async def call(self, request: Request[T], timeout_s: float) -> T:
        return await self._call(request, self._clock.now() + timeout_s)

    async def call_many(self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        until = self._clock.now() + timeout_s
        replies: list[T | Exception] = []
        for request in requests:
            try:
                reply: T = await self._call(request, until)
                replies.append(reply)
            except HoldfastError as error:
                replies.append(error)
        return replies

    async def _call(self, request: Request[T], until: float) -> T:
        """Execute ``request`` on the simulated servers, with the deadline ``until``.

        Requests with the same ``claim_id`` belong to one lock acquisition, and run one at a time.
        """
        body = request.body
        if not body.claim_id:
            return request.parse(await self._run(body.start, until))
        if body.claim_id in self._queued:
            wake = Wake(self._scheduler.task)
            self._queued[body.claim_id].append(wake)
            self._clock.at(until, self._process, wake, _LATE)
            if await suspended() is _LATE:
                raise OutcomeUnknown(f"another {request.op} of this claim is under way")
        else:
            self._queued[body.claim_id] = []
        try:
            return request.parse(await self._run(body.start, until))
        finally:
            self._scheduler.at(self._scheduler.now, self._process, self._start_next, body.claim_id)

    def _start_next(self, id: str) -> None:
        """Wake the next queued request that belongs to the lock acquisition ``id``.

        The requests of one acquisition, such as acquire and release, run one at a time. This is
        called when one has finished.
        """
        waiting = self._queued[id]
        while waiting:
            wake = waiting.pop(0)
            if wake.task is not None:
                wake(None)
                return
        del self._queued[id]

    async def _run(self, make: Callable[[QuorumNodes], Operation[T]], until: float) -> T:
        """Connect to the simulated Redis servers, run the operation that ``make`` creates, and return its result.

        ``until`` is the deadline.
        """
        nodes = self._nodes
        await self._connect(until)
        operation = nodes.with_readmission(make, lambda: self._clock.now() >= until)
        outcome = await run_async(operation, lambda round: self._exchange(round, until))
        nodes.has_served = True
        return outcome

    async def _exchange(self, round: QuorumRound, until: float) -> list[Any]:
        """Send requests to several servers, and wait for enough replies."""
        replies, last = _RoundReplies(round, self._nodes), None
        keys, args = list[bytes](), list[bytes]()
        for number, body in round.bodies.items():
            if body is not last:
                keys, args = arguments(body)
                last = body
            self._send(number, body.script, keys, args, replies)
        if not replies.is_enough:
            wake = Wake(self._scheduler.task)
            replies.wait(wake)
            until = min(until, self._clock.now() + round.within_s)
            self._clock.at(until, self._process, wake)
            await suspended()
        return replies.replies

    def _send(self, number: int, script: Script, keys: list[bytes], args: list[bytes], replies: _RoundReplies) -> None:
        """Ask the simulated Redis server with index ``number`` to run a Lua script. Its reply or
        error is added to ``replies``.
        """
        server, process = self._servers[number], self._connected[number]
        if process is None:
            replies.receive(number, self._nodes.all[number].error)
        elif process.dead:  # the node has stopped since the last request
            self._connected[number] = None
            replies.receive(number, OutcomeUnknown(f"node {number} closed the connection"))
        else:
            call = (script, keys, [*args, b"1", self._runs[number]], self._reply_routes[number], self._process,
                    partial(replies.receive, number))  # fmt: skip
            self._request_routes[number].carry(process, server.serve, call)

    # -- connections

    async def _connect(self, until: float) -> None:
        """Open connections to the simulated servers that are not connected, waiting at most
        until the deadline ``until``.

        Once a majority is connected, the remaining servers get only a short grace period.
        """
        nodes = self._nodes
        missing = [number for number, process in enumerate(self._connected) if process is None or process.dead]
        if not missing:
            return
        for number in missing:
            self._connected[number] = None
            if number not in self._connecting and nodes.all[number].may_connect():
                self._open_connection(number)
        started = self._clock.now()
        while self._connecting:
            connected = sum(process is not None for process in self._connected)
            stop = nodes.connect_until(connected, self._connecting, started, until)
            if self._clock.now() >= stop:
                return
            self._connect_wake = wake = Wake(self._scheduler.task)
            self._clock.at(stop, self._process, wake)
            await suspended()

    def _open_connection(self, number: int) -> None:
        """Begin to connect to one simulated server."""
        server, process = self._servers[number], self._servers[number].process
        if process is None:
            self._nodes.all[number].failed(Unavailable(f"node {number} refused the connection"))
            return
        self._connecting.add(number)
        answered: list[bool] = []

        def receive(run: Any) -> None:
            if answered:
                return
            answered.append(True)
            self._connecting.discard(number)
            if run is _LATE:
                self._nodes.all[number].failed(Unavailable(f"node {number} did not answer"))
            else:
                self._nodes.connected(number, ServerIdentity(run, True))
                self._connected[number], self._runs[number] = process, run
            wake, self._connect_wake = self._connect_wake, None
            if wake is not None:
                wake(None)

        self._request_routes[number].carry(
            process, server.serve_hello, (self._reply_routes[number], self._process, receive)
        )
        self._scheduler.at(self._scheduler.now + 2.0, self._process, receive, _LATE)

    # -- signals

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        self._resync = resync
        new = self._votes is None
        if self._votes is None:
            self._votes = WakeupVotes(len(self._servers), deliver)
            for number in range(len(self._servers)):
                Task(self._scheduler, self._process, self._subscribe(number))
        until = self._clock.now() + timeout_s
        while len(self._subscribed) < self._nodes.majority:
            if self._clock.now() >= until:
                raise Unavailable("no signals from a majority of the quorum")
            self._scheduler.at(min(self._scheduler.now + 0.01, self._clock.true(until)), self._process,
                               Wake(self._scheduler.task))  # fmt: skip
            await suspended()
        return new

    async def _subscribe(self, number: int) -> None:
        """Subscribe to notifications from the simulated server with index ``number``, retrying until that succeeds.

        Then tell the client to recheck its locks, since it may have missed notifications.
        """
        server, pause_s = self._servers[number], 0.05
        channel = f"{CHANNELS}{self.inbox}".encode()
        while True:
            process, wake = server.process, Wake(self._scheduler.task)
            self._scheduler.at(self._scheduler.now + 1.0, self._process, wake, _LATE)
            if process is not None:
                call = (self._reply_routes[number], self._process, wake)
                self._request_routes[number].carry(process, server.serve_hello, call)
            if await suspended() is not _LATE and process is not None and not process.dead:
                break
            await self._scheduler.rest(pause_s)
        server.subscribers[channel] = Subscriber(
            partial(self.publish_from, number), partial(self.connection_lost, number)
        )
        self._subscribed.add(number)
        self._resync()

    def connection_lost(self, number: int, noticed_in_s: float) -> None:
        """Handle a broken connection to the simulated server with index ``number``.

        The client notices the break after ``noticed_in_s`` seconds, and then subscribes to the
        server's notifications again.
        """
        self._scheduler.at(self._scheduler.now + noticed_in_s, self._process, self._start_subscribing, number)

    def _start_subscribing(self, number: int) -> None:
        """Start the task that subscribes to the notifications of a server."""
        Task(self._scheduler, self._process, self._subscribe(number))

    def publish_from(self, number: int, text: str) -> None:
        """Send the notification ``text`` to this client over the simulated network. ``number`` is the
        index of the sending server.
        """
        kind = ADMITTED if text[0] == "a" else WANTED
        assert self._votes is not None
        self._reply_routes[number].carry(self._process, self._receive_signal, (number, Signal(kind, text[1:])))

    def _receive_signal(self, said: tuple[int, Signal]) -> None:
        """Handle an incoming notification. ``said`` is the index of the sending server, and the notification itself.

        A "lock is free" notification wakes the client only after a majority of the servers has sent it.
        """
        assert self._votes is not None
        self._votes.receive(*said)

    async def watch(self, turnstile: Turnstile, timeout_s: float) -> None:
        raise Unsupported("the quorum engine has no groups, so changes of membership cannot be watched")

    async def unwatch(self, turnstile: Turnstile) -> None:
        return


_LATE = object()
