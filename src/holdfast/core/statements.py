"""Finds the ``with`` statement that enters a lock, and finishes one whose ``__exit__`` was interrupted.

A frame is known by its id and its code. A reference to it would keep its variables alive, and so a discarded generator
would never be closed, nor release its lock.
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable
from functools import partial, update_wrapper
from inspect import CO_ASYNC_GENERATOR, CO_COROUTINE, CO_GENERATOR
from opcode import opmap
from types import CodeType, FrameType, MethodType
from typing import Any

from .._util.messages import get_logger

log = get_logger("holdfast.session")

Place = tuple[int, CodeType]
"""The id and the code of a frame."""

GENERATOR = CO_GENERATOR | CO_ASYNC_GENERATOR

frame_at: Callable[[int], FrameType] = sys._getframe  # pyright: ignore[reportPrivateUsage]

_BEFORE_WITH, _LOAD_SPECIAL, _SEND = (opmap.get(name) for name in ("BEFORE_WITH", "LOAD_SPECIAL", "SEND"))
_AWAIT_ENTER = bytes((opmap["GET_AWAITABLE"], 1))
_ENTER = ("__enter__", "__aenter__")
_WRAPPERS = {*_ENTER, "__exit__", "__aexit__", "enter_context", "enter_async_context"}
_LIBRARIES = ("holdfast.core.", "holdfast.sync.", "_pytest.fixtures")


def _is_entering(frame: FrameType) -> bool:
    """Return whether ``frame`` is at the start of a ``with`` or ``async with`` statement."""
    code, at = frame.f_code.co_code, frame.f_lasti
    while not code[at]:  # inside an instruction's inline cache
        at -= 2
    if code[at] == _SEND:
        return code[at - 4 : at - 2] == _AWAIT_ENTER
    return code[at] == _BEFORE_WITH or _LOAD_SPECIAL in (code[at], code[at - 2])  # the latter from Python 3.14 on


def entering(frame: FrameType | None) -> list[Place]:
    """Return the frames whose ``with`` statements are entering a lock, from the inside out.

    There are several if context managers wrap the lock, and none if its ``__enter__`` was called by hand.
    """
    places: list[Place] = []
    while frame is not None:
        code, caller = frame.f_code, frame.f_back
        if _is_entering(frame):
            places.append((id(frame), code))
        elif not places and frame.f_globals.get("__name__", "").startswith("holdfast."):
            frame = caller
            continue
        is_wrapper = code.co_flags & GENERATOR and caller is not None and caller.f_code.co_name in _ENTER
        if not is_wrapper and code.co_name not in _ENTER:
            break
        frame = caller
    return places


def generators() -> list[Place]:
    """Return the generator that asks for a lock, and then those that it runs in. Return none if a function asks.

    A generator that serves as a context manager or as a fixture of pytest asks for the code that enters it.
    """
    frame: FrameType | None = frame_at(1)
    found: list[Place] = []
    while frame is not None:
        if frame.f_code.co_flags & GENERATOR and frame.f_code.co_name != "<genexpr>":
            found.append((id(frame), frame.f_code))
        elif _passes_on(frame):
            found.clear()
        else:
            break
        frame = frame.f_back
    while found and frame is not None:
        if frame.f_code.co_flags & GENERATOR:
            found.append((id(frame), frame.f_code))
        frame = frame.f_back
    return found


def _passes_on(frame: FrameType) -> bool:
    """Return whether a lock that ``frame`` acquires is for its caller."""
    if frame.f_code.co_name in _WRAPPERS:
        return True
    return frame.f_globals.get("__name__", "").startswith(_LIBRARIES) and not _is_entering(frame)


def nearest(places: list[Place]) -> int | None:
    """Return how many calls lie between the caller and the nearest of ``places``, or None if it runs inside none."""
    frame: FrameType | None = frame_at(1) if places else None
    distance = 0
    while frame is not None:
        for frame_id, code in places:
            if id(frame) == frame_id and frame.f_code is code:
                return distance
        frame, distance = frame.f_back, distance + 1
    return None


opening: dict[int, WithStatement] = {}
"""The statements whose ``__enter__`` is running, by the id of their frame."""


class WithStatement:
    """One run of a ``with`` statement of the blocking API.

    An exception from outside, such as Ctrl-C or a task queue's time limit, can be raised before the first line of
    ``__exit__``, where no ``try`` catches it. But Python keeps ``__exit__`` for exactly as long as the block runs. So
    each statement gets a callable of its own, and its end without a finished call means that the exit is still owed.
    """

    __slots__ = ("acquisition", "frame_id", "is_plain", "manager", "watch")

    def __init__(self, manager: Any, frame: FrameType) -> None:
        self.manager = manager
        self.frame_id = id(frame)
        # In a plain function, exactly the code that is called from the block is inside it.
        self.is_plain = not frame.f_code.co_flags & (GENERATOR | CO_COROUTINE) and frame.f_code.co_name not in _ENTER
        self.acquisition: Any = None
        self.watch: weakref.ref[Any] | None = None

    def exit(self, method: Callable[..., None], *error: object) -> None:
        method(self.manager, *error)
        self.watch = None
        if self.acquisition is None:
            self._close()
        elif self.acquisition.owed is None:
            self.acquisition.outlast_block()

    def _close(self) -> None:
        if opening.get(self.frame_id) is self:
            del opening[self.frame_id]
        self.watch = None

    def on_left(self, _: object) -> None:
        self._close()
        # The statement is ending with an exception already, and no other can be raised from here.
        for _attempt in range(3):
            try:
                self.manager._finish(self.acquisition)
            except Exception as error:
                log.debug("at the end of a `with` block that failed: %s", error)
            except BaseException:
                continue
            break
        if self.acquisition is not None:
            self.acquisition.outlast_block()


class SureExit:
    """A decorator for ``__exit__``. Unless that returns, the object's ``_finish`` is called when the block is left."""

    def __init__(self, method: Callable[..., None]) -> None:
        self._method = method
        update_wrapper(self, method)

    def __call__(self, manager: Any, *error: object) -> None:
        self._method(manager, *error)

    def __get__(self, manager: Any, _: object = None) -> Callable[..., None]:
        if manager is None:
            return self._method
        frame = frame_at(1)
        if not _is_entering(frame):
            return MethodType(self._method, manager)
        statement = opening[id(frame)] = WithStatement(manager, frame)
        # Unlike a bound method, a partial stays alive during its call, and no traceback refers to it.
        call = partial(statement.exit, self._method)
        statement.watch = weakref.ref(call, statement.on_left)
        return call
