"""Tells the application when its process gains or loses a partition of a shared workload, by
callbacks or as a stream of events.

A partition goes to its next owner only after the application has finished with it. With callbacks, that is when
``on_revoked`` returns. With a stream, it is when the application asks for the next event.
"""

from __future__ import annotations

import inspect
from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Generic, Literal, NamedTuple, TypeVar

from ... import model
from ...errors import Misuse
from ...messages import get_logger
from ...model import NEVER_S, Signal
from ...runtime import Runtime
from ..claim_state import ClaimState
from ..locks.lease import LeaseBase

log = get_logger("holdfast.partitions")

L = TypeVar("L", bound=LeaseBase)

MAX_RUNNING = 64
"""How many callbacks of one member run at the same time, each in a thread or task of its own."""

SLOW_S = 1.0
"""After this many seconds, a running callback stops counting towards the limit on concurrent callbacks (`MAX_RUNNING`).
Otherwise callbacks that never return would block all others.
"""


class PartitionEvent(NamedTuple, Generic[L]):
    """An event that tells a process to start (ASSIGNED) or stop (REVOKED) working on one
    partition of a shared workload.

    A partition is revoked when it moves to another process, or when its lease is lost.
    """

    kind: Literal["ASSIGNED", "REVOKED"]
    partition: int
    lease: L


@dataclass(slots=True, eq=False)
class HeldPartition(Generic[L]):
    """A partition of shared work that this process owns, with its lease. ``phase`` says whether the process is taking
    it over, working on it, or giving it up.
    """

    partition: int
    claim_state: ClaimState
    lease: L
    # `phase` is "assigning" while the application is being told to start on this partition of the workload.
    # It then becomes "owned", and finally "leaving" when the application is told to stop.
    phase: Literal["assigning", "owned", "leaving"] = "owned"
    # The deadline for giving up this partition of the workload. It then goes to its next owner, even if the
    # application is still working on it.
    release_by: float = NEVER_S


class PartitionCallbacks(Generic[L]):
    """Tells the application when its process gains or loses a partition of a shared workload. The application gets
    either callbacks or a stream of events.
    """

    def __init__(
        self,
        runtime: Runtime,
        name: str,
        on_assigned: Callable[[int, L], Any] | None,
        on_revoked: Callable[[int], Any] | None,
        wake: Callable[[], None],
    ) -> None:
        self._runtime = runtime
        self._name = name
        self._on_assigned = on_assigned
        self._on_revoked = on_revoked
        self._wake = wake
        self._waiting: deque[HeldPartition[L]] = deque()
        # The start time of each running `on_assigned` or `on_revoked` callback. At most `MAX_RUNNING` may run at once,
        # not counting those that have already run for `SLOW_S` seconds.
        self._running: dict[HeldPartition[L], float] = {}
        self._finished: deque[HeldPartition[L]] = deque()
        self._stream: deque[tuple[HeldPartition[L], PartitionEvent[L]]] | None = None
        self._stream_mailbox = runtime.mailbox()
        self._current: HeldPartition[L] | None = None
        self._reader: object = None
        self._reader_left = False
        self._closed = False

    def notify(self, held: HeldPartition[L]) -> None:
        """Tell the application to start or stop working on a partition of the shared workload.

        ``held`` describes the partition, and ``held.phase`` says whether to start or stop. The application gets either
        a callback or an event, depending on how it subscribed.
        """
        if self._stream is not None:
            kind: Literal["ASSIGNED", "REVOKED"] = "REVOKED" if held.phase == "leaving" else "ASSIGNED"
            self._stream.append((held, PartitionEvent(kind, held.partition, held.lease)))
            self._stream_mailbox.post(Signal(model.NUDGE))
        elif (self._on_assigned if held.phase == "assigning" else self._on_revoked) is None:
            self._finished.append(held)
        else:
            self._waiting.append(held)
            self._start_callbacks()

    def take_finished(self) -> list[HeldPartition[L]]:
        """Return the partitions whose gain or loss the application has finished handling. Each gain or
        loss is returned only once.

        The application is told of these changes by callback, or by iterating over `events`. It has finished when the
        callback returns, or when it asks for the next event.
        """
        # The application is shutting down from inside its own `for` loop over `events()`, so it cannot read any more
        # events. Mark them all as handled, or the shutdown would wait for ever.
        if self._reader_left and self._stream is not None:
            while self._stream:
                self._finished.append(self._stream.popleft()[0])
            if self._current is not None:
                self._finished.append(self._current)
                self._current = None
        found: list[HeldPartition[L]] = []
        while self._finished:
            found.append(self._finished.popleft())
        slow_since = self._runtime.now() - SLOW_S
        self._running = {held: at for held, at in self._running.items() if held not in found and at > slow_since}
        self._start_callbacks()
        return found

    @property
    def check_at(self) -> float:
        # Callbacks wait when too many are running. A callback stops counting as running after `SLOW_S`
        # seconds, so check again then.
        return next(iter(self._running.values())) + SLOW_S if self._waiting and self._running else NEVER_S

    def forget(self, held: HeldPartition[L]) -> None:
        self._running.pop(held, None)
        if held in self._waiting:
            self._waiting.remove(held)

    def leave(self) -> None:
        # Shutdown normally waits for the application's loop over `events()` to read the remaining events. If that very
        # loop is calling us, the wait would deadlock. Record whether it is, so that shutdown can skip the wait.
        self._reader_left = self._reader is self._runtime.local_values()

    def close(self) -> None:
        """End the stream of "partition assigned" and "partition revoked" events that the application iterates over.

        Call this once the process has left the group that shares the partitions.
        """
        self._closed = True
        self._stream_mailbox.post(Signal(model.NUDGE))

    def _start_callbacks(self) -> None:
        while self._waiting and len(self._running) < MAX_RUNNING:
            held = self._waiting.popleft()
            self._running[held] = self._runtime.now()
            self._runtime.spawn(self._call(held), "holdfast-partition")

    async def _call(self, held: HeldPartition[L]) -> None:
        try:
            if held.phase == "assigning":
                assert self._on_assigned is not None
                result = self._on_assigned(held.partition, held.lease)
            else:
                assert self._on_revoked is not None
                result = self._on_revoked(held.partition)
            if inspect.isawaitable(result):
                await result
        except Exception:
            callback = "on_assigned" if held.phase == "assigning" else "on_revoked"
            log.exception(
                "the callback %s for the partition set %s raised an error for partition %d",
                callback,
                self._name,
                held.partition,
            )
        finally:
            self._finished.append(held)
            self._wake()

    # The following methods serve users who iterate over `events()` instead of passing callbacks.

    def start_stream(self) -> bool:
        """Start to queue an event whenever this process gains or loses a partition of the shared workload.

        Return True the first time, and False after that. An application must choose between events and callbacks, so
        this raises `Misuse` if it has registered callbacks.
        """
        if self._on_assigned is not None or self._on_revoked is not None:
            raise Misuse("join(on_assigned=…, on_revoked=…) and events() cannot be used together; choose one of them")
        began = self._stream is None
        if began:
            self._stream = deque()
        return began

    async def read(self, until: float) -> PartitionEvent[L] | None:
        """Wait until this process gains or loses a partition of the shared workload, and return that event.

        Return None if the event stream is closed, or if the deadline ``until`` passes. Calling this method marks the
        previous event as handled.
        """
        assert self._stream is not None
        self._reader = self._runtime.local_values()
        if self._current is not None:
            self._finished.append(self._current)
            self._current = None
            self._wake()
        while not self._stream:
            if self._closed or (await self._runtime.wait_signal(self._stream_mailbox, until) is None):
                return None
        self._current, event = self._stream.popleft()
        return event
