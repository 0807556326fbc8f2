"""The code that worker processes run in a fault-injection test of another library's lock.

They record when they acquire and lose the lock, as far as that library tells them.
"""

import contextlib
import itertools
from typing import Any, override

from ..storm.member import StormMember
from ..storm.workloads import Workload
from ..storm.workloads.base import WAIT_S
from ..storm.workloads.counter import BARE, LOCK
from ..storm.workloads.register import RegisterFile
from ..storm.workloads.twice import WORK_S
from . import RIVALS, AdapterOptions, RivalLock

KEY = f"lock:{LOCK}"


class RivalMember(StormMember):
    """One worker process in a fault-injection test of another library's lock. This object holds the state that
    the process's threads share.
    """

    @override
    def connect(self) -> None:
        """Do nothing. Each thread opens its own connection when it first needs one."""

    @override
    def disconnect(self) -> None:
        """Do nothing. This worker process has no shared connection to close, because each of
        its threads closes its own.
        """


class RivalCounter(Workload):
    """A test workload in which processes increment a shared counter while they hold a lock of a third-party library."""

    name = "counter"
    title = "increment a shared counter while holding another library's lock"
    checkers = ("admission", "progress")
    turnstiles = (KEY,)
    bare = (BARE,)

    member: RivalMember

    def __init__(self, member: RivalMember) -> None:
        self.member = member
        self.file = RegisterFile(member.folder, LOCK)
        self.lock: RivalLock | None = None
        self._numbers = itertools.count(1)

    @override
    def turn(self) -> None:
        id = self._new_id()
        self.member.write("ask", key=KEY, id=id)
        try:
            lock = self._connected()
            taken = lock.acquire(WAIT_S)
        except Exception as trouble:  # the error type depends on which lock library is being tested
            self._gave_up(id, trouble)
            return
        if not taken:
            self.member.write("gave_up", key=KEY, id=id, why="timeout")
            return
        self.member.write("own", key=KEY, id=id)
        self._count()
        # The test of holdfast's own lock makes one more write at this point. Pause instead, so that both libraries hold
        # their locks about equally long.
        self.member.pause(WORK_S)
        told_at = lock.lost_at()
        self.member.write("lost", at=told_at, key=KEY, id=id, why="released" if told_at is None else "told")
        try:
            told = not lock.release()
        except Exception as trouble:
            self.member.write("note", text=f"release: {type(trouble).__name__}: {trouble}")
            self._reconnect()
        else:
            self.member.write("left", key=KEY, id=id, told=told)
            if told:
                self._reconnect()

    def _count(self) -> None:
        """Increment the test's shared counter file by a non-atomic read, pause and write, and record the
        operation in the test's history.
        """
        id = self._new_id()
        self.member.write("call", op="incr", key=BARE, id=id)
        value = (self.file.read() or 0) + 1
        self.member.pause(WORK_S)
        self.file.write(value)
        self.member.write("done", id=id, value=value)

    def _connected(self) -> RivalLock:
        """Return the adapter for the third-party lock under test, creating and connecting it on first use."""
        if self.lock is None:
            options: dict[str, Any] = self.member.options
            made = RIVALS[options["rival"]].make
            self.lock = made(AdapterOptions(options["url"], options["ttl_s"], self.member.who))
        return self.lock

    def _gave_up(self, id: str, trouble: Exception) -> None:
        self.member.write("gave_up", key=KEY, id=id, why=f"{type(trouble).__name__}: {trouble}"[:200])
        self._reconnect()
        self.member.pause(0.2)

    def _reconnect(self) -> None:
        """Close and discard the lock object, ignoring errors. The next attempt to acquire the lock creates a new
        one, with a new connection.
        """
        lock, self.lock = self.lock, None
        if lock is not None:
            with contextlib.suppress(Exception):
                lock.close()

    def _new_id(self) -> str:
        return f"{self.member.who}.{next(self._numbers)}"

    @override
    def end(self) -> None:
        self._reconnect()
