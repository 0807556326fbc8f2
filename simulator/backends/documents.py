"""A simulated document database with compare-and-swap writes, and the connections of its clients.

It is used to test the holdfast engine that keeps locks in such databases.
"""

from __future__ import annotations

import contextlib
import functools
import itertools
import json
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Any, ClassVar, TypeVar

from holdfast.contract import Deliver, Request
from holdfast.engines.document.bells import signals_in
from holdfast.engines.document.client import DocumentClient
from holdfast.engines.document.documents import Environment
from holdfast.engines.document.engine import DocumentEngine
from holdfast.engines.document.names import inbox_key
from holdfast.engines.document.steps import Call, Pause, Steps, WriteTurn
from holdfast.engines.document.store import Document
from holdfast.engines.document.stores.memory import MemoryStore
from holdfast.errors import HoldfastError, OutcomeUnknown, Unavailable
from holdfast.model import Turnstile

from ..clocks import EPOCH_S, Clock
from ..environment import Environment as World
from ..network import Route
from ..plan import Fault
from ..scheduler import Process, Scheduler, Task, Wake, suspended
from .base import Backend, broken

T = TypeVar("T")

REFUSED_S = 0.001
"""The time in seconds until a simulated client gets "connection refused" from a stopped server."""


class DocumentServer:
    """A simulated document database server. Its documents survive a restart.

    Its clock is separate from the clients' clocks, and can drift or jump.
    """

    def __init__(self, scheduler: Scheduler, clock: Clock, *, tells_time: bool, waits: bool) -> None:
        self.clock = clock
        self.process: Process | None = Process()  # None while the server is stopped
        self.store = MemoryStore(waits=waits)
        self.tells_time = tells_time
        self._scheduler = scheduler
        self._ids = itertools.count()
        # The time at which this server first saw each lease or renewal. The key is (request id, token, renewal count).
        self._seen: dict[tuple[str, str, int], float] = {}
        self._waiting: list[tuple[Call, Callable[[Any], None]]] = []

    def new_id(self) -> str:
        """Return an id for a write. Random ones would repeat, since some simulated processes have the same seed."""
        return f"{next(self._ids):012x}"

    def serve(self, request: tuple[Call, Callable[[Any], None]]) -> None:
        """Execute a client's database call, such as a read or write. ``request`` is the call
        and a callback for its reply.
        """
        call, reply = request
        if call.method == "time":
            # Use the monotonic clock here, not the wall clock. If the reported time jumps
            # forward, leases expire too early.
            reply(EPOCH_S + self.clock.now() if self.tells_time else None)
        elif call.method == "wait" and self.store.read(call.args[0], 0.0) is None:
            self._waiting.append(request)
        elif call.method == "wait":
            reply(self.store.read(call.args[0], 0.0))
        else:
            reply(getattr(self.store, call.method)(*call.args, 0.0))
            if call.method == "write":
                self._note_leases(call.args[0], call.args[1])
                self._wake(call.args[0])

    def _wake(self, key: str) -> None:
        found = self.store.read(key, 0.0)
        for request in [request for request in self._waiting if request[0].args[0] == key and found is not None]:
            self._waiting.remove(request)
            request[1](found)

    def _note_leases(self, key: str, text: str) -> None:
        if key.startswith("queue."):
            for claim in json.loads(text).get("claims", ()):
                self._seen.setdefault((claim["id"], str(claim["token"]), claim.get("renewals", 0)), self.clock.now())

    def queues(self) -> Iterator[dict[str, Any]]:
        """Yield the queue of holders and waiters of each lock, parsed from the JSON document that stores it."""
        for key in self.store.list("queue.", "", 0.0):
            document = self.store.read(key, 0.0)
            assert document is not None
            yield json.loads(document.text)

    def status(self) -> Iterator[tuple[str, str, int]]:
        """Yield the address, id and token of each client that holds a lock or waits for one."""
        for queue in self.queues():
            for claim in queue.get("claims", ()):
                seen = self._seen.get((claim["id"], str(claim["token"]), claim.get("renewals", 0)), self.clock.now())
                if self.clock.now() < seen + claim["ttl"]:
                    yield queue["name"], claim["id"], claim["token"]

    # -- methods that inject faults into this server

    def cut_signals(self) -> None:
        """Simulate broken connections by dropping all requests that wait for a notification.

        The clients only notice when these requests time out.
        """
        self._waiting.clear()

    def stop(self) -> None:
        """Stop the simulated database server, but keep its data."""
        if self.process is not None:
            self._scheduler.kill(self.process)
            self.process = None
            self.cut_signals()

    def start(self) -> None:
        """Start the server, if it is stopped."""
        if self.process is None:
            self.process = Process()


class DocumentLink:
    """The connection of one simulated client process to the store."""

    WAIT_S = 5.0

    def __init__(self, scheduler: Scheduler, process: Process, clock: Clock, random: Random, server: DocumentServer,
                 routes: tuple[Route, Route], inbox: str, machine: str) -> None:  # fmt: skip
        self.inbox = inbox
        self._scheduler, self._process, self._clock, self._random = scheduler, process, clock, random
        self._server = server
        self._requests, self._replies = routes
        environment = Environment(
            clock.now, clock.wall, random.random, machine, server.new_id,
            waits=server.store.waits,
        )  # fmt: skip
        self._client = DocumentClient(environment, "", inbox, self._nudge)
        self._sleeper: Wake | None = None
        self._resync: Callable[[], None] = lambda: None

    async def call(self, request: Request[T], timeout_s: float) -> T:
        until = self._clock.now() + timeout_s
        return request.parse(await self._run(request.body(self._client, until), until))

    async def call_many(self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        replies: list[T | Exception] = []
        for request in requests:
            try:
                replies.append(await self.call(request, timeout_s))
            except HoldfastError as error:
                replies.append(error)
        return replies

    async def _run(self, operation: Steps[T], until: float) -> T:
        try:
            step = next(operation)
            while True:
                if isinstance(step, WriteTurn):
                    # This step asks to wait for the client's other writes to the same lock. Skip the wait, since locks
                    # must be correct without it.
                    step = operation.send(None)
                elif isinstance(step, Pause):
                    await self._sleep(min(step.pause_s, until - self._clock.now()))
                    step = operation.send(None)
                else:
                    step = operation.send(await self._send(step, max(0.001, until - self._clock.now())))
        except StopIteration as end:
            return end.value  # type: ignore[no-any-return]
        finally:
            operation.close()

    async def _sleep(self, pause_s: float) -> None:
        self._clock.at(self._clock.now() + max(0.0, pause_s), self._process, Wake(self._scheduler.task))
        await suspended()

    async def _send(self, call: Call, timeout_s: float) -> Any:
        """Send a call to the simulated database, and return the reply.

        Errors are returned, not raised. After ``timeout_s``, the result is `OutcomeUnknown` for a write or delete, and
        `Unavailable` for other calls. A stopped server also gives `Unavailable`.
        """
        scheduler, process, server = self._scheduler, self._process, self._server
        wake, serving = Wake(scheduler.task), server.process
        if serving is None:
            scheduler.at(scheduler.now + REFUSED_S, process, wake, Unavailable("connection refused"))
            return await suspended()
        kind = OutcomeUnknown if call.method in ("write", "delete") else Unavailable
        late = kind(f"no answer to {call.method} within {timeout_s:.3f} s")
        self._clock.at(self._clock.now() + timeout_s, process, wake, late)
        request = (call, lambda reply: self._replies.carry(process, wake, reply))
        if call.method != "wait" and self._requests.is_doubled():
            # The first reply is lost, and the client library sends the request again.
            scheduler.at(scheduler.now + self._requests.delay_s(), serving, server.serve, (call, _ignore))
            scheduler.at(scheduler.now + timeout_s * self._random.random(), serving, server.serve, request)
        else:
            self._requests.carry(serving, server.serve, request)
        return await suspended()

    # -- notifications

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        if self._client.news.deliver is not None:
            return False
        self._client.news.deliver, self._resync = deliver, resync
        Task(self._scheduler, self._process, self._look())
        if self._server.store.waits:
            Task(self._scheduler, self._process, self._hear())
        return True

    async def watch(self, turnstile: Turnstile, timeout_s: float) -> None:
        until = self._clock.now() + timeout_s
        await self._run(self._client.watch(turnstile, until), until)

    async def unwatch(self, turnstile: Turnstile) -> None:
        self._client.news.unwatch(turnstile)

    def _nudge(self, look_at: float) -> None:
        sleeper, self._sleeper = self._sleeper, None
        if sleeper is not None:
            self._scheduler.at(self._scheduler.now, self._process, sleeper, None)

    async def _look(self) -> None:
        """Run the client's periodic work forever: poll locks for changes, and delete empty
        lock queues from the database.

        A real client does this in a background thread.
        """
        client = self._client
        while True:
            next_at = min(client.news.next_at(), client.next_cleanup_at())
            if next_at > self._clock.now():
                self._sleeper = wake = Wake(self._scheduler.task)
                self._clock.at(min(next_at, self._clock.now() + 3600.0), self._process, wake)
                await suspended()
                self._sleeper = None
            operations = [functools.partial(client.look, turnstile) for turnstile in client.news.due()]
            if client.next_cleanup_at() <= self._clock.now():
                operations.append(functools.partial(client.clear_away))
            for operation in operations:
                until = self._clock.now() + 1.0
                with contextlib.suppress(HoldfastError):
                    await self._run(operation(until), until)

    async def _hear(self) -> None:
        """Keep receiving the notifications that other clients leave for this client in the database.

        A real client does this in a background thread.
        """
        key = inbox_key(self.inbox)
        while True:
            found = await self._send(Call("wait", (key, None)), self.WAIT_S)
            if isinstance(found, Document):
                for signal in signals_in(found):
                    self._client.news.hear(signal)
                found = await self._send(Call("delete", (key, found.version)), 1.0)
            if isinstance(found, Exception):
                await self._sleep(0.1)
                self._resync()


def _ignore(reply: Any) -> None:
    """Discard a server's reply, to simulate that it was lost on the network."""


class Documents(Backend):
    """A simulated backend that keeps locks in a document database with compare-and-swap writes.

    The run's random seed decides which optional features the database has. It may be able to report its current time,
    and to notify clients of writes.

    Clients resend a call if its reply is lost, as real database drivers do.
    """

    name = "documents"
    capabilities = DocumentEngine(MemoryStore()).capabilities
    one_connection = False
    faults: ClassVar[tuple[str, ...]] = ("halt", "bounce", "hang up")
    wild_faults: ClassVar[tuple[str, ...]] = ("server drift", "server leap")

    def __init__(self, environment: World) -> None:
        self._environment = environment
        (clock,) = environment.server_clocks
        seed = environment.plan.seed
        self.server = DocumentServer(environment.scheduler, clock, tells_time=seed % 2 == 0, waits=seed // 2 % 2 == 0)

    def connect(self, host: int, clock: Clock, random: Random, process: Process, inbox: str) -> tuple[Any, Any]:
        world = self._environment
        routes = world.request_routes[host][0], world.reply_routes[host][0]
        link = DocumentLink(world.scheduler, process, clock, random, self.server, routes, inbox, f"machine {host}")
        return DocumentEngine(self.server.store), link

    def broken(self, number: int, fault: Fault) -> Callable[[], object] | None:
        if fault.kind == "bounce" and self.server.process is not None:
            self.server.stop()
            return self.server.start
        return broken(self._environment, self.server, fault)

    def status(self) -> Iterator[tuple[str, str, int]]:
        return self.server.status()
