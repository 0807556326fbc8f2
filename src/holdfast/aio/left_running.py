"""Keeps a lease for the threads that a cancellation has left running under it.

A cancellation ends a task's wait for a thread, but not the thread. So when such a task lets go of its lease, the claim
passes to an *heir*: a copy of the lease object that is released in the background once the threads have ended. The task
goes on at once, and its own lease object reads as released, as that of a reentrant lock's inner block does. So a thread
that loops while ``lease.is_held`` stops, and the task waits like any other caller if it asks for the lock again.
"""

import asyncio
import contextlib
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any, cast, override

from .._insides import executor_calls
from .._insides.threads_and_tasks import ThreadOrTask
from ..core.listeners import LeftRunning
from ..core.locks.lease import LeaseBase
from ..errors import HoldfastError

WARN_AFTER_S = 10.0
"""A lease that is kept for longer than this is logged, since its thread may hang."""


class OutlastsThreads(LeaseBase):
    """An asynchronous lease, whose claim lasts until the threads have ended that were awaited under it."""

    __slots__ = ("_threads", "_watch")

    # Both slots are unset at first, which saves each acquisition two assignments.
    _watch: executor_calls.CallWatch | None
    _threads: list[Future[Any]]
    """The calls in an executor that the claim is kept for."""

    _outlasts_own_timeouts = True
    """Whether a block also keeps its lease for a call that a timeout inside the block has abandoned.

    That call may hang, so a lease is not kept for it if other processes wait to take over the holder's whole job.
    """

    async def release(self) -> None:
        raise NotImplementedError

    @override
    def _watch_threads(self, thread_or_task: ThreadOrTask | None = None) -> None:
        self._watch = executor_calls.watch(thread_or_task)

    def _ignore_threads(self) -> None:
        self._watch = None

    def _end_block(self) -> None:
        """Keep the claim for the threads of a block that is ending. Call this before `_stop_cancelling`."""
        watch: executor_calls.CallWatch | None = getattr(self, "_watch", None)
        if watch is not None and watch.thread_or_task.executor_calls:
            self._keep_for(watch.abandoned() if self._outlasts_own_timeouts else watch.cut_off())

    @override
    def _let_go(self) -> bool:
        # An explicit release keeps the claim only in a cancelled task. Anywhere else, the program has decided.
        watch: executor_calls.CallWatch | None = getattr(self, "_watch", None)
        if watch is not None and (watch.thread_or_task.executor_calls or watch.ancestors):
            calls = watch.cut_off()
            # A task that has only acquired the lease, as under `gather` or `shield`, has left it to its parent.
            if watch.ancestors and watch.thread_or_task.has_ended():
                calls += watch.ancestors[0].cut_off()
            self._keep_for(calls)
        return super()._let_go()

    def _keep_for(self, calls: list[Future[Any]]) -> None:
        """Give an heir a share of the claim until ``calls`` have ended. This lease still has to let go of its own."""
        if not calls or id(self) not in self._shares or self._session.abandoned:
            return
        self._watch = None
        self._threads = calls
        self._claim_state.users.update(map(LeftRunning, calls))  # so a client that closes does not free the lease
        heir = self._twin()
        for name, value in cast("tuple[object, dict[str, object]]", self.__getstate__())[1].items():
            setattr(heir, name, value)  # the slots of each kind of lease
        # The heir goes first, since a reentrant lock is shared only with the last of the list: see `_join`.
        self._shares.insert(0, id(heir))
        heir._release_after_threads()

    def _release_after_threads(self) -> None:
        session = self._session
        warning: asyncio.TimerHandle | None = None
        # This is a timer, which a loop that ends drops silently. A waiting task would be reported as destroyed.
        with contextlib.suppress(RuntimeError):  # the garbage collector may end a block outside any loop
            warning = asyncio.get_running_loop().call_later(WARN_AFTER_S, self._warn)

        async def release() -> None:
            if warning is not None:
                warning.cancel()
            if session.renewer.is_cancelled:  # the event loop may end before a request is answered
                self._give_up()
                return
            with contextlib.suppress(HoldfastError):  # a loss has been logged, and no caller is left to be told
                await self.release()

        self._after_threads(release)

    @override
    def _after_threads(self, callback: Callable[[], object]) -> bool:
        calls: list[Future[Any]] = getattr(self, "_threads", [])
        runtime = self._session.runtime
        waiting = [callback]

        def note_end(_: object) -> None:
            if all(call.done() for call in calls):
                with contextlib.suppress(IndexError):  # of two threads that end at the same time, one wins the `pop`
                    runtime.notify(waiting.pop())

        for call in calls:
            call.add_done_callback(note_end)
        return bool(calls)

    def _warn(self) -> None:
        claim_state = self._claim_state
        if not claim_state.ended:
            message = "%s is still held for a thread that a cancellation left running %s s ago; check whether it hangs"
            address = claim_state.turnstile.address
            self._session.registry.warn(message, address, f"{WARN_AFTER_S:g}", claim_state.context)
