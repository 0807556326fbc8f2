"""Finds the moment at which a fault that waits for a step of a protocol strikes.

A step is a kind of request, such as "renew", and one of four moments in its life. A request may consist of rounds,
such as "document write". Each of its messages then belongs to both kinds. What a server sends unasked is a "signal".
"""

from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Any

from .faults import APPLIED, ARRIVES, OF_ROUTES, SENDS, SIGNAL, USES, Fault
from .scheduler import Act, Process, Scheduler, Task, Wake, suspended

type Kinds = tuple[str, ...]
type Strike = Callable[[Fault, int, Task | None], None]
"""Injects a fault for the host with this index, whose task is at the step."""

type Answered = Callable[[int, str, float], None]
"""Learns that the host with this index has the reply to a request of this kind, after so many seconds."""


class Steps:
    """The faults of a run that wait for their steps."""

    def __init__(self, scheduler: Scheduler, hosts: int) -> None:
        self._hosts = hosts  # the operator comes after them, and has no faults
        self.waiting: dict[Fault, int] = {}
        """How many more times each fault lets its step pass."""
        self.strike: Strike = lambda fault, host, task: None
        self.on_request_end: Callable[[int, str, float], None] = lambda host, kind, began: None
        """Learns that a host has stopped waiting for a request, with or without a reply."""
        self._scheduler = scheduler

    def arm(self, fault: Fault) -> None:
        """Let a fault wait for its step, until it has struck or its time is over."""
        self.waiting[fault] = fault.skips
        self._scheduler.at(fault.at + fault.within_s, None, lambda _: self.waiting.pop(fault, None))

    def due(self, host: int, kinds: Kinds, moment: str) -> list[Fault]:
        """Count a step of a host, and return the faults whose turn it is. They wait no longer."""
        due: list[Fault] = []
        for fault, skips in self.waiting.items():
            if fault.moment == moment and fault.step in kinds and fault.on <= host < self._hosts:
                self.waiting[fault] = skips - 1
                if not skips:
                    due.append(fault)
        for fault in due:
            del self.waiting[fault]
        return due


class HostSteps:
    """The steps of one host. Its runtime and its link report the requests, and its routes report the messages."""

    def __init__(self, steps: Steps, scheduler: Scheduler, host: int, answered: Answered) -> None:
        self._answered = answered
        self._steps, self._scheduler, self._host = steps, scheduler, host
        self._under_way: dict[Task, Kinds] = {}
        self._served: dict[int, tuple[Kinds, Task | None]] = {}  # the request that each server has yet to answer

    # -- in the client

    async def take[T](self, kind: str, send: Callable[..., Awaitable[T]], *args: Any) -> T:
        """Return ``await send(*args)``, which is a request or a round of this kind."""
        task, began = self._scheduler.task, self._scheduler.now
        outer = self._under_way.get(task, ())
        self._under_way[task] = (*outer, kind)
        try:
            if self._steps.waiting:
                await self._reach(kind, SENDS)
            reply = await send(*args)
            if self._steps.waiting:
                await self._reach(kind, USES)
            self._answered(self._host, kind, self._scheduler.now - began)
            return reply
        finally:
            if outer:
                self._under_way[task] = outer
            else:
                del self._under_way[task]
                self._steps.on_request_end(self._host, kind, began)

    def of_call[T](self, call: Callable[[Any, float], Awaitable[T]]) -> Callable[[Any, float], Awaitable[T]]:
        """Return a link's ``call`` with steps."""
        return lambda request, timeout_s: self.take(request.op, call, request, timeout_s)

    def of_batch[T](self, call: Callable[[Any, float], Awaitable[T]]) -> Callable[[Sequence[Any], float], Awaitable[T]]:
        """Return a link's ``call_many`` with steps. The requests of a batch are all of one kind."""
        return lambda batch, timeout_s: self.take(batch[0].op if batch else "", call, batch, timeout_s)

    async def _reach(self, kind: str, moment: str) -> None:
        scheduler, task = self._scheduler, self._scheduler.task
        if due := self._steps.due(self._host, (kind,), moment):
            # A task cannot be paused or killed while it runs, so it waits for an instant.
            wake = Wake(task)
            for fault in due:
                self._strike_next(fault, task)
            scheduler.at(scheduler.now, task.process, wake)
            await suspended()

    def _strike_next(self, fault: Fault, task: Task | None) -> None:
        self._scheduler.at(self._scheduler.now, None, lambda _: self._steps.strike(fault, self._host, task))

    # -- on the way

    def request(self, server: int, process: Process, act: Act) -> Act:
        """Return what a server's ``process`` has to do with the request that is sent now, in place of ``act``."""
        if not self._steps.waiting:
            return act
        task = self._scheduler.running
        # An event loop sends outside the task that waits for it, which is then taken to be the last that began.
        sender = task if task is not None else next(reversed(self._under_way), None)
        kinds = self._under_way.get(sender, ()) if sender is not None else ()
        return partial(self._serve, server, (kinds, sender), act)

    def _serve(self, server: int, request: tuple[Kinds, Task | None], act: Act, arg: Any) -> None:
        self._served[server] = request
        act(arg)

    def reply(self, server: int, process: Process, act: Act) -> Act:
        """Return what ``process`` has to do with the message that a server sends now, in place of ``act``."""
        kinds, task = self._served.pop(server, ((SIGNAL,), None))
        if not self._steps.waiting:
            return act
        for fault in self._steps.due(self._host, kinds, APPLIED):
            if fault.kind in OF_ROUTES:  # at once, so that it meets this very message
                self._steps.strike(fault, self._host, task)
            else:  # not in the middle of the server's work
                self._strike_next(fault, task)
        return partial(self._arrive, kinds, task, process, act)

    def _arrive(self, kinds: Kinds, task: Task | None, process: Process, act: Act, arg: Any) -> None:
        for fault in self._steps.due(self._host, kinds, ARRIVES):
            self._steps.strike(fault, self._host, task)
        if process.backlog is not None:
            process.backlog.append((act, arg))
        elif not process.dead:
            act(arg)
