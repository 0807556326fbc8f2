"""A SIGTERM handler that releases this process's leases before the process dies.

The handler is needed because Python runs no `atexit` functions on SIGTERM. After releasing the leases, it lets the
signal kill the process as usual.

If the program has its own SIGTERM handler, holdfast leaves that in place. Holdfast's handler is also invisible to
other code: `signal.getsignal` reports it as `signal.SIG_DFL`. So code that installs or restores a handler later
behaves as it would without holdfast.
"""

from __future__ import annotations

import _thread
import contextlib
import os
import signal
import weakref
from importlib import import_module
from pathlib import Path
from typing import Any

from .. import forks
from ..clock import monotonic
from ..contract import Capabilities
from ..core.renewal.releases import AT_ONCE
from ..core.session import Session

PATIENCE_S = 2.0
"""The timeout in seconds for releasing this process's locks on SIGTERM. If the lock server does not answer in time, the
process exits anyway, and the locks expire by themselves.
"""

_sessions: weakref.WeakSet[Session] = weakref.WeakSet()

_signal: Any = import_module("_signal")


class ReleasingDefault(int):
    """A SIGTERM handler that releases all leases, and then lets the signal terminate the process.

    To other code it looks like the default handler: it compares equal to `signal.SIG_DFL`, and `signal.getsignal` and
    `signal.signal` report it as `signal.SIG_DFL`.
    """

    __slots__ = ()

    def __call__(self, signum: int, frame: object) -> None:
        signal.signal(signum, signal.SIG_DFL)  # a second SIGTERM ends the process at once
        try:
            release_all()
        finally:
            signal.raise_signal(signum)

    def __del__(self) -> None:
        # This object is holdfast's SIGTERM handler, so Python frees it when the application installs a handler of its
        # own. Watch that new handler, and reinstall holdfast's once it is removed.
        _follow(_signal.getsignal(signal.SIGTERM))


def watch(engine: Capabilities, session: Session | None = None) -> None:
    """Release the locks of ``session`` when this process gets SIGTERM. Do nothing if the lock engine
    detects dead processes by itself.

    Only the main thread can install the signal handler. To install it early, before another thread opens the session,
    call this function without ``session``.
    """
    forks.check()
    if engine.scope != "fleet":
        return
    if session is not None:
        _sessions.add(session)
    _install()


def _install(_: object = None) -> None:
    """Install a SIGTERM handler that releases this process's locks before it exits.

    If the program has its own handler, leave it in place and keep a weak reference to it. When that handler is removed
    and freed, `weakref` calls this function again, passing the unused argument.
    """
    if signal.getsignal(signal.SIGTERM) is not signal.SIG_DFL:
        _follow(_signal.getsignal(signal.SIGTERM))
    # Process 1, such as a container's main process, needs no handler, because SIGTERM does not terminate it by default.
    elif os.getpid() != 1 and not _is_handled_in_c(signal.SIGTERM):
        # Only the main thread may install a signal handler. Other threads get a ValueError, and go on without one.
        with contextlib.suppress(ValueError):
            _signal.signal(signal.SIGTERM, ReleasingDefault(signal.SIG_DFL))


_followed: weakref.ref[Any] | None = None
"""The program's own handler for SIGTERM."""


def _follow(handler: Any) -> None:
    """Watch the application's own SIGTERM ``handler`` through a weak reference. Once it is removed, install holdfast's
    handler, which releases this process's locks.

    For example, uvicorn removes its handler at shutdown, and then sends itself SIGTERM. Without holdfast's handler, the
    process would die holding its locks.
    """
    global _followed  # noqa: PLW0603
    if callable(handler) and not isinstance(handler, ReleasingDefault):
        # Python does not announce that a signal handler was removed. But a removed handler is usually
        # garbage-collected, and a weak reference can detect that.
        with contextlib.suppress(TypeError):  # some built-in callables do not support weak references
            _followed = weakref.ref(handler, _install)


def _is_handled_in_c(signum: int) -> bool:
    """Return whether C code has installed a handler for ``signum`` that Python's `signal` module does not know about.

    Examples are `faulthandler.register` and servers that embed Python. This can be detected only on Linux;
    elsewhere the result is False.
    """
    try:
        status = Path("/proc/self/status").read_text("utf-8", "replace")
    except OSError:
        return False
    caught = status.partition("SigCgt:")[2].split(maxsplit=1)
    return bool(caught) and bool(int(caught[0], 16) >> (signum - 1) & 1)


def release_all() -> None:
    """Release the leases of all clients that are still open. Later use of these clients raises `Misuse`.

    This may run in a signal handler. The interrupted code may hold a mutex, such as that of a connection or a logger,
    and waiting for it would deadlock. The leases are therefore released in new threads, over new connections. This
    function waits at most `PATIENCE_S` seconds for those threads.
    """
    forks.check()
    waits: list[_thread.LockType] = []
    with contextlib.suppress(Exception):
        for session in list(_sessions):
            if session.renewer.closing or not session.claim_states:
                continue
            ended = _thread.allocate_lock()
            ended.acquire()
            try:
                # Use the low-level `_thread`, because starting a `threading.Thread` takes a lock that the code
                # interrupted by the signal may hold.
                _thread.start_new_thread(_release, (session, ended))
            except RuntimeError:
                # No thread can be started while the interpreter shuts down, so release the leases in this thread.
                _release(session, ended)
            waits.append(ended)
        until = monotonic() + PATIENCE_S
        for ended in waits:
            ended.acquire(timeout=max(0.0, until - monotonic()))


def _release(session: Session, ended: _thread.LockType) -> None:
    with contextlib.suppress(Exception):
        session.renewer.closing = True  # This stops the session from renewing its leases and from acquiring new ones.
        # This process may hold a lock and also have a newer request waiting for it. Withdraw the newest requests first,
        # so that releasing the lock does not grant it to this process again.
        claim_states = list(session.claim_states.values())[::-1]
        for claim_state in claim_states:
            claim_state.ended, claim_state.why = claim_state.ended or "released", "this process is ending"
        link = session.engine.blocking_link()
        for start in range(0, len(claim_states), AT_ONCE):
            requests = [
                session.engine.leave(one.turnstile, one.claim.id, one.needs_tombstone or not one.admitted)
                for one in claim_states[start : start + AT_ONCE]
            ]
            link.call_many(requests, PATIENCE_S)
        link.close()
    ended.release()


# Python discards signals that reach a forked child before it is ready to run signal handlers. So SIGTERM is blocked
# during a fork, until the child has restored the default handler. Otherwise `Process.terminate()` right after
# `start()` would have no effect.

_forking: set[int] = set()
"""The threads that are forking the process, and for which SIGTERM is blocked meanwhile."""


def _before_fork() -> None:
    if isinstance(_signal.getsignal(signal.SIGTERM), ReleasingDefault) and signal.SIGTERM not in signal.pthread_sigmask(
        signal.SIG_BLOCK, [signal.SIGTERM]
    ):
        _forking.add(_thread.get_ident())


def _after_fork() -> None:
    if _thread.get_ident() in _forking:
        _forking.discard(_thread.get_ident())
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def _after_fork_in_child() -> None:
    """Remove holdfast's SIGTERM handler in a forked child, so that the signal kills the child at once, even during a
    long call into C code. The handler is installed again if the child creates its own client.
    """
    if isinstance(_signal.getsignal(signal.SIGTERM), ReleasingDefault):
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    _after_fork()
    _forking.clear()


forks.around(_before_fork, _after_fork, _after_fork_in_child)
