"""Runs holdfast's clean-up at the last moment of a process, when the program's own code has ended."""

import atexit
import contextlib
import functools
import os
import sys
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
    """Clean up also if this process is a forked child of `multiprocessing`, which discards its `atexit` functions."""
    if imported("multiprocessing.util"):
        _watch_once(os.getpid(), sys.modules["multiprocessing"].parent_process())


@functools.cache
def _watch_once(pid: int, parent: object) -> None:
    package = sys.modules["multiprocessing"]
    util = sys.modules["multiprocessing.util"]
    if parent is None:
        # A forkserver's child imports the main module before it knows its parent, and then discards its finalizers.
        util.register_after_fork(watch_child, lambda again: os.getpid() == pid and again())  # pyright: ignore[reportUnknownLambdaType]
    elif package.get_start_method(allow_none=True) != "spawn":
        util.Finalize(None, clean_up, exitpriority=-sys.maxsize)  # it runs when the child's threads have ended
