"""Runs holdfast's clean-up at the last moment of a process, when the program's own code has ended."""

from __future__ import annotations

import atexit
import contextlib
import functools
import os
import sys
import threading
from collections.abc import Callable

from .._util import forks
from .modules import imported

has_begun = False
"""Whether the clean-up has begun."""

_steps: list[Callable[[], object]] = []


def at_end(step: Callable[[], object], *, last: bool = False) -> None:
    """Have ``step`` called when this process ends: before the steps that were added earlier, or ``last``."""
    _steps.insert(len(_steps) if last else 0, step)


def clean_up() -> None:
    """Call the steps of `at_end`. Some ends of a process call this twice, so each step must be safe to repeat."""
    global has_begun  # noqa: PLW0603
    forks.check()
    has_begun = True
    for step in _steps:
        with contextlib.suppress(Exception):
            step()


class _AfterAtexit:
    """An `atexit` function that cleans up after all others, in whichever order they were registered.

    Python discards these functions when it has called them all. `multiprocessing` also discards them uncalled.
    """

    _was_called = False

    def __call__(self) -> None:
        self._was_called = True

    def __del__(self) -> None:
        if self._was_called:
            clean_up()


atexit.register(_AfterAtexit())


def watch_child() -> None:
    """Clean up also if this process is a forked child of `multiprocessing`, which runs no `atexit` functions."""
    if imported("multiprocessing.util"):
        _watch_once(os.getpid(), sys.modules["multiprocessing"].parent_process())


@functools.cache
def _watch_once(pid: int, parent: object) -> None:
    package = sys.modules["multiprocessing"]
    util = sys.modules["multiprocessing.util"]
    thread = threading.current_thread()
    if parent is None:
        # A forkserver's child imports the main module before it knows its parent, and then discards its finalizers.
        util.register_after_fork(watch_child, lambda again: os.getpid() == pid and again())  # pyright: ignore[reportUnknownLambdaType]
    elif package.get_start_method(allow_none=True) == "spawn":
        return
    elif util.is_exiting() and thread is not threading.main_thread() and not thread.daemon:  # too late for a finalizer
        threading.Thread(target=_end_after_threads, name="holdfast-exit").start()
    else:
        util.Finalize(None, _end_child, exitpriority=-sys.maxsize)


def _end_child() -> None:
    # Before Python 3.13, the finalizers run when the target returns, and only then does Python wait for threads.
    if threading.main_thread().is_alive() and _other_threads():
        threading.Thread(target=_end_after_threads, name="holdfast-exit").start()
    else:
        clean_up()


def _end_after_threads() -> None:
    while threads := _other_threads():
        threads[0].join()
    clean_up()


def _other_threads() -> list[threading.Thread]:
    """Return the threads that keep this process alive, except the current one."""
    current = threading.current_thread()
    return [
        thread for thread in threading.enumerate() if thread is not current and not thread.daemon and thread.is_alive()
    ]
