"""A `Runtime` that does nothing by itself: the search decides when time passes, and how each call ends."""

import contextlib
import itertools
from collections.abc import Callable, Coroutine, Generator, Sequence
from contextvars import Context
from dataclasses import dataclass
from typing import Any

from holdfast._insides.threads_and_tasks import ThreadOrTask
from holdfast.contract import Deliver, Request
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.model import NEVER_S, Signal

START_S, STEP_S, TTL_S, PATIENCE_S = 100.0, 1.0, 3.0, 2.0

SIDES = CALLER, RENEWER = "caller", "renewer"


class Interrupt(BaseException):
    """A cancellation, or Ctrl-C."""


class Box:
    """A mailbox, which also carries the outcome of a call."""

    def __init__(self) -> None:
        self.items: list[Any] = []

    def post(self, signal: object) -> None:
        self.items.append(signal)


@dataclass(eq=False)
class Wait:
    """What a task waits for: an item in ``box``, or the time ``until``."""

    box: Box
    until: float

    def __await__(self) -> Generator[Wait]:
        yield self


@dataclass(eq=False)
class Task:
    """A coroutine of the application (`CALLER`), or one that holdfast has started (`RENEWER`)."""

    coroutine: Coroutine[Any, Any, None]
    side: str
    thread_or_task: ThreadOrTask
    wait: Wait | None = None


class ChosenRuntime:
    """One client's tasks and calls. A call has no timeout, since the search may end it at any moment."""

    link = None
    blocks = False
    is_discarding = False
    """Whether the code that runs is only being cleared away."""

    def __init__(self, inbox: str) -> None:
        self.inbox, self.time = inbox, START_S
        self.tasks: list[Task] = []
        self.calls: dict[int, Box] = {}  # by the lowest free number, so that equal states have equal numbers
        self.sent: list[tuple[int, Any]] = []
        self.stalled: set[str] = set()
        self.deliver: Deliver | None = None
        self.running = self.main = ThreadOrTask(self)
        self.is_closed = False

    def run(self) -> None:
        """Run the tasks, the oldest first, until each waits or is stalled."""
        for _ in range(1000):
            if (task := next(filter(self.is_ready, self.tasks), None)) is None:
                return
            self.resume(task)
        raise RuntimeError("a task runs for ever without waiting")

    def is_ready(self, task: Task) -> bool:
        wait = task.wait
        return task.side not in self.stalled and (wait is None or bool(wait.box.items) or wait.until <= self.time)

    def resume(self, task: Task, error: BaseException | None = None) -> None:
        self.running = task.thread_or_task
        try:
            task.wait = task.coroutine.send(None) if error is None else task.coroutine.throw(error)
        except StopIteration:
            self.tasks.remove(task)
        self.running = self.main

    def close(self) -> None:
        """Close the link, as a client does after its session."""
        self.is_closed, self.deliver = True, None
        for box in self.calls.values():
            box.post(OutcomeUnknown("the link was closed"))

    def discard(self) -> None:
        """End all tasks. The garbage collector would warn about those that wait again while they clean up."""
        ChosenRuntime.is_discarding = True
        try:
            while self.tasks:
                with contextlib.suppress(Exception):
                    self.tasks.pop().coroutine.close()
        finally:
            ChosenRuntime.is_discarding = False

    def now(self) -> float:
        return self.time

    def random(self) -> float:
        return 0.25  # a renewal is then due a little before each step of time

    def mutex(self) -> contextlib.nullcontext[None]:
        return contextlib.nullcontext()

    def thread_or_task(self) -> ThreadOrTask:
        return self.running

    def mailbox(self) -> Box:
        return Box()

    async def wait_signal(self, mailbox: Box, deadline: float) -> Any:
        if self.is_discarding:
            raise GeneratorExit
        if not mailbox.items:
            await Wait(mailbox, deadline)
        return mailbox.items.pop(0) if mailbox.items else None

    def wait_throttled(self, mailbox: Box, deadline: float) -> Any:
        return self.wait_signal(mailbox, deadline)

    async def sleep(self, delay_s: float) -> None:
        await self.wait_signal(Box(), self.time + delay_s)

    async def call(self, request: Request[Any], timeout_s: float) -> Any:
        del timeout_s  # it would only keep equal states apart
        (outcome,) = await self.call_many([request], 0.0)
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    async def call_many(self, requests: Sequence[Request[Any]], timeout_s: float) -> list[Any]:
        if self.is_closed:
            return [Unavailable("the link is closed") for _ in requests]
        boxes: dict[int, Box] = {}
        for request in requests:
            number = next(number for number in itertools.count() if number not in self.calls)
            boxes[number] = self.calls[number] = Box()
            self.sent.append((number, (request.op, *request.body)))
        try:
            return [await self.wait_signal(box, NEVER_S) for box in boxes.values()]
        finally:
            for number in boxes:
                del self.calls[number]

    async def listen(self, deliver: Callable[[Signal], None], resync: object, timeout_s: float) -> bool:
        is_new, self.deliver = self.deliver is None, deliver
        return is_new

    async def shield(self, cleanup: Coroutine[Any, Any, None], timeout_s: float) -> None:
        done, until, interrupt = Box(), self.time + timeout_s, None
        self.spawn(_then_post(cleanup, done), "holdfast-cleanup")
        self.resume(self.tasks[-1])
        while True:
            try:
                await self.wait_signal(done, until)
                break
            except Interrupt as error:
                interrupt = error
        if interrupt is not None:
            raise interrupt

    def spawn(self, protocol: Coroutine[Any, Any, None], name: str, context: Context | None = None) -> object:
        self.tasks.append(Task(protocol, RENEWER, self.main))
        return protocol

    def notify(self, callback: Callable[..., Any], *args: Any) -> None:
        callback(*args)


async def _then_post(cleanup: Coroutine[Any, Any, None], done: Box) -> None:
    try:
        await cleanup
    finally:
        done.post(None)
