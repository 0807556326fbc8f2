"""The function of the programs' batches, and the checks of what becomes of each item. They read only the public API."""

import asyncio
import time
from collections.abc import Generator
from contextlib import contextmanager
from typing import Any

import holdfast

from .ledger import Hold, Ledger
from .plan import PATIENT_S, Check, LockUse
from .scheduler import Scheduler

WORK_S = 0.004

NO_VARIABLE = -1


class Items:
    """All items of a run. An item is the number of its step's variable."""

    def __init__(self, scheduler: Scheduler, ledger: Ledger) -> None:
        self._scheduler = scheduler
        self._ledger = ledger
        self._batches: dict[int, Hold] = {}
        self._refused: set[int] = set()

    def run_in_thread(self, lease: Any, items: tuple[int, ...], use: LockUse) -> list[str]:
        with self._running(lease, items, use):
            time.sleep(WORK_S)
        return [*map(_result_of, items)]

    async def run_in_task(self, lease: Any, items: tuple[int, ...], use: LockUse) -> list[str]:
        with self._running(lease, items, use):
            await asyncio.sleep(WORK_S)
        return [*map(_result_of, items)]

    @contextmanager
    def _running(self, lease: Any, items: tuple[int, ...], use: LockUse) -> Generator[None]:
        who = self._scheduler.unique("batch")
        hold = Hold(NO_VARIABLE, who, use, use.client, "batch", lease, self._scheduler.now)
        self._scheduler.note(who, f"runs the items {list(items)}")
        for item in items:
            if item in self._batches:
                self._ledger.fail(Check.ONCE, f"item {item} runs in {who}, and has run in {self._batches[item].who}")
            if item in self._refused:
                self._ledger.fail(Check.REFUSED, f"item {item} runs, although its caller has been refused")
            self._batches[item] = hold
        self._ledger.enter(hold)
        try:
            yield
        finally:
            self._ledger.let_go(hold, who, "returns")

    def check_result(self, item: int, result: object) -> None:
        """Check what the caller of ``item`` has got."""
        if item not in self._batches or result != _result_of(item):
            self._ledger.fail(Check.OWN_RESULT, f"the caller of item {item} gets {result!r}")
        with self._scheduler.quiet():
            if self._batches[item].lease.is_held:
                self._ledger.fail(Check.RELEASED, f"item {item} is answered while its batch holds the lock")

    def check_error(self, item: int, use: LockUse, error: holdfast.HoldfastError) -> None:
        """Check the error that the caller of ``item`` has got. The function never fails, and Redis always answers."""
        if isinstance(error, holdfast.AcquireTimeout):
            self._refused.add(item)
            if item in self._batches:
                self._ledger.fail(Check.REFUSED, f"item {item} has run, but its caller gets {type(error).__name__}")
        is_patient = dict(use.options).get("timeout_s") == PATIENT_S and not use.has("max_waiters")
        if (is_patient or item in self._batches) and use.client not in self._ledger.closed:
            self._ledger.fail(Check.SERVED, f"the caller of item {item} gets {error!r}")


def _result_of(item: int) -> str:
    return f"result {item}"
