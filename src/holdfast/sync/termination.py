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

from .._util import exits, forks
from ..contract import Capabilities
from . import last_release

_signal: Any = import_module("_signal")


class ReleasingDefault(int):
    """The handler. It compares equal to `signal.SIG_DFL`, and the module `signal` reports it as that."""

    __slots__ = ()

    def __call__(self, signum: int, frame: object) -> None:
        if hasattr(signal, "pthread_sigmask") and signum in signal.pthread_sigmask(signal.SIG_BLOCK, []):
            # Another thread received the signal, which the program has put off. It stays pending for this thread.
            signal.raise_signal(signum)
            return
        signal.signal(signum, signal.SIG_DFL)  # a second SIGTERM ends the process at once
        if exits.has_begun and not exits.has_ended:  # the interrupted code is releasing already
            exits.at_end(lambda: signal.raise_signal(signum), last=True)
            return
        try:
            last_release.tell_holders()
            last_release.release_all()
        finally:
            signal.raise_signal(signum)
            os._exit(128 + signum)  # something has handled the signal meanwhile, but the leases are gone

    def __del__(self) -> None:
        # Python frees this object when the application installs a handler of its own.
        _follow(_signal.getsignal(signal.SIGTERM))


def watch(engine: Capabilities) -> None:
    """Release this process's leases at SIGTERM, unless the engine detects dead processes by itself.

    Only the main thread can install the signal handler, so call this as early as possible.
    """
    forks.check()
    if engine.scope == "fleet":
        _install()


def _install(_: object = None) -> None:
    """Install the handler, or `_follow` the program's own. `weakref` passes the unused argument."""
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
    """Install holdfast's handler once the application's is removed, which a weak reference usually reveals.

    For example, uvicorn removes its handler at shutdown, and then sends itself SIGTERM.
    """
    global _followed  # noqa: PLW0603
    if callable(handler) and not isinstance(handler, ReleasingDefault):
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
