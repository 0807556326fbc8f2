"""The link of a simulated client to a document store. It carries out the steps of the engine's `LinkOperations`."""

from collections import deque
from collections.abc import Callable, Sequence
from random import Random
from typing import Any, cast

from holdfast._transport.operations import run_async
from holdfast.contract import Deliver, Request
from holdfast.engines.document import links
from holdfast.engines.document.documents import Environment
from holdfast.engines.document.following import Following
from holdfast.engines.document.link_operations import LinkOperations
from holdfast.engines.document.steps import LEAST_CALL_S, Alarm, Call, Sleep, Step, Steps, Wait
from holdfast.engines.document.store import Document, DocumentStore, DocumentWatch
from holdfast.errors import HoldfastError, OutcomeUnknown, Unavailable
from holdfast.model import NEVER_S, Turnstile

from ..clocks import Clock
from ..network import Route
from ..scheduler import Process, Scheduler, Task, Wake, suspended
from ..steps import HostSteps
from .documents_server import BLOCKING, DocumentServer

REFUSED_S = 0.001
"""How long it takes to get "connection refused" from a stopped server."""

OVERDUE_S = 2.0
"""How long after its timeout a blocking call is given up."""

STREAM_S, RECONNECT_S = 5.0, 0.25
"""How long a watch blocks in one call, and how long it pauses after an error."""


class Wire:
    """What one client process needs to carry out steps: its clock, and its routes to the server."""

    def __init__(
        self,
        scheduler: Scheduler,
        process: Process,
        clock: Clock,
        random: Random,
        server: DocumentServer,
        routes: tuple[Route, Route],
        skew_s: float,
        steps: HostSteps,
    ) -> None:
        self._steps = steps
        self._skew_s = skew_s
        """How far the server that tells this client a rough time is behind the store's other servers."""
        self.clock, self.random, self.server = clock, random, server
        self._scheduler, self._process = scheduler, process
        self._requests, self._replies = routes
        self._asked_for_time_at: dict[Task, float] = {}

    def spawn(self, coroutine: Any) -> Task:
        return Task(self._scheduler, self._process, coroutine)

    async def join(self, task: Task) -> None:
        if not task.done:
            task.joined = Wake(self._scheduler.task)
            await suspended()

    async def run[T](self, operation: Steps[T]) -> T:
        return await run_async(operation, self.exchange)

    async def exchange(self, step: Step, alarm: Alarm | None = None) -> Any:
        """Carry out a step, and return its reply. If ``alarm`` rings first, return True."""
        if isinstance(step, Call) and step.method in ("time", "rough_time"):
            return await self._read_clock(step)
        if isinstance(step, Call) and step.method not in BLOCKING:
            return await self._steps.take(f"document {step.method}", self._exchange, step, alarm)
        return await self._exchange(step, alarm)

    async def _exchange(self, step: Step, alarm: Alarm | None) -> Any:
        scheduler, wake = self._scheduler, Wake(self._scheduler.task)
        if isinstance(step, Call):
            self._send(step, wake)
        elif isinstance(step, Sleep):
            self.clock.at(self.clock.now() + step.pause_s, self._process, wake)
        else:
            alarm = step.alarm
            if step.timeout_s < NEVER_S:
                self.clock.at(self.clock.now() + step.timeout_s, self._process, wake, True)
        if alarm is not None:
            alarm.on_ring(lambda: scheduler.at(scheduler.now, self._process, wake, True))
        return await suspended()

    async def _read_clock(self, call: Call) -> Any:
        """Ask for the time. A reading is timed as the client does it: from its first question, and with its pauses."""
        scheduler, server = self._scheduler, self.server
        began = self._asked_for_time_at.pop(scheduler.task, scheduler.now)
        told = await self._steps.take("document time", self._ask_for_time, call)
        if told is None and server.features.clock:
            self._asked_for_time_at[scheduler.task] = began  # the client asks for the rough time next
        if told is None or isinstance(told, Exception):
            return told
        server.slowest_reading_s = max(server.slowest_reading_s, scheduler.now - began)
        return told - self._skew_s * (call.method == "rough_time")

    async def _ask_for_time(self, call: Call) -> Any:
        if call.method != self.server.features.clock:
            return None  # a method that a store lacks sends no request
        return await self._exchange(call, None)

    def _send(self, call: Call, wake: Wake) -> None:
        scheduler, process, server = self._scheduler, self._process, self.server
        if server.process is None:
            scheduler.at(scheduler.now + REFUSED_S, process, wake, Unavailable("connection refused"))
            return
        kind = OutcomeUnknown if call.method in ("write", "delete") else Unavailable
        timeout_s = call.timeout_s + OVERDUE_S * (call.method in BLOCKING)
        self.clock.at(self.clock.now() + timeout_s, process, wake, kind(f"no answer to {call.method}"))
        request = (call, lambda reply: self._replies.carry(process, wake, reply))
        if call.method not in BLOCKING and self._requests.is_doubled():
            # The first reply is lost, and the client library sends the request again.
            first = (call, lambda reply: None)
            scheduler.at(scheduler.now + self._requests.delay_s(), server.process, server.serve, first)
            scheduler.at(scheduler.now + timeout_s * self.random.random(), server.process, server.serve, request)
        else:
            self._requests.carry(server.process, server.serve, request)


class Watch(DocumentWatch):
    """A store's watch. It reports documents in order, and all of them again after a broken connection."""

    def __init__(self, wire: Wire, received: deque[Steps[None]]) -> None:
        self._wire = wire
        self._received = received
        """What the link has to do about a report. A real link does it in the watch's thread."""
        self._versions: dict[str, Any] = {}
        self._alarm = Alarm()

    def watch(self, report: Callable[[str, Document | None], None]) -> Watch:
        self._wire.spawn(self._listen(report))
        return self

    def follow(self, key: str) -> None:
        self._versions[key] = "unknown"
        self._alarm.ring()

    def unfollow(self, key: str) -> None:
        self._versions.pop(key, None)

    def close(self) -> None:
        self._versions.clear()

    async def _listen(self, report: Callable[[str, Document | None], None]) -> None:
        while True:
            self._alarm = alarm = Alarm()
            step = Call("changes", (dict(self._versions),), STREAM_S) if self._versions else Wait(alarm, NEVER_S)
            found = await self._wire.exchange(step, alarm)
            if isinstance(found, Exception):
                self._versions = dict.fromkeys(self._versions, "unknown")
                await self._wire.exchange(Sleep(RECONNECT_S))
            elif isinstance(found, dict):
                for key, document in found.items():
                    if key in self._versions:
                        self._versions[key] = document and document.version
                    report(key, document)
                    while self._received:
                        await self._wire.run(self._received.popleft())


class DocumentLink:
    """The link of one simulated client process."""

    def __init__(self, wire: Wire, inbox: str, machine: str, note_progress: Callable[[float], None]) -> None:
        self.inbox = inbox
        self._wire = wire
        clock, features = wire.clock, wire.server.features
        environment = Environment(
            clock=clock.now,
            wall=clock.wall,
            random=wire.random.random,
            machine=machine,
            new_id=wire.server.new_id,
            waits=features.waits,
            note_progress=note_progress,
        )
        self._operations = operations = LinkOperations(environment, "", inbox, fail)
        if features.watches:
            received: deque[Steps[None]] = deque()
            operations.client.observed.follower = Following(
                cast(DocumentStore, Watch(wire, received)),
                "",
                lambda turnstile, document: received.append(operations.look(turnstile, document)),
            )

    async def call[T](self, request: Request[T], timeout_s: float) -> T:
        return await self._wire.run(self._operations.call(request, timeout_s))

    async def call_many[T](self, requests: Sequence[Request[T]], timeout_s: float) -> list[T | Exception]:
        now = self._wire.clock.now
        until, unsent = now() + timeout_s, enumerate(requests)
        replies: list[Any] = [None] * len(requests)

        async def send() -> None:
            for number, request in unsent:
                try:
                    replies[number] = await self.call(request, max(LEAST_CALL_S, until - now()))
                except HoldfastError as error:
                    replies[number] = error

        helpers = [self._wire.spawn(send()) for _ in range(min(links.AT_ONCE, len(requests)) - 1)]
        await send()
        for helper in helpers:
            await self._wire.join(helper)
        return replies

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        return bool([self._wire.spawn(self._wire.run(loop)) for loop in self._operations.listen(deliver, resync)])

    async def watch(self, turnstile: Turnstile, timeout_s: float) -> None:
        await self._wire.run(self._operations.watch(turnstile, timeout_s))

    async def unwatch(self, turnstile: Turnstile) -> None:
        self._operations.client.observed.unwatch(turnstile)


def fail(error: Exception) -> None:
    raise error
