"""A SIGTERM handler that releases this process's leases, and then lets the signal kill the process.

Python runs no `atexit` functions on SIGTERM. The handler only ever replaces the default action: while the program has a
handler of its own, the program decides whether the process ends.
"""

from __future__ import annotations

import contextlib
import os
import signal
import threading
import weakref
from collections.abc import Callable
from pathlib import Path
from typing import Any

from .._util import exits, forks
from .._util.modules import imported
from ..contract import Capabilities
from . import last_release

_followed: weakref.ref[Any] | None = None
"""The program's own handler for SIGTERM."""


def watch(engine: Capabilities) -> None:
    """Release this process's leases at SIGTERM, unless the engine detects dead processes by itself.

    Only the main thread can install the signal handler, so call this as early as possible.
    """
    forks.check()
    if engine.scope == "fleet":
        _install()


def release_and_terminate(signum: int, frame: object) -> None:
    """Handle SIGTERM. Do nothing if another handler has replaced this one, and calls it as the previous one."""
    if not _is_installed():
        return
    if hasattr(signal, "pthread_sigmask") and signum in signal.pthread_sigmask(signal.SIG_BLOCK, []):
        # Another thread received the signal, which the program has put off. It stays pending for this thread.
        signal.raise_signal(signum)
        return
    signal.signal(signum, signal.SIG_DFL)  # a second SIGTERM ends the process at once
    if exits.has_begun and not exits.has_ended:  # the interrupted code is releasing already
        exits.at_end(lambda: signal.raise_signal(signum), last=True)
        return
    try:
        _release_while_the_main_thread_stands_still()
    finally:
        signal.raise_signal(signum)
        os._exit(128 + signum)  # something has handled the signal meanwhile, but the leases are gone


def _release_while_the_main_thread_stands_still() -> None:
    if (monkey := imported("gevent.monkey")) is None:
        _release()
        return
    # The handler may have interrupted gevent's hub, which cannot wait. In any other greenlet, a wait would let the
    # rest work on without their locks. So a real thread releases, and a real lock stops all greenlets of this one.
    done = monkey.get_original("_thread", "allocate_lock")()
    done.acquire()
    monkey.get_original("_thread", "start_new_thread")(_release, (done.release,))
    done.acquire(timeout=last_release.TELL_S + last_release.PATIENCE_S)


def _release(then: Callable[[], object] = lambda: None) -> None:
    last_release.tell_holders()
    last_release.release_all()
    then()


def _is_installed() -> bool:
    return signal.getsignal(signal.SIGTERM) is release_and_terminate


def _install(_: object = None) -> None:
    """Install the handler if SIGTERM has its default action. `weakref` passes the unused argument."""
    global _followed  # noqa: PLW0603
    handler = signal.getsignal(signal.SIGTERM)
    if handler is not signal.SIG_DFL:
        # uvicorn restores the default action when it stops, and then raises the signal again. Its handler is freed in
        # between, which is the only chance to install ours. If a handler is not freed, the leases expire.
        with contextlib.suppress(TypeError):  # not all handlers support weak references
            _followed = weakref.ref(handler, _install)
    # Process 1, such as a container's main process, needs no handler, because SIGTERM does not terminate it by default.
    elif os.getpid() != 1 and not _is_handled_in_c(signal.SIGTERM):
        with contextlib.suppress(ValueError):  # only the main thread may install a signal handler
            signal.signal(signal.SIGTERM, release_and_terminate)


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


# Python discards signals that reach a forked child before it is ready to run signal handlers. So SIGTERM is blocked
# during a fork, until the child has restored the default handler. Otherwise `Process.terminate()` right after
# `start()` would have no effect.

_forking: set[int] = set()
"""The threads that are forking the process, and for which SIGTERM is blocked meanwhile."""


def _before_fork() -> None:
    if _is_installed() and signal.SIGTERM not in signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGTERM]):
        _forking.add(threading.get_ident())


def _after_fork() -> None:
    if threading.get_ident() in _forking:
        _forking.discard(threading.get_ident())
        signal.pthread_sigmask(signal.SIG_UNBLOCK, [signal.SIGTERM])


def _after_fork_in_child() -> None:
    """Remove holdfast's SIGTERM handler in a forked child, so that the signal kills the child at once, even during a
    long call into C code. The handler is installed again if the child creates its own client.
    """
    if _is_installed():
        signal.signal(signal.SIGTERM, signal.SIG_DFL)
    _after_fork()
    _forking.clear()


forks.around(_before_fork, _after_fork, _after_fork_in_child)
