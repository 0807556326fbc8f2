"""Replaces the clocks, mutexes, threads and chance of the standard library by those of the scheduler.

The replacements sit below holdfast, so they need none of its inner names.
"""

import _thread
import os
import random
import sys
import threading
import time
from collections.abc import Callable
from typing import Any

from .scheduler import LIBRARY, Scheduler

EPOCH_S = 1_800_000_000.0
"""The wall clock at the start of a run."""

_UPTIME_S = 1000.0

_scheduler: Any = None
"""The scheduler of this process's run. Until there is one, the standard library works as usual."""


class Lock:
    def __init__(self) -> None:
        self._count = 0

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if self._count and not _scheduler.wait(self._is_free, (None if timeout < 0 else timeout) if blocking else 0):
            return False
        self._count = 1
        return True

    def _is_free(self) -> bool:
        return not self._count

    def release(self) -> None:
        if not self._count:
            raise RuntimeError("release unlocked lock")
        self._count -= 1

    def locked(self) -> bool:
        return bool(self._count)

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()


class RLock(Lock):
    _owner = 0

    def acquire(self, blocking: bool = True, timeout: float = -1) -> bool:
        if self._is_owned():
            self._count += 1
        elif super().acquire(blocking, timeout):
            self._owner = threading.get_ident()
        return self._is_owned()

    def release(self) -> None:
        if not self._is_owned():
            raise RuntimeError("cannot release un-acquired lock")
        self._count -= 1

    def _is_owned(self) -> bool:
        return bool(self._count) and self._owner == threading.get_ident()


class Condition:
    def __init__(self, lock: Lock | None = None) -> None:
        self._lock = lock or RLock()
        self._waiters: list[object] = []
        self.acquire, self.release = self._lock.acquire, self._lock.release

    def __enter__(self) -> bool:
        return self.acquire()

    def __exit__(self, *_: object) -> None:
        self.release()

    def wait(self, timeout: float | None = None) -> bool:
        self._waiters.append(waiter := object())
        count, self._lock._count = self._lock._count, 0
        try:
            return bool(_scheduler.wait(lambda: waiter not in self._waiters, timeout))
        finally:
            self._waiters = [one for one in self._waiters if one is not waiter]
            with _scheduler.quiet():
                self.acquire()
            self._lock._count = count

    def wait_for(self, predicate: Callable[[], Any], timeout: float | None = None) -> Any:
        until = None if timeout is None else _scheduler.now + timeout
        while not (result := predicate()) and (until is None or _scheduler.now < until):
            self.wait(None if until is None else until - _scheduler.now)
        return result

    def notify(self, n: int = 1) -> None:
        del self._waiters[:n]

    def notify_all(self) -> None:
        self._waiters.clear()


class Local:
    """A `threading.local` whose values end in their thread's last turn. The real ones end some time after it."""

    def __getattribute__(self, name: str) -> Any:
        values = _scheduler.current.local_values.setdefault(self, {})
        if name == "__dict__":
            return values
        return values[name] if name in values else object.__getattribute__(self, name)

    def __setattr__(self, name: str, value: object) -> None:
        self.__dict__[name] = value


def _replace(owner: Any, name: str, virtual: Callable[..., Any], *, at_import: bool = False) -> None:
    real = getattr(owner, name)

    def either(*args: Any, **options: Any) -> Any:
        if _scheduler is not None:
            return virtual(*args, **options)
        # A thread must not be switched away from while it holds a real mutex, such as a global one of holdfast.
        caller = sys._getframe(1).f_code
        is_global = at_import and caller.co_name == "<module>" and caller.co_filename.startswith(LIBRARY)
        return (virtual if is_global else real)(*args, **options)

    setattr(owner, name, either)


def _clock(which: int = time.CLOCK_MONOTONIC) -> float:
    return float(_scheduler.now + (EPOCH_S if which == time.CLOCK_REALTIME else _UPTIME_S))


def install() -> None:
    """Replace what holdfast may bind while it is imported. Nothing changes until `activate` is called."""
    assert "holdfast" not in sys.modules, "holdfast has bound the real clocks already"
    for name in ("monotonic", "perf_counter", "clock_gettime"):
        _replace(time, name, _clock)
    _replace(time, "time", lambda: _clock(time.CLOCK_REALTIME))
    _replace(time, "sleep", lambda delay_s: _scheduler.wait(bool, delay_s or 1e-6))
    _replace(threading, "Lock", Lock, at_import=True)
    _replace(threading, "RLock", RLock, at_import=True)


def fix_order_of_sets() -> None:
    """Give holdfast's objects one hash. By default it is their address, and so a set of them has no stable order."""
    for name, module in list(sys.modules.items()):
        for kind in vars(module).values() if name.partition(".")[0] == "holdfast" else ():
            if isinstance(kind, type) and kind.__module__ == name and kind.__hash__ is object.__hash__:
                kind.__hash__ = int  # type: ignore[assignment, method-assign]
    threading.Thread.__hash__ = int  # type: ignore[assignment, method-assign]


def activate(scheduler: Scheduler, seed: int) -> None:
    """Hand this process over to ``scheduler``, for good."""
    global _scheduler  # noqa: PLW0603
    _scheduler = scheduler
    real_init, real_condition = threading.Thread.__init__, threading.Condition

    def init(thread: threading.Thread, *args: Any, **options: Any) -> None:
        # The event by which a thread reports its start is set before that thread's first turn, so it must be real.
        global _scheduler
        _scheduler, threading.Condition = None, real_condition  # type: ignore[misc]
        try:
            real_init(thread, *args, **options)
        finally:
            _scheduler, threading.Condition = scheduler, Condition  # type: ignore[misc, assignment]

    def start_bare(function: Callable[..., object], args: tuple[Any, ...]) -> None:
        threading.Thread(target=function, args=args, name="bare-thread", daemon=True).start()

    chance = random.Random(seed)
    for owner, name, virtual in (
        (threading.Thread, "__init__", init),
        (threading.Thread, "start", lambda thread: scheduler.start(thread)),  # noqa: PLW0108
        (threading.Thread, "is_alive", lambda thread: scheduler.is_alive(thread)),  # noqa: PLW0108
        (threading.Thread, "join", lambda thread, timeout=None: scheduler.wait(lambda: not thread.is_alive(), timeout)),
        (threading, "Condition", Condition),
        (threading, "local", Local),
        (_thread, "allocate_lock", Lock),
        (_thread, "start_new_thread", start_bare),
        (os, "urandom", chance.randbytes),
        (random, "_urandom", chance.randbytes),
    ):
        setattr(owner, name, virtual)
