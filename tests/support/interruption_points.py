"""Interruptions by a real signal, at each of the places where CPython can run a handler."""

import gc
import signal
import sys
from collections.abc import Callable
from opcode import opmap
from types import FrameType
from typing import Any, Self

from tests.support.signal_handlers import OURS


class SignalAt:
    """Runs ``handler`` for a signal once in a ``with`` block, at the place with this number.

    The places are the beginnings of functions and the returns from C code, in files whose path starts with ``within``.
    """

    def __init__(self, number: int, handler: Callable[[], object], within: str | tuple[str, ...] = OURS) -> None:
        self._left, self._handler, self._within = number, handler, within
        self.where = ""  # where the signal came; empty if the block had fewer places

    def __enter__(self) -> Self:
        self._before = signal.signal(signal.SIGUSR1, lambda *_: self._handler())
        # The finalizers of earlier garbage are no places of this block, and Python ignores their exceptions.
        self._collects = gc.isenabled()
        gc.disable()
        sys.setprofile(self._on_event)
        return self

    def __exit__(self, *exc: object) -> None:
        sys.setprofile(None)
        if self._collects:
            gc.enable()
        signal.signal(signal.SIGUSR1, self._before)

    def _on_event(self, frame: FrameType, event: str, arg: Any) -> None:
        code = frame.f_code
        # A generator that is closed, or a coroutine that goes on after an await, does not look for signals.
        begins = event == "call" and code.co_code[frame.f_lasti] == opmap["RESUME"]
        begins = begins and code.co_code[frame.f_lasti + 1] & 3 < 2
        # Python ignores the exceptions of the callback by which `descriptors` forgets a collected socket.
        is_ours = code.co_filename.startswith(self._within) and not code.co_filename.endswith("descriptors.py")
        # From Python 3.15 on, no handler runs between a mutex's `__enter__` and its block. Python 3.14 runs one there,
        # and then never calls `__exit__`. docs/guarantees.md states that limit.
        returns = event == "c_return" and arg.__name__ != "__enter__"
        if (begins or returns) and is_ours:
            self._left -= 1
            if self._left == -1:
                self.where = f"{code.co_filename}:{frame.f_lineno}"
                signal.raise_signal(signal.SIGUSR1)
