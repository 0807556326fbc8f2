"""Releases leases without their session's connections, when the process ends or their event loop has ended.

This may run in a signal handler. The interrupted code may hold a mutex, such as that of a connection or a logger, and
waiting for it would deadlock. So the work is done in new threads, over new connections, and every wait is bounded.
"""

from __future__ import annotations

import _thread
import contextlib
import sys
import threading
from collections.abc import Callable, Iterator, Sequence
from inspect import getattr_static
from typing import Any

from .._runtime.threads import ThreadRuntime
from .._util.clock import monotonic
from .._util.exits import ThreadCallback
from .._util.thread_queue import is_background
from ..contract import Engine, Request
from ..core.claim_state import ClaimState
from ..core.locks.lease import LeaseBase
from ..core.renewal.releases import AT_ONCE
from ..core.session import Session
from ..errors import Misuse
from . import open_sessions

PATIENCE_S = 2.0
"""How long an ending process waits for the engine to confirm its releases. After that, the leases expire."""

TELL_S = 1.0
"""How long to wait for `on_lost` callbacks. If they take longer, an ending process does not release the leases."""

WHY = "this process is ending"


def tell_holders() -> None:
    """Call the `on_lost` callbacks of the threads that are still running, before their leases are released.

    A session whose callbacks do not return in time is closed without releasing anything.
    """
    for session in tell(open_sessions.current(), WHY, spared=threading.main_thread()):
        session.renewer.closing = True


def tell(sessions: list[Session], why: str, spared: threading.Thread | None = None) -> list[Session]:
    """End the leases that other running threads hold, and call their `on_lost` callbacks.

    Return the sessions whose callbacks have not returned in time.
    """
    watched = [(session, one) for session in sessions for one in list(session.claim_states.values()) if one.on_lost]
    if not watched:
        return []
    others = {one for one in threading.enumerate() if one not in (threading.current_thread(), spared)}
    passed_on = {id(lease._claim_state.on_lost) for lease in _leases_of(others)}  # pyright: ignore[reportPrivateUsage]
    waits: list[tuple[Session, _thread.LockType]] = []
    for session, claim_state in watched:
        callbacks = [
            one
            for one in claim_state.on_lost
            if isinstance(one, ThreadCallback) and (one.thread in others or id(claim_state.on_lost) in passed_on)
        ]
        if callbacks and not claim_state.ended:
            claim_state.ended, claim_state.why, claim_state.on_lost = "lost", why, []
            waits += [(session, _tell(session, callback)) for callback in callbacks]
    until = monotonic() + TELL_S
    return [session for session, told in waits if not told.acquire(timeout=max(0.0, until - monotonic()))]


def _leases_of(threads: set[threading.Thread]) -> Iterator[LeaseBase]:
    """Yield the leases that the running functions of ``threads`` name: as variables, or as attributes of ``self``."""
    frames = sys._current_frames()  # pyright: ignore[reportPrivateUsage]
    for thread in threads:
        frame = None if is_background(thread) else frames.get(thread.ident or 0)
        while frame is not None:
            values: list[Any] = []
            with contextlib.suppress(Exception):  # the thread goes on running, and its objects may be of any kind
                variables = dict(frame.f_locals)
                values += variables.values()
                values += map(frame.f_globals.get, frame.f_code.co_names)
                values += [getattr_static(variables["self"], name, None) for name in frame.f_code.co_names]
            yield from (one for one in values if issubclass(type(one), LeaseBase))
            frame = frame.f_back


def _tell(session: Session, callback: Callable[[], object]) -> _thread.LockType:
    """Start ``callback``, and return a lock that is released when it has returned."""
    told = _held_lock()

    def call() -> object:
        try:
            return callback()
        finally:
            told.release()

    with contextlib.suppress(RuntimeError):  # no thread can be started any more
        if isinstance(session.runtime, ThreadRuntime):
            _thread.start_new_thread(call, ())
        else:
            session.runtime.notify(call)
    return told


def release_all() -> None:
    """Release the leases of all open sessions. Later use of their clients raises `Misuse`.

    Engines that notice the end of a process by themselves are left to do so.
    """
    waits: list[_thread.LockType] = []
    for session in open_sessions.current():
        if session.engine.capabilities.scope != "fleet" or not _in_queues(session):
            continue
        waits.append(ended := _held_lock())
        try:
            # Starting a `threading.Thread` takes a lock that the interrupted code may hold.
            _thread.start_new_thread(_release, (session, ended))
        except RuntimeError:  # no thread can be started while the interpreter shuts down
            _release(session, ended)
    until = monotonic() + PATIENCE_S
    for ended in waits:
        ended.acquire(timeout=max(0.0, until - monotonic()))


def _in_queues(session: Session) -> list[ClaimState]:
    """Return the claims that the engine may still have."""
    leaving = [one for one in list(session.leaving) if one.ended != "detached"]
    return [*leaving, *session.renewer.unreleased.values(), *session.claim_states.values()]


def _held_lock() -> _thread.LockType:
    lock = _thread.allocate_lock()
    lock.acquire()
    return lock


def _release(session: Session, ended: _thread.LockType) -> None:
    with contextlib.suppress(Exception):
        session.renewer.closing = True  # no more renewals, and no new claims
        # The newest claims leave first, so that a release does not admit another claim of this process.
        claim_states = _in_queues(session)[::-1]
        for claim_state in claim_states:
            if not claim_state.ended:
                claim_state.ended, claim_state.why = "released", WHY
        leave(session.engine, claim_states)
    ended.release()


def leave(engine: Engine, claim_states: Sequence[ClaimState]) -> None:
    """Try once to take claims out of their queues, over a new link. No event loop may be running in this thread."""
    requests = [
        engine.leave(one.turnstile, one.claim.id, one.needs_tombstone or not one.admitted) for one in claim_states
    ]
    batches = [requests[start : start + AT_ONCE] for start in range(0, len(requests), AT_ONCE)]
    try:
        link = engine.blocking_link()
    except Misuse:  # the engine was made from a client for asyncio
        import asyncio

        asyncio.run(_leave_on_loop(engine, batches))
        return
    with contextlib.closing(link):
        for batch in batches:
            link.call_many(batch, PATIENCE_S)


async def _leave_on_loop(engine: Engine, batches: list[list[Request[Any]]]) -> None:
    link = engine.async_link()
    try:
        for batch in batches:
            await link.call_many(batch, PATIENCE_S)
    finally:
        await link.close()
