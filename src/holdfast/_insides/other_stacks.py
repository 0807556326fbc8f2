"""Looks at the call stacks of other threads, which go on running meanwhile."""

import contextlib
import gc
import operator
import sys
import threading
from collections.abc import Callable, Iterator
from functools import partial
from inspect import getattr_static
from itertools import chain, compress
from types import FrameType
from typing import Any, cast

from .._util.thread_queue import is_background


def in_one_step(*looks: Callable[[], Any]) -> list[Any]:
    """Return the results of ``looks``, with the garbage collector off. Each must be a C function, or a partial of one.

    Every look at another thread's stack needs this. Python 3.11 may collect garbage in the middle of one, which can
    freeze the process (gh-106883), or let that thread free the frame that is being read.

    C code makes all the calls, so no other thread or signal handler runs in between, unless an audit hook lets it.
    """
    was_on: list[bool] = []
    # The state is read within the step, or this could undo the `gc.disable()` of another thread.
    note_state = partial(was_on.extend, map(operator.call, [gc.isenabled]))
    calls: Iterator[Callable[[], Any]] = chain([note_state, gc.disable], looks, compress([gc.enable], was_on))
    try:
        return list(map(operator.call, calls))[2 : 2 + len(looks)]
    except BaseException:
        if any(was_on):
            gc.enable()
        raise


def top_frames() -> dict[int, FrameType]:
    """Return the frame that each thread is running, by the thread's id."""
    return cast("dict[int, FrameType]", in_one_step(sys._current_frames)[0])  # pyright: ignore[reportPrivateUsage]


def caller_of(frame: FrameType) -> FrameType | None:
    """Return the caller of a frame that another thread may be running."""
    return cast("FrameType | None", _attribute_of(frame, "f_back"))


def is_within(frame: FrameType | None, function: Callable[..., object]) -> bool:
    """Return whether ``function`` is on the stack of ``frame``."""
    while frame is not None:
        if frame.f_code is function.__code__:
            return True
        frame = caller_of(frame)
    return False


def instruction_of(frame: FrameType | None) -> object:
    """Return a value that stays equal as long as ``frame`` stays at one instruction."""
    return frame and (frame.f_code, frame.f_lasti)


def _attribute_of(frame: FrameType, name: str) -> Any:
    """Return an attribute of a frame that another thread may be running."""
    return in_one_step(partial(getattr, frame, name))[0]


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
                variables = dict(_attribute_of(frame, "f_locals"))
                values += variables.values()
                values += map(frame.f_globals.get, frame.f_code.co_names)
                values += [getattr_static(variables["self"], name, None) for name in frame.f_code.co_names]
            yield from values
            frame = caller_of(frame)
