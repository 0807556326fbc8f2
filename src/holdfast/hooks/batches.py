"""What hooks learn of ``batched``: one lease for each batch, and the callers that give up."""

import threading
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextvars import Context
from typing import override

from ..model import Claim, Turnstile
from .event import ENDS, BatchEvent, Event, EventKind, Hook, HookReporter, log_failure

type EndTrace = Callable[[BaseException | None], None]
"""Ends the trace of a batch, given the error of its function or of its release."""


class CountsItems(ABC):
    """A hook that is also told how many items wait behind their batch's leader. These report no ``waiting``."""

    @abstractmethod
    def count_items(self, event: Event, change: int) -> None:
        """Add ``change`` to the number for the lock and the engine of ``event``."""


class TracesBatches(ABC):
    """A hook that is also called around each batch, in the context of the batch's function."""

    @abstractmethod
    def trace_batch(self, event: BatchEvent, callers: Sequence[Context]) -> EndTrace:
        """Begin the trace of a batch. ``callers`` has the context of each item's caller."""


class ItemReporter(HookReporter):
    """The reporter of one call of ``batched``.

    It reports nothing until the caller leads or gives up, so an item that another's batch takes has no events. A
    leader's events have its own context up to the admission. From ``held`` on, they have that of the batch's runner.
    """

    __slots__ = ("_caller", "_has_runner", "_is_counted", "_is_inside", "_is_silent", "_mutex", "_size", "_subject")

    def __init__(
        self, hooks: tuple[Hook, ...], engine: str, now: Callable[[], float], turnstile: Turnstile, claim: Claim
    ) -> None:
        super().__init__(hooks, engine, now)
        self._subject = Event("waiting", turnstile, claim, token=0, elapsed_s=0.0, engine=engine)
        self._caller = self._context
        self._is_silent = True
        self._has_runner = False
        self._size = 0
        # A leader's thread may report this item's wait while a runner takes the item, or while its caller gives up.
        self._mutex = threading.RLock()
        self._is_inside = True
        self._is_counted = False

    @override
    def step(
        self, kind: EventKind, turnstile: Turnstile, claim: Claim, token: int, why: str = "", left_s: float = 0.0
    ) -> None:
        if self._is_silent:
            if kind == "waiting":
                self._start_counting()
            return
        if kind == "held":  # `begin_batch` reports it. If the lease ends without a runner, the leader has given up.
            return
        if kind in ENDS and self._has_runner:  # the lease may be lost just before `begin_batch`
            super().step("held", turnstile, claim, token)
        super().step(kind, turnstile, claim, token, why, left_s)

    def start_reporting(self) -> None:
        """Report all events from now on, since the caller leads or gives up. A second call does nothing."""
        self._is_silent = False
        if self.stop_counting():
            super().step("waiting", self._subject.turnstile, self._subject.claim, token=0)

    def _start_counting(self) -> None:
        with self._mutex:
            if self._is_inside and not self._is_counted:
                self._is_counted = True
                self._count(1)

    def stop_counting(self) -> bool:
        """Take the item out of the gauges of waiters for good. Return whether it was in them."""
        with self._mutex:
            self._is_inside = False
            if not self._is_counted:
                return False
            self._is_counted = False
            self._count(-1)
            return True

    def _count(self, change: int) -> None:
        for hook in self._hooks:
            if isinstance(hook, CountsItems):
                try:
                    hook.count_items(self._subject, change)
                except Exception as error:
                    log_failure(error, self._subject)

    def take_over(self) -> None:
        """Give a leader's further events the context of the running thread or task, which is its batch's runner."""
        self._adopt_context()
        self._has_runner = True

    def begin_batch(self, claim: Claim, token: int, items: Sequence[ItemReporter]) -> EndTrace:
        """Report ``held`` and ``batch`` for a leader. The runner has to call the result after the release."""
        turnstile = self._subject.turnstile
        self._size = len(items)
        callers = [item._caller for item in items if item._caller is not None]
        self._caller = None  # the function may keep its lease, and thereby this reporter, for a long time
        event = BatchEvent("batch", turnstile, claim, token, elapsed_s=0.0, engine=self._engine, life=self._id)
        event.size = self._size
        end_trace = self._begin_traces(event, callers)  # first, so that the spans of the lease are part of the trace
        super().step("held", turnstile, claim, token)
        super().step("batch", turnstile, claim, token)
        return end_trace

    def _begin_traces(self, event: BatchEvent, callers: Sequence[Context]) -> EndTrace:
        ends: list[EndTrace] = []
        for hook in self._hooks:
            if isinstance(hook, TracesBatches):
                try:
                    ends.append(hook.trace_batch(event, callers))
                except Exception as error:
                    log_failure(error, event)

        def end_traces(batch_error: BaseException | None) -> None:
            for end in reversed(ends):
                try:
                    end(batch_error)
                except Exception as error:
                    log_failure(error, event)

        return end_traces

    @override
    def _with_details(self, event: Event, left_s: float) -> Event:
        if event.kind != "batch":
            return super()._with_details(event, left_s)
        detailed = BatchEvent(*event)
        detailed.size = self._size
        return detailed
