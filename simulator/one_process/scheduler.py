"""Runs real threads one at a time, in virtual time, and switches between them at lines of holdfast."""

import contextlib
import heapq
import importlib.util
import itertools
import math
import os
import sys
import threading
from _thread import allocate_lock
from collections.abc import Callable, Iterator
from random import Random
from types import FrameType
from typing import Any, NoReturn

from .plan import Check, Event, Outcome, Plan, Switch

# `primitives` has to be installed before holdfast is imported, so this only looks where it is.
LIBRARY = os.path.dirname(importlib.util.find_spec("holdfast").origin) + os.sep  # type: ignore[union-attr, type-var, operator]

PAUSES_S = (0.0, 0.0, 0.0, 0.003, 0.003, 0.03)
"""How long a switch may last. A pause lets whole requests of other threads happen between two lines."""

LONGEST_S, MOST_LINES = 1000.0, 1_000_000
"""A run that takes more virtual time, or more lines, hangs."""

_start, _join = threading.Thread.start, threading.Thread.join


def place_of(frame: FrameType | None, *, callers: int = 0) -> str:
    """Return the innermost line of holdfast that ``frame`` runs in, and that many of the lines that called it."""
    while frame is not None and not frame.f_code.co_filename.startswith(LIBRARY):
        frame = frame.f_back
    if frame is None:
        return "the program"
    place = f"{frame.f_code.co_filename.removeprefix(LIBRARY)}:{frame.f_lineno} in {frame.f_code.co_name}"
    return f"{place}, from {place_of(frame.f_back, callers=callers - 1)}" if callers else place


class ScheduledThread:
    """A thread as the scheduler sees it."""

    def __init__(self, name: str, thread: threading.Thread) -> None:
        self.name, self.thread = name, thread
        self.baton = allocate_lock()
        self.baton.acquire()
        self.is_ready: Callable[[], object] = bool
        self.wake_at = 0.0
        self.is_quiet = False
        self.local_values: dict[object, dict[str, Any]] = {}
        self.on_call: Callable[[], object] | None = None
        self.on_wait: Callable[[], object] | None = None


class Scheduler:
    """The threads, the time and the record of one run. ``finish`` ends the process with the outcome."""

    def __init__(self, plan: Plan, finish: Callable[[Outcome], NoReturn]) -> None:
        self.now = 0.0
        self.current = ScheduledThread("main", threading.current_thread())
        self.may_switch = False
        self._finish = finish
        self._waiting: list[ScheduledThread] = []
        self._ended: list[threading.Thread] = []
        self._timers: list[tuple[float, int, Callable[[], object]]] = []
        self._order = itertools.count()
        self._names: dict[str, int] = {}
        self._random, self._chance = Random(plan.seed), plan.switch_chance
        self._planned = None if plan.switches is None else {one[:4]: one.pause_s for one in plan.switches}
        self._visits: dict[tuple[str, str, int], int] = {}
        self._switches: list[Switch] = []
        self._events: list[Event] = []
        self._lines = 0

    def note(self, who: str, what: str) -> None:
        self._events.append(Event(round(self.now, 6), who, what))

    def end(self, broken: Check | None = None, why: str = "") -> NoReturn:
        self.current.is_quiet = True
        self._finish(Outcome(broken, why, tuple(self._events), tuple(self._switches), self._lines))

    def unique(self, name: str) -> str:
        """Return ``name``, with a number from its second use on."""
        count = self._names[name] = self._names.get(name, 0) + 1
        return name if count == 1 else f"{name}#{count}"

    @contextlib.contextmanager
    def quiet(self) -> Iterator[None]:
        """Let the finder itself call holdfast, without switches and interruptions."""
        scheduled = self.current
        before, scheduled.is_quiet = scheduled.is_quiet, True
        try:
            yield
        finally:
            scheduled.is_quiet = before

    def later(self, delay_s: float, action: Callable[[], object]) -> None:
        heapq.heappush(self._timers, (self.now + delay_s, next(self._order), action))

    def wait(self, is_ready: Callable[[], object], timeout_s: float | None = None) -> bool:
        """Block as a system call does, until ``is_ready()``. Return False if the time is over first."""
        until = math.inf if timeout_s is None else self.now + timeout_s
        if not is_ready() and timeout_s != 0:
            if self.current.on_wait is not None:
                self.current.on_wait()
            # A timeout too small to change a float would let a loop that waits for a deadline spin.
            self._block(is_ready, max(until, self.now + 1e-6))
        return bool(is_ready())

    def stall(self, delay_s: float) -> None:
        """Let the others run for ``delay_s``, as when the system takes the processor from the calling thread."""
        self._block(bool, self.now + delay_s)

    def _block(self, is_ready: Callable[[], object], until: float) -> None:
        scheduled = self.current
        scheduled.is_ready, scheduled.wake_at = is_ready, until
        self._waiting.append(scheduled)
        self._hand_over()
        self._take_over(scheduled)

    def _take_over(self, scheduled: ScheduledThread) -> None:
        scheduled.baton.acquire()
        # Otherwise `threading.enumerate` would depend on how quickly a thread dies. So would the end of the real
        # thread-local values, by which holdfast tells that a thread has ended.
        while self._ended:
            _join(self._ended.pop())

    def _hand_over(self) -> None:
        with self.quiet():
            following = self._next()
        self._waiting.remove(following)
        self.current = following
        following.baton.release()

    def _next(self) -> ScheduledThread:
        """Return the thread that has waited longest among those that can run. Let time pass until there is one."""
        while True:
            while self._timers and self._timers[0][0] <= self.now:
                heapq.heappop(self._timers)[2]()
            for scheduled in self._waiting:
                if scheduled.wake_at <= self.now or scheduled.is_ready():
                    return scheduled
            then = min([one.wake_at for one in self._waiting] + [one[0] for one in self._timers[:1]])
            if then > LONGEST_S:
                self._hang("the program does not end")
            self.now = then

    def _hang(self, why: str) -> NoReturn:
        frames = sys._current_frames()
        threads = dict.fromkeys([*self._waiting, self.current])
        places = [f"{one.name} is at {place_of(frames.get(one.thread.ident or 0), callers=1)}" for one in threads]
        self.end(Check.NO_HANG, f"{why}: {'; '.join(places)}")

    def start(self, thread: threading.Thread) -> None:
        """Start a thread, which runs when it gets its turn."""
        scheduled, run = ScheduledThread(self.unique(thread.name.partition(" ")[0]), thread), thread.run

        def in_turn() -> None:
            self._take_over(scheduled)
            self.trace()
            try:
                run()
            except BaseException:
                threading.excepthook(threading.ExceptHookArgs((*sys.exc_info(), thread)))
            scheduled.local_values.clear()  # their finalizers are holdfast's code, and must run in this thread's turn
            sys.settrace(None)
            del thread.run
            self._ended.append(thread)
            self._hand_over()

        thread.run = in_turn  # type: ignore[method-assign]
        self._waiting.append(scheduled)
        _start(thread)

    def is_alive(self, thread: threading.Thread) -> bool:
        return any(one.thread is thread for one in self._waiting) or (
            thread is self.current.thread and thread not in self._ended
        )

    def trace(self) -> None:
        """Let the calling thread switch at lines of holdfast."""
        sys.settrace(self._on_call)

    def _on_call(self, frame: FrameType, event: str, _: object) -> Any:
        scheduled = self.current
        if scheduled.is_quiet or not frame.f_code.co_filename.startswith(LIBRARY):
            return None
        if scheduled.on_call is not None:
            scheduled.on_call()
        return self._on_line

    def _on_line(self, frame: FrameType, event: str, _: object) -> Any:
        if event == "line":
            self._lines += 1
            if self._lines > MOST_LINES:
                self._hang("a loop does not end")
            if self.may_switch and self._waiting:
                pause_s = self.pause_at(self.current.name, frame, self._chance)
                if pause_s is not None:
                    self.stall(pause_s)
        return self._on_line

    def pause_at(self, who: str, frame: FrameType, chance: float) -> float | None:
        """Return for how long ``who`` lets the others run at the line of ``frame``, or None if it goes on."""
        key = who, frame.f_code.co_filename, frame.f_lineno
        nth = self._visits[key] = self._visits.get(key, 0) + 1
        if self._planned is not None:
            pause_s = self._planned.get((*key, nth))
        else:
            pause_s = self._random.choice(PAUSES_S) if self._random.random() < chance else None
        if pause_s is not None:
            self._switches.append(Switch(*key, nth, pause_s))
            self.note(who, f"lets the others run{f' for {pause_s} s' if pause_s else ''} at {place_of(frame)}")
        return pause_s
