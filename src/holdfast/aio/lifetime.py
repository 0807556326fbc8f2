"""Opens and closes the sessions of an asyncio client, one for each event loop."""

import _thread
import asyncio
import contextlib
import contextvars
import threading
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any, cast, override

from .._clients import last_release
from .._clients.common_client import CommonClient
from .._insides import executor_calls, threads_and_tasks
from .._insides.modules import imported
from .._runtime.asyncio_tasks import AsyncioRuntime, anyio_shield
from .._util import forks
from .._util.clock import monotonic
from .._util.messages import get_logger
from ..core.renewal.log_lines import some_of
from ..core.renewal.renewer import Renewer
from ..core.session import Session
from ..errors import Misuse
from . import ended_loops, stranded
from .tasks import TaskRuntime, runtime_of

log = get_logger("holdfast.process")

BEGIN_S = 1.0
"""How long `aclose` waits for another running loop to react. That loop may be blocked, even by waiting for the call."""

FINISH_S = 5.0
"""How long `aclose` waits for another loop's session to close, or for its leases to be released from outside."""


class AsyncClientBase(CommonClient):
    """The base of the asyncio `Client`."""

    _blocks = False
    _spares_work = False
    """Whether a loop that used the client has closed it. The other loops may then finish, and close it too."""

    @override
    def _forget_sessions(self) -> None:
        self._live: dict[object, Session] = {}
        """The open sessions, by what `_running_loop` returns."""
        self._stranded: weakref.WeakSet[Session] = weakref.WeakSet()
        """The sessions of closed loops. Those that still have leases stay alive."""

    @property
    def session(self) -> Session:
        """The `Session` of this client on the running event loop, opened at the first use.

        Raises `Misuse` after `aclose`.
        """
        forks.check()
        loop = _running_loop()
        return self._live.get(loop) or self._open(loop)

    def _open(self, loop: object) -> Session:
        if self._closed:
            raise Misuse("this client was closed: call connect() to create a new one")
        self._watch_sessions_of_ended_loops()
        ended_loops.close_unused()
        session = self._live[loop] = self._set_up(self._new_session())
        ended_loops.add(session.registry)
        runtime_of(session).on_cancelled = partial(stranded.recover, session.lifecycle)
        return session

    def _watch_sessions_of_ended_loops(self) -> None:
        # Threads with other event loops may add sessions meanwhile, or do the same. Only one of them wins each `pop`.
        for loop, session in list(self._live.items()):
            if runtime_of(session).is_over() and self._live.pop(loop, None) is not None:
                self._stranded.add(session)
                stranded.watch(session)
                if session.renewer.helper_process is not None:
                    session.renewer.helper_process.dismiss()

    def _new_session(self) -> Session:
        if not _is_on_asyncio():
            with forks.importing():
                from .._runtime.trio_tasks import TrioRuntime

            return self._session_on(TrioRuntime(self._engine.blocking_link()))
        runtime = AsyncioRuntime(self._engine.async_link())
        if self.capabilities.scope == "fleet":  # the other links work on any loop
            runtime.new_link = self._engine.async_link
        return self._session_on(runtime)

    def _count_as_user(self) -> None:
        """Note that an ``async with`` block closes the client. Its loop counts as a user, even without a session."""
        self._spares_work = True

    async def _close(self) -> None:
        """End this client's leases and connections on all event loops. Later use of the client raises `Misuse`.

        Threads may share a client, and each close it when its own loop is done. So a call from a loop that has used
        the client lets the other loops finish their work.
        """
        forks.check()
        if _running_loop() in self._live:
            self._spares_work = True
        was_closed = self._closed
        self._closed = True
        try:
            await self._close_here()
        finally:
            with shield():
                for other_loop, session in list(self._live.items()):
                    may_finish = self._spares_work and runtime_of(session).has_work()
                    if not may_finish:
                        await self._close_on(other_loop, session)
                    elif not was_closed:
                        self._close_after_work(session)
                for session in list(self._stranded):
                    await _release_from_outside(session)
                ended_loops.close_unused()

    async def _close_on(self, loop: object, session: Session) -> None:
        """Have another event loop close its session. If it does not, release the leases without it."""
        runtime = runtime_of(session)
        has_begun = threading.Event()
        has_ended = threading.Event()
        is_withdrawn = threading.Event()

        async def close() -> None:
            if is_withdrawn.is_set():  # the loop may be running only to shut down, and would leave this task pending
                return
            has_begun.set()
            try:
                await self._close_here()
            finally:
                has_ended.set()

        if runtime.is_running():
            with contextlib.suppress(RuntimeError):  # `trio.run` has just ended
                _without_context(runtime.notify, close)
        try:
            await _wait_until(lambda: has_begun.is_set() or not runtime.is_running(), BEGIN_S)
            if has_begun.is_set():
                await _wait_until(lambda: has_ended.is_set() or not runtime.is_running(), FINISH_S)
        finally:
            is_withdrawn.set()
            if runtime.is_over():
                self._live.pop(loop, None)
            elif not has_begun.is_set():
                _without_context(runtime.after_work, self._close_here)  # only the loop can close its connections
            await _release_from_outside(session)

    def _close_after_work(self, session: Session) -> None:
        if held := [state.turnstile.address for state in list(session.claim_states.values()) if state.admitted]:
            log.info("a closed client holds %s until another event loop has finished its tasks", some_of(held))
        _without_context(runtime_of(session).after_work, self._close_here)

    async def _close_here(self) -> None:
        """Release the leases of the running event loop, and close its connections."""
        session = self._live.pop(_running_loop(), None)
        if session is None:
            return
        runtime = runtime_of(session)
        closer = runtime.thread_or_task()
        session.lifecycle.closing = True  # a holder that is told to stop must not acquire anew
        closing = last_release.Closing(session, closer, executor_calls.cut_off_from)
        with anyio_shield():
            async with contextlib.AsyncExitStack() as afterwards:
                # These run in reverse order, even if the wait is cancelled.
                afterwards.push_async_callback(_close_link, session, closing)
                afterwards.push_async_callback(session.close, closer)
                afterwards.callback(closing.release_unused)
                closing.tell_holders()
                while closing.should_wait():
                    await runtime.sleep(last_release.POLL_S)

    @staticmethod
    @override
    def _close_dropped(renewer: Renewer) -> None:
        runtime = cast(TaskRuntime, renewer.runtime)

        async def close() -> None:
            await renewer.close()
            await runtime.close()
            ended_loops.discard(renewer.registry)

        if not renewer.lifecycle.closing and not runtime.is_over():
            runtime.notify(close)


async def _close_link(session: Session, closing: last_release.Closing) -> None:
    """Close the connections now, or in the background if that would free a lease that is in use."""
    runtime = runtime_of(session)

    async def close() -> None:
        try:
            await runtime.close()
        finally:
            ended_loops.discard(session.registry)

    async def close_later() -> None:
        while closing.needs_link():
            # `asyncio.run` cancels this task together with the holders, which may then still be cleaning up.
            with contextlib.suppress(asyncio.CancelledError):
                await runtime.sleep(last_release.LINK_POLL_S)
        await close()

    if closing.needs_link():
        runtime.spawn(close_later(), "holdfast-close")
    else:
        await close()


def _without_context(schedule: Callable[[Any], None], close: Callable[[], object]) -> None:
    """Schedule ``close`` on another loop without the caller's context variables, which may tell anyio to use trio."""
    contextvars.Context().run(schedule, close)


async def _release_from_outside(session: Session) -> None:
    """Release what another loop's session still has, in a thread, since the link for that blocks."""
    if not session.claim_states and not session.registry.unreleased:
        return
    closer = threads_and_tasks.running()
    has_ended = threading.Event()

    def release() -> None:
        try:
            stranded.release(session, closer)
        except Exception:
            log.exception("the leases of another event loop could not be released, and will expire")
        finally:
            has_ended.set()

    try:
        # Not an executor, which refuses work in an `atexit` function.
        _thread.start_new_thread(release, ())
    except RuntimeError:  # no thread can be started while the interpreter shuts down
        release()
    await _wait_until(has_ended.is_set, FINISH_S)


async def _wait_until(condition: Callable[[], bool], timeout_s: float) -> None:
    """Wait for something that another thread does. The running loop may have no session, and so no runtime."""
    sleep = asyncio.sleep if _is_on_asyncio() else imported("trio").sleep
    until = monotonic() + timeout_s
    while not condition() and monotonic() < until:
        await sleep(0.001)


def shield() -> contextlib.AbstractContextManager[object]:
    """Return a context manager that keeps cancel scopes from cancelling the running task."""
    return anyio_shield() if _is_on_asyncio() else imported("trio").CancelScope(shield=True)


def _is_on_asyncio() -> bool:
    return isinstance(_running_loop(), asyncio.AbstractEventLoop)


def _running_loop() -> object:
    """Return the running asyncio loop, or under trio the current ``TrioToken``."""
    try:
        return asyncio.get_running_loop()
    except RuntimeError:
        if (trio := imported("trio")) is not None:
            with contextlib.suppress(RuntimeError):
                return trio.lowlevel.current_trio_token()
        raise
