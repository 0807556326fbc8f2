"""A simulated lock server that keeps its data in memory, and the connections of its clients."""

from __future__ import annotations

import contextlib
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from random import Random
from typing import Any, TypeVar

from holdfast.contract import Deliver, Request
from holdfast.engines.memory import MemoryEngine
from holdfast.errors import HoldfastError, OutcomeUnknown, Unavailable
from holdfast.model import Signal, Turnstile

from ..clocks import Clock
from ..network import Route
from ..scheduler import Process, Scheduler, Task, Wake, suspended

T = TypeVar("T")

RETRY_S, RETRY_MOST_S = 0.1, 1.0
"""The initial and the maximum pause, in seconds, between a client's attempts to resubscribe to
the server's notifications.
"""

NOTICED_S = 0.5
"""The average time in seconds until a simulated client notices that its connection for notifications is broken."""

REFUSED_S = 0.001
"""How soon a machine without a running server refuses a connection."""


class Failure:
    """An error reply from a simulated server. It wraps the exception that the client is to raise."""

    __slots__ = ("error",)

    def __init__(self, error: Exception) -> None:
        self.error = error


class MemoryServer:
    """A simulated server that keeps its locks in memory, and has a clock of its own."""

    def __init__(self, scheduler: Scheduler, clock: Clock, random: Random, make: type[MemoryEngine]) -> None:
        self.engine = make(clock.now, lambda: clock.wall() * 1e6)
        self.clock = clock
        self.process: Process | None = Process()  # None while the server is stopped
        self.links: dict[MemoryLink, None] = {}
        self._scheduler = scheduler
        self._random = random

    def serve(self, call: tuple[Callable[[], Any], Route, Process, Wake]) -> None:
        """Execute a request, and send the reply."""
        do, reply_route, process, wake = call
        outcome: Any
        try:
            outcome = do()
        except HoldfastError as error:
            outcome = Failure(error)
        reply_route.carry(process, wake, outcome)

    def serve_without_reply(self, call: tuple[Callable[[], Any], Route, Process, Wake]) -> None:
        """Execute a request whose connection broke, so that the client gets no reply."""
        with contextlib.suppress(HoldfastError):
            call[0]()

    def status(self) -> Iterator[tuple[str, str, int]]:
        """Yield the address, id and token of each client that holds a lock or waits for one."""
        now = self.clock.now()
        for address, queue in self.engine.queues.items():
            for id, entry in queue.claims.items():
                if entry.ends_at > now:
                    yield address, id, entry.token

    # -- faults

    def cut_signals(self) -> None:
        """Break all connections for notifications. Each client notices that some time later."""
        self.engine.inboxes.clear()
        self.engine.watchers.clear()
        for link in list(self.links):
            link.connection_lost(NOTICED_S * (0.5 + self._random.random()))

    def stop(self) -> None:
        """Stop the server. Its data is kept."""
        if self.process is not None:
            self._scheduler.kill(self.process)
            self.process = None
            self.cut_signals()

    def start(self) -> None:
        """Start the server, if it is stopped."""
        if self.process is None:
            self.process = Process()

    def forget(self) -> None:
        """Simulate data loss by deleting all locks and resetting the fencing token counter.

        The values that the locks protect are kept. They stand for data in a separate database, which has not failed.
        """
        engine = self.engine
        engine.last_token = 0
        engine.queues.clear()
        engine.tombstones.clear()

    def evict(self) -> None:
        """Take a lock away from a random holder."""
        engine = self.engine
        held = [(queue, entry) for queue in engine.queues.values() for entry in queue.claims.values() if entry.admitted]
        if held:
            queue, entry = self._random.choice(held)
            engine.leave(queue.turnstile, entry.claim.id, True).body()


class MemoryLink:
    """The connections of one simulated client process to its server."""

    def __init__(self, scheduler: Scheduler, process: Process, clock: Clock, server: MemoryServer,
                 request_route: Route, reply_route: Route, inbox: str, random: Random) -> None:  # fmt: skip
        self.inbox = inbox
        self.request_route = request_route
        self.reply_route = reply_route
        self._scheduler = scheduler
        self._process = process
        self._random = random.random
        self._clock = clock
        self._server = server
        self._deliver: Deliver | None = None
        self._resync: Callable[[], None] = lambda: None
        self._watched: dict[str, Turnstile] = {}
        self._reconnecting = False

    async def call(self, request: Request[T], timeout_s: float) -> T:
        return request.parse(await self._send(request.op, request.body, timeout_s))

    async def call_many(self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        if not requests:
            return []
        try:
            outcomes = await self._send(requests[0].op, partial(_each, requests), timeout_s)
        except (OutcomeUnknown, Unavailable) as error:
            return [error] * len(requests)
        return [
            outcome if isinstance(outcome, Exception) else request.parse(outcome)
            for request, outcome in zip(requests, outcomes, strict=True)
        ]

    async def _send(self, op: str, do: Callable[[], Any], timeout_s: float) -> Any:
        """Send a request to the simulated server, which executes it by calling ``do``. Return the result.

        Raises `OutcomeUnknown` if no reply arrives within ``timeout_s``. ``op`` names the request in that error.
        """
        scheduler, process, request_route, server = self._scheduler, self._process, self.request_route, self._server
        wake = Wake(scheduler.task)
        serving = server.process
        if serving is None:
            scheduler.at(scheduler.now + REFUSED_S, process, wake, Failure(Unavailable("connection refused")))
        else:
            self._clock.at(self._clock.now() + timeout_s, process, wake, _LATE)
            call = (do, self.reply_route, process, wake)
            if request_route.is_doubled():
                for delay_s in (request_route.delay_s(), timeout_s * 2 * self._random()):
                    scheduler.at(scheduler.now + delay_s, serving, server.serve_without_reply, call)
            else:
                request_route.carry(serving, server.serve, call)
        outcome = await suspended()
        if outcome.__class__ is Failure:
            raise outcome.error
        if outcome is _LATE:
            raise OutcomeUnknown(f"no answer to {op} within {timeout_s:.3f} s")
        return outcome

    # -- notifications from the server to this client

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        if self._deliver is not None:
            return False
        await self._send("listen", partial(self._subscribe, deliver), timeout_s)
        self._resync = resync
        new = self._deliver is None
        self._deliver = deliver
        self._server.links[self] = None
        return new

    async def watch(self, turnstile: Turnstile, timeout_s: float) -> None:
        self._watched[turnstile.address] = turnstile
        await self._send("watch", partial(self._watch, [turnstile.address]), timeout_s)

    async def unwatch(self, turnstile: Turnstile) -> None:
        self._watched.pop(turnstile.address, None)
        self._server.engine.watchers.get(turnstile.address, set()).discard(self.inbox)

    def _subscribe(self, deliver: Deliver) -> bool:
        """Register this client for notifications on the simulated server. Each one will be passed
        to the callback ``deliver``.
        """
        self._server.engine.inboxes[self.inbox] = partial(self._publish, deliver)
        return True

    def _publish(self, deliver: Deliver, signal: Signal) -> None:
        """Send the notification ``signal`` over the simulated network. On arrival, it is passed to the
        client's callback ``deliver``.
        """
        self.reply_route.carry(self._process, deliver, signal)
        if self.reply_route.is_doubled():
            self.reply_route.carry(self._process, deliver, signal)

    def _watch(self, addresses: Sequence[str]) -> bool:
        """Subscribe this client to changes in the holders and waiters of each lock in ``addresses``."""
        for address in addresses:
            self._server.engine.watchers.setdefault(address, set()).add(self.inbox)
        return True

    def connection_lost(self, noticed_in_s: float) -> None:
        """Handle a break of the simulated connection on which this client receives notifications.

        The client notices the break after ``noticed_in_s`` seconds, and then starts to reconnect.
        """
        if self._process.dead:
            self._server.links.pop(self, None)
        elif not self._reconnecting:
            self._reconnecting = True
            self._scheduler.at(self._scheduler.now + noticed_in_s, self._process, self._start_reconnecting)

    def _start_reconnecting(self, _: None) -> None:
        """Start the task that opens a new connection for notifications."""
        Task(self._scheduler, self._process, self._reconnect())

    async def _reconnect(self) -> None:
        """Subscribe to the simulated server's notifications again, retrying until that succeeds.

        Then tell the client to recheck its locks, since it may have missed notifications.
        """
        assert self._deliver is not None
        self._reconnecting = False  # If the connection breaks again from here on, a new task is started to reconnect.
        pause_s = RETRY_S
        while True:
            try:
                await self._send("listen", partial(self._subscribe, self._deliver), 1.0)
                if self._watched:
                    await self._send("watch", partial(self._watch, list(self._watched)), 1.0)
                break
            except (OutcomeUnknown, Unavailable):
                await self._scheduler.rest(pause_s)
                pause_s = min(2 * pause_s, RETRY_MOST_S)
        self._resync()


def _each(requests: Sequence[Request[Any]]) -> list[Any]:
    """Execute several requests on the server, and return a result or an error for each."""
    outcomes: list[Any] = []
    for request in requests:
        try:
            outcomes.append(request.body())
        except HoldfastError as error:
            outcomes.append(error)
    return outcomes


_LATE = object()
