"""Brings a step's disturbance into the call of holdfast that the step makes.

CPython runs a signal handler, or raises another thread's exception, when a function begins, when a call of C code
returns, and during a wait. It never does so between, say, the end of a ``with`` block and the release of its mutex. An
exception there would show faults that no program can have, so only the real places count. They are also
where CPython switches threads, so a stall comes there too, even in the middle of a line.
"""

import asyncio
import signal
import sys
from collections.abc import Callable
from opcode import opmap
from types import FrameType
from typing import Any, NoReturn, cast

from .event_loop import Task
from .plan import STALL_S, Disturbance, Step
from .scheduler import LIBRARY, Scheduler, place_of


class SoftTimeLimit(Exception):
    """What a signal handler raises in the main thread, as Celery and RQ do."""


class TimeLimit(BaseException):
    """What one thread raises in another, as Dramatiq does."""


INTERRUPTIONS = (KeyboardInterrupt, SoftTimeLimit, TimeLimit, asyncio.CancelledError)


def _on_alarm(*_: object) -> NoReturn:
    raise SoftTimeLimit


def install() -> None:
    """Register the handler that raises `SoftTimeLimit`, so that holdfast can tell that exception from an error."""
    signal.signal(signal.SIGUSR1, _on_alarm)


def _is_library(frame: FrameType | None) -> bool:
    return frame is not None and frame.f_code.co_filename.startswith(LIBRARY)


def _can_be_interrupted(frame: FrameType, event: str) -> bool:
    if event == "return":
        # The mutexes and sockets of a run are written in Python, but stand for C code.
        return not _is_library(frame) and _is_library(frame.f_back) and frame.f_code.co_name != "__enter__"
    if event == "call" and _is_library(frame):
        # A generator that is closed, or a coroutine that goes on after an await, does not look for signals.
        code, at = frame.f_code.co_code, frame.f_lasti
        return code[at] == opmap["RESUME"] and code[at + 1] & 3 < 2
    return event == "c_return" and _is_library(frame)


class Interrupter:
    """Disturbs one thread or task, called ``who``. ``handle`` executes the steps of a signal handler."""

    def __init__(self, scheduler: Scheduler, who: str, handle: Callable[[tuple[Step, ...]], object]) -> None:
        self.last: Disturbance | None = None
        """The disturbance that came last."""
        self._scheduler, self._who, self._handle = scheduler, who, handle
        self._armed: Disturbance | None = None
        self._passed = 0
        self._is_handling = False

    def arm(self, step: Step, *, at_exit: bool = False) -> None:
        """Begin to count places, if ``step`` has a disturbance for the call that follows."""
        if step.disturbance is None or step.disturbance.at_exit != at_exit:
            return
        self._armed, self._passed = step.disturbance, 0
        if step.disturbance.kind == "cancel":
            cast(Task, asyncio.current_task()).on_await = self._on_await(cast(Task, asyncio.current_task()))
        else:
            scheduled = self._scheduler.current
            scheduled.on_call, scheduled.on_wait = self._watch, self._on_wait
            self._watch()

    def disarm(self) -> None:
        if self._armed is not None and not self._is_handling:
            scheduled = self._scheduler.current
            self._armed = scheduled.on_call = scheduled.on_wait = None
            sys.setprofile(None)

    def _due(self) -> Disturbance | None:
        if self._armed is None or self._is_handling or self._scheduler.current.is_quiet:
            return None
        if self._scheduler.now < self._armed.from_s:
            return None
        self._passed += 1
        if self._passed - 1 not in self._armed.places:
            return None
        self.last = self._armed
        return self._armed

    def _watch(self) -> None:
        # Python removes a profile function that has raised, and a second exception needs it again.
        if sys.getprofile() is None:
            sys.setprofile(self._on_event)

    def _on_event(self, frame: FrameType, event: str, _: Any) -> None:
        if _can_be_interrupted(frame, event) and (due := self._due()):
            self._disturb(due, frame)

    def _on_wait(self) -> None:
        # Only signals end a wait, and only the main thread gets them.
        if self._scheduler.current.name == "main" and (due := self._due()):
            self._disturb(due, sys._getframe())

    def _on_await(self, task: Task) -> Callable[[], None]:
        def cancel_if_due() -> None:
            if self._due():
                self._scheduler.note(self._who, f"is CANCELLED at {place_of(task.frame())}")
                task.cancel()

        return cancel_if_due

    def _disturb(self, due: Disturbance, frame: FrameType) -> None:
        self._scheduler.note(self._who, f"gets a {due.kind.upper()} at {place_of(frame)}")
        if due.kind == "stall":
            self._scheduler.stall(STALL_S)
            return
        if due.kind == "ctrl-c":
            raise KeyboardInterrupt
        if due.kind == "time-limit":
            raise _on_alarm() if self._scheduler.current.name == "main" else TimeLimit
        self._is_handling = True
        try:
            sys.call_tracing(self._run_handler, (due.handler,))
        finally:
            self._is_handling = False
        self._scheduler.note(self._who, "returns from the handler")

    def _run_handler(self, steps: tuple[Step, ...]) -> None:
        # Tracing is off within a profile function, and other threads must be able to run during the handler.
        self._scheduler.trace()
        self._handle(steps)
