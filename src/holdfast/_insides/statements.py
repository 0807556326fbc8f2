"""Recognises ``with`` statements by their bytecode.

The reading is tried out on statements of this file. If it gets one wrong, or if a frame belongs to compiled code,
nothing counts as a statement. Callers ask `is_readable` where that answer would not be the safe one.
"""

# pyright: reportPrivateUsage=false

import functools
import sys
from collections.abc import Awaitable, Callable, Iterable
from opcode import opmap
from types import CodeType, FrameType
from typing import Any

from .._util.messages import get_logger

log = get_logger("holdfast.session")

_SEND = opmap.get("SEND")
_GET_AWAITABLE = opmap.get("GET_AWAITABLE")
_OF_ENTRY = 1  # the argument of GET_AWAITABLE after `__aenter__`
_BEFORE_SEND = {*map(opmap.get, ("CACHE", "EXTENDED_ARG", "LOAD_COMMON_CONSTANT", "LOAD_CONST", "PUSH_NULL"))}
_LOAD_SPECIAL = opmap.get("LOAD_SPECIAL")

_is_understood = True  # until the check at the end of this file, which needs the answers


def is_readable(frame: FrameType) -> bool:
    """Return whether `entering` knows the answer for a frame. Nuitka's frames have a type of their own."""
    return _is_understood and type(frame) is FrameType and 0 <= frame.f_lasti < len(frame.f_code.co_code)


def entering(frames: Iterable[FrameType]) -> list[FrameType]:
    """Return the frames that are known to be calling ``__enter__``, or awaiting ``__aenter__``, for a statement."""
    found: list[FrameType] = []
    for frame in frames if _is_understood else ():
        bytecode = frame.f_code.co_code
        at = frame.f_lasti
        if type(frame) is not FrameType or not 0 < at < len(bytecode):
            continue
        while at and not bytecode[at]:  # an instruction's inline cache
            at -= 2
        if bytecode[at] == _SEND:
            at -= 2
            while at and bytecode[at] in _BEFORE_SEND:
                at -= 2
            is_entering = bytecode[at] == _GET_AWAITABLE and bytecode[at + 1] == _OF_ENTRY
        else:
            is_entering = _LOAD_SPECIAL in (bytecode[at], bytecode[at - 2])
        if is_entering:
            found.append(frame)
    return found


def is_lookup(code: CodeType, at: int) -> bool:
    """Return whether the instruction at an offset is known to be a statement's lookup of its exit."""
    return _is_understood and 0 <= at < len(code.co_code) and code.co_code[at] == _LOAD_SPECIAL


@functools.cache
def warn_of_unreadable_code() -> None:
    """Log, once in a process, that a statement could not be read where that matters."""
    log.warning(
        "cannot recognise `with` statements in compiled code or on this Python: keep reentrant locks out of "
        "generators, and let a class that wraps a lock call release() on its lease object"
    )


class _TrialManager:
    """A context manager that records what is read of its callers."""

    def __init__(self) -> None:
        self.answers: list[bool] = []

    def __enter__(self, *error: object) -> None:
        self.answers.append(bool(entering([sys._getframe(1)])))

    async def __aenter__(self, *error: object) -> None:
        self.answers.append(bool(entering([sys._getframe(1)])))

    def _exit(self) -> Callable[..., None]:
        self._record_lookup(sys._getframe(1))
        return self.__enter__

    def _async_exit(self) -> Callable[..., Awaitable[None]]:
        self._record_lookup(sys._getframe(1))
        return self.__aenter__

    def _record_lookup(self, frame: FrameType) -> None:
        self.answers.append(is_lookup(frame.f_code, frame.f_lasti))

    __exit__ = property(_exit)
    __aexit__ = property(_async_exit)


async def _use(probe: Any) -> None:
    with probe:
        async with probe:
            pass
    probe.__exit__()
    await probe.__aexit__()


def _reads_own_statements() -> bool:
    probe = _TrialManager()
    try:
        next(_use(probe).__await__(), None)
    except AttributeError, LookupError, ValueError:  # frames or bytecode are missing, or have another form
        return False
    # Each statement makes a lookup and an entry. Their exits follow, and then two lookups and two calls by hand.
    return probe.answers == [True] * 4 + [False] * 6


# A check inside the first acquisition could be seen half done by another thread or a signal handler.
_is_understood = _reads_own_statements()
