"""Tells an exception that a signal handler raised from an error of the code that it interrupted.

Celery's soft time limit and RQ's timeout are ordinary subclasses of `Exception`. A handler for the errors of a
connection or a callback catches them as well, and the task would then run on past its limit.
"""

import inspect
import signal
import threading
import traceback
from itertools import pairwise
from types import FrameType, TracebackType
from typing import Any, cast


def interruption_in(error: BaseException) -> BaseException | None:
    """Return the exception of a signal handler, if ``error`` is one or was raised in its place."""
    if threading.current_thread() is not threading.main_thread():
        return None
    handlers = _handlers()
    chain = [error]
    frames = _frames_of(error)
    unwound = set(frames) - set(frames[:1])
    while not any(frame.f_code in handlers for frame in frames):
        last = chain[-1]
        cause = last.__cause__ or last.__context__
        if cause is None or cause in chain:
            return None
        frames = _frames_of(cause)
        if last.__cause__ is None and unwound.isdisjoint(frames[:1]):
            # It was caught outside the call that failed: a caller knows of it, and may be releasing a lock therefore.
            return None
        chain.append(cause)
        unwound.update(frames)
    return chain[-1]


def raise_interruption(error: BaseException) -> None:
    """Raise what `interruption_in` finds."""
    if (interruption := interruption_in(error)) is not None:
        raise interruption from None


def raise_handlers_exit(error: BaseException) -> None:
    """Raise the `SystemExit` of a signal handler, if ``error`` is one, contains one, or was raised in its place."""
    # A chain of contexts can be longer than the recursion limit, and one that was set by hand can be a cycle.
    pending = [error]
    seen_ids: set[int] = set()
    while pending:
        link = pending.pop()
        if id(link) in seen_ids:
            continue
        seen_ids.add(id(link))
        if isinstance(link, SystemExit):
            if _is_from_handler(link):
                raise link
        elif isinstance(link, BaseExceptionGroup):
            pending.extend(reversed(cast("BaseExceptionGroup[BaseException]", link).exceptions))
        elif link.__context__ is not None:
            pending.append(link.__context__)


def _is_from_handler(error: SystemExit) -> bool:
    # Ordinary code may call a handler's function too. But only a signal gives it the frame of its caller.
    for caller, called in pairwise(_frames_of(error)):
        names, rest, _, values = inspect.getargvalues(called)
        further: Any = values.get(rest or "")
        arguments: list[object] = [*map(values.get, names), *(further if type(further) is tuple else ())]
        if any(argument is caller for argument in arguments):
            return True
    return False


def handlers_traceback(error: BaseException) -> TracebackType | None:
    """Return the part of a traceback that begins in a signal handler, if there is one."""
    rest = error.__traceback__
    handlers = _handlers()
    while rest is not None and rest.tb_frame.f_code not in handlers:
        rest = rest.tb_next
    return rest


def _handlers() -> set[object]:
    return {getattr(signal.getsignal(number), "__code__", None) for number in range(1, signal.NSIG)}


def _frames_of(error: BaseException) -> list[FrameType]:
    """Return the frames of a traceback. The first is the one that caught the error."""
    return [frame for frame, _ in traceback.walk_tb(error.__traceback__)]
