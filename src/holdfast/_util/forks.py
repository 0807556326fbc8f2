"""Notices that this process is a forked child, and has every part of holdfast drop what it inherited.

Python runs its fork hooks only after `os.fork`, and not when C code forks, as uWSGI does. So code calls `check` before
it uses or creates anything that belongs to one process, such as a connection, an id or a lease.
"""

import contextlib
import mmap
import os
import sys
import threading
from collections.abc import Callable, Generator

from .._lazy_imports import import_gate
from .messages import get_logger
from .shortages import raise_if_shortage

log = get_logger("holdfast.process")

_MADV_WIPEONFORK = 18


class _PidFlag:
    """A flag that is cleared by a fork, for systems that cannot wipe memory. It compares process ids."""

    _pid = 0

    def __getitem__(self, _: int) -> int:
        return self._pid == os.getpid()

    def __setitem__(self, _: int, __: int) -> None:
        self._pid = os.getpid()


def _new_flag() -> mmap.mmap | _PidFlag:
    """Return memory that reads as 0 in a forked child.

    Reading it takes no system call, and it is right even if the child has its parent's id, as in a new PID namespace.
    """
    if sys.platform == "linux":
        with contextlib.suppress(OSError):
            page = mmap.mmap(-1, mmap.PAGESIZE, flags=mmap.MAP_PRIVATE)
            page.madvise(_MADV_WIPEONFORK)
            try:
                page.madvise(-1)
            except OSError:  # an emulator that accepts even this advice has ignored the first as well
                return page
    return _PidFlag()


_not_forked = _new_flag()
_not_forked[0] = 1
_in_child: list[Callable[[], object]] = []
# Both are kept by process id, since a thread that does not exist here may have been using them at the fork.
_mutexes: dict[int, threading.RLock] = {}
_noticing: set[int] = set()


def check() -> None:
    """Call the functions of `in_child` if this process has been forked since they last ran."""
    if not _not_forked[0]:
        _notice()


def _notice() -> None:
    pid = os.getpid()
    with _mutexes.setdefault(pid, threading.RLock()):
        if _not_forked[0] or pid in _noticing:
            return
        try:
            _noticing.add(pid)
            for forget in _in_child:
                try:
                    forget()
                except Exception:
                    log.exception("this forked process could not drop all that it inherited from its parent")
            _not_forked[0] = 1
        finally:
            _noticing.clear()
    _mutexes.clear()


def in_child(forget: Callable[[], object], *, first: bool = False) -> None:
    """Have ``forget`` called once in each forked child, before the child uses holdfast: last, or ``first``.

    After a fork by C code, that may be long after the fork, and in any thread.
    """
    check()
    _in_child.insert(0 if first else len(_in_child), forget)


def around(before: Callable[[], object], in_parent: Callable[[], object], at_once: Callable[[], object] = int) -> None:
    """Have functions called by the forking thread: before `os.fork`, then in the parent, and ``at_once`` in the child.

    None of them is called if C code forks.
    """

    def prepare() -> None:
        check()
        before()

    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_parent=in_parent, after_in_child=at_once)
        import_gate.before_fork.append(prepare)


@contextlib.contextmanager
def importing() -> Generator[None]:
    """Guard an import within a function. `os.fork` in another thread waits for this block.

    Raises `Unavailable` if no file descriptor is free to read the module.
    """
    check()
    try:
        with import_gate.importing():
            yield
    except OSError as error:
        raise_if_shortage(error)
        raise


in_child(import_gate.forget_threads, first=True)  # for a fork by C code
around(before=lambda: None, in_parent=lambda: None, at_once=check)
