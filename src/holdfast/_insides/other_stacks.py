"""Looks at the call stacks of other threads, which go on running meanwhile."""

import contextlib
import sys
import threading
from collections.abc import Callable, Iterator
from inspect import getattr_static
from types import FrameType
from typing import Any

from .._util.thread_queue import is_background


def top_frames() -> dict[int, FrameType]:
    """Return the frame that each thread is running, by the thread's id."""
    return sys._current_frames()  # pyright: ignore[reportPrivateUsage]


def is_within(frame: FrameType | None, function: Callable[..., object]) -> bool:
    """Return whether ``function`` is on the stack of ``frame``."""
    while frame is not None:
        if frame.f_code is function.__code__:
            return True
        frame = frame.f_back
    return False


def instruction_of(frame: FrameType | None) -> object:
    """Return a value that stays equal as long as ``frame`` stays at one instruction."""
    return frame and (frame.f_code, frame.f_lasti)


def is_only_thread() -> bool:
    """Return whether the program has no thread or greenlet but the main thread, which is the one that runs."""
    main = threading.main_thread()
    if threading.current_thread() is not main or "greenlet" in sys.modules:
        return False
    own = {thread.ident for thread in threading.enumerate() if thread is main or is_background(thread)}
    return own.issuperset(top_frames())


def named_by(threads: set[threading.Thread]) -> Iterator[Any]:
    """Yield the objects that the running functions of ``threads`` name: as variables, or as attributes of ``self``."""
    frames = top_frames()
    for thread in threads:
        frame = None if is_background(thread) else frames.get(thread.ident or 0)
        while frame is not None:
            values: list[Any] = []
            with contextlib.suppress(Exception):  # the thread goes on running, and its objects may be of any kind
                variables = dict(frame.f_locals)
                values += variables.values()
                values += map(frame.f_globals.get, frame.f_code.co_names)
                values += [getattr_static(variables["self"], name, None) for name in frame.f_code.co_names]
            yield from values
            frame = frame.f_back
