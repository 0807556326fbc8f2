"""Tells an exception that a signal handler raised from an error of the code that it interrupted.

Celery's soft time limit and RQ's timeout are ordinary subclasses of `Exception`. A handler for the errors of a
connection or a callback catches them as well, and the task would then run on past its limit.
"""

from __future__ import annotations

import sys
import threading
import traceback
from importlib import import_module
from typing import Any

_signal: Any = import_module("_signal")  # `signal` converts each handler to an enum, which is slow


def interruption_in(error: BaseException) -> BaseException | None:
    """Return the exception of a signal handler, if ``error`` is one or was raised in its place."""
    if threading.current_thread() is not threading.main_thread():
        return None
    handlers = {getattr(_signal.getsignal(number), "__code__", None) for number in range(1, _signal.NSIG)}
    chain: list[BaseException] = []
    cause: BaseException | None = error
    while cause is not None and cause not in chain:
        chain.append(cause)
        if any(frame.f_code in handlers for frame, _ in traceback.walk_tb(cause.__traceback__)):
            return None if any(map(_is_handled_by_a_caller, chain[1:])) else cause
        cause = cause.__cause__ or cause.__context__
    return None


def raise_interruption(error: BaseException) -> None:
    """Raise what `interruption_in` finds."""
    if (interruption := interruption_in(error)) is not None:
        raise interruption from None


def _is_handled_by_a_caller(error: BaseException) -> bool:
    """Return whether ``error`` has reached code that is still running, and may be releasing a lock because of it."""
    running = traceback.walk_stack(sys._getframe())  # pyright: ignore[reportPrivateUsage]
    return error.__traceback__ is not None and any(frame is error.__traceback__.tb_frame for frame, _ in running)
