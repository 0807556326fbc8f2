"""The open sessions of this process, of both APIs, and what becomes of them in a forked child."""

import functools
import os
import sys
import threading
import time
import weakref
from pathlib import Path
from typing import NamedTuple

from .._insides import exits
from .._util import forks
from .._util.clock import monotonic
from .._util.messages import get_logger
from .._util.thread_queue import is_background
from .._util.uwsgi_master import is_unsafe_master
from ..core.renewal.log_lines import some_of
from ..core.session import Session
from ..hooks.event import Event

log = get_logger("holdfast.process")

# A client that is garbage-collected without being closed leaves its session open.
_sessions: weakref.WeakSet[Session] = weakref.WeakSet()
# If a child collected its parent's sessions, they would close sockets that the parent still uses.
_inherited: list[Session] = []
_left_behind: list[str] = []
"""The addresses of the leases that stayed with the parent, or with its parent."""


class _HolderProcess(NamedTuple):
    pid: int
    terminal_session: int


_holder = _HolderProcess(0, 0)
"""The process that held those leases."""

SETTLE_S = 1.0
"""The longest time for which uWSGI's master waits for holdfast's threads, after each step of a lease."""

_in_unsafe_master = False
"""What `is_unsafe_master` said when the last session was opened."""


def add(session: Session) -> None:
    """Note that ``session`` has been opened."""
    global _holder, _in_unsafe_master  # noqa: PLW0603
    _in_unsafe_master = is_unsafe_master()
    if _in_unsafe_master:
        session.hooks += (_let_threads_fall_asleep,)
    _warn_if_daemonized()
    _warn_if_threads_stand_still()
    if not _left_behind:
        _holder = _HolderProcess(os.getpid(), _terminal_session())
    _sessions.add(session)
    exits.watch_child()


def current() -> list[Session]:
    """Return the sessions that this process has opened, and not begun to close."""
    forks.check()
    return [session for session in list(_sessions) if not session.lifecycle.closing]


def _let_threads_fall_asleep(event: Event) -> None:
    """Wait until holdfast's threads have nothing to do, for at most `SETTLE_S`.

    uWSGI's master may fork just after it has used a lock. A worker hangs if a thread had Python's global lock then.
    """
    until = monotonic() + SETTLE_S
    if is_background(threading.current_thread()):
        return  # it would wait for itself
    quiet_looks = 0
    while quiet_looks < 2 and monotonic() < until:
        time.sleep(0.002)
        is_any_running = any(_is_running(thread) for thread in threading.enumerate() if is_background(thread))
        quiet_looks = 0 if is_any_running else quiet_looks + 1


def _is_running(thread: threading.Thread) -> bool:
    """Return whether Linux shows the thread as running (R) or in a wait that cannot be interrupted (D)."""
    if thread.native_id == threading.get_native_id():
        return False  # a greenlet of the caller's own thread, which cannot run while the caller does
    try:
        return Path(f"/proc/self/task/{thread.native_id}/stat").read_bytes().rpartition(b") ")[2][:1] in b"RD"
    except OSError:
        return False


def _terminal_session() -> int:
    return os.getsid(0) if hasattr(os, "getsid") else 0


def _has_ended(pid: int) -> bool:
    try:
        os.getpgid(pid)
    except OSError as error:
        return isinstance(error, ProcessLookupError)
    return False


def _warn_if_daemonized() -> None:
    """Warn about leases that stayed with the parent, if that has ended, or this process has left its terminal session.

    Other children are workers of a parent that goes on holding its leases, which is no cause for a warning.
    """
    if _left_behind and (_terminal_session() != _holder.terminal_session or _has_ended(_holder.pid)):
        log.warning(
            "this process became a daemon by a fork, and does not hold %s, which stayed with its parent: acquire "
            "locks after the fork",
            some_of(_left_behind),
        )
        _left_behind.clear()


@functools.cache
def _warn_if_threads_stand_still() -> None:
    if not getattr(sys.modules.get("uwsgi"), "has_threads", True):
        log.warning(
            "uWSGI runs without threads, so leases are renewed only while a worker handles a request: start uWSGI "
            "with --enable-threads"
        )


def _after_fork() -> None:
    global _in_unsafe_master  # noqa: PLW0603
    parent_is_connected = any(not session.lifecycle.closing for session in list(_sessions))
    for session in list(_sessions):
        _left_behind.extend(state.turnstile.address for state in session.claim_states.values() if state.admitted)
        _inherited.append(session)
        _sessions.discard(session)
        session.abandon("this process is a fork of the one that held it")
        session.runtime.link.abandon()
    if _in_unsafe_master and parent_is_connected:  # even without a lease, threads wake to check their connections
        log.warning(
            "uWSGI's master is connected to an engine, and a worker hangs if it is forked while one of holdfast's "
            "threads runs: start uWSGI with --py-call-uwsgi-fork-hooks or --lazy-apps"
        )
    _in_unsafe_master = False
    _warn_if_daemonized()


forks.in_child(_after_fork)
exits.at_end(_warn_if_daemonized)
