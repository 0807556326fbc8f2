"""Signal handlers at chosen lines of holdfast: a trace function calls them where Python could run them, too."""

import linecache
import sys
from collections.abc import Callable
from pathlib import Path
from types import FrameType
from typing import Any, Self

import holdfast

OURS = str(Path(holdfast.__file__).parent)

IN_ONE_GO = (
    "self.last_token = token",
    "if buried is not None:",
    "self.tombstones[key] = buried",
    "if after is None:",
    "if address in self.queues:",
    "del self.queues[address]",
    "self.queues[address] = after",
    "if self.phase in steps:",
    "self.phase, effects = steps[self.phase]",
    "self.why = self.why if self.phase in _ENDS else why",
    "agenda.leave_at = leave_at",
    "agenda.leave_until = leave_until",
    "agenda.under_way = None",
    "if self.phase in steps and validity.deadline == NEVER_S and self.footprint.first_sent is not None:",
    "self.token = token",
    "validity.counts_from = sent",
    "validity.deadline = deadline",
    "validity.admitted_at = now",
    "self.agenda.renew_at = sent + ttl_s * renew_share",
    "self.agenda.check_at = NEVER_S",
    "if self.phase is NEW and not self.token and self.footprint.first_sent is None:",
    "self.footprint.first_sent = now",
    "self.phase = ASKING",
    "if self.phase is HELD:",
    "self.phase = RELEASING",
    "agenda.leave_at = now + patience_s",
    "agenda.leave_until = validity.deadline if self.terms.expires else NEVER_S",
    "if self.phase is RELEASING:",
    "self.footprint.first_sent = None",
    "self.phase = RELEASED",
)
"""Lines that follow a check without a call in between. Python runs handlers after calls, so none can come there."""


class HandlerAtLine:
    """Calls ``handler`` once in a ``with`` block, before the line of holdfast with this number in their order."""

    def __init__(self, number: int, handler: Callable[[], object]) -> None:
        self._left = number
        self._handler = handler
        self.where = ""  # where the handler was called; empty if the block had fewer lines

    def __enter__(self) -> Self:
        self._before = sys.gettrace()
        sys.settrace(self._trace)
        return self

    def __exit__(self, *exc: object) -> None:
        sys.settrace(self._before)

    def _trace(self, frame: FrameType, event: str, arg: object) -> Any:
        file = frame.f_code.co_filename
        if not file.startswith(OURS) or self.where:
            return None
        line = linecache.getline(file, frame.f_lineno).strip()
        # A trace function sees a `with` line again before the exit, while the mutex of a claim's step is still held.
        ends_step = line.startswith("with self._mutex:") and frame.f_code.co_qualname.startswith("ClaimState.")
        ends_step |= line == "return True" and frame.f_code.co_qualname.startswith("ClaimState.")
        if event == "line" and line not in IN_ONE_GO and not ends_step:
            self._left -= 1
            if self._left < 0:
                self.where = f"{file}:{frame.f_lineno}"
                self._handler()  # not traced, because this is a trace function
        return self._trace


def use_in_handlers(url: str, every: int) -> int:
    """Acquire and release a lock while a handler releases and acquires others, at each ``every``-th line.

    Return how many lines were tried. Nothing here has a timeout: a thread that waits for itself would wait for ever.
    """
    tried = 0
    for is_first_use in (True, False):
        number = 0
        while True:
            with holdfast.connect(url, patience_s=3600) as hf:
                held = None if is_first_use else hf.lock("held").acquire()

                def handle(hf: holdfast.sync.Client = hf, held: Any = held) -> None:
                    if held is not None:
                        held.release()
                    with hf.lock("inner") as lease:
                        assert lease.is_held

                with HandlerAtLine(number, handle) as line, hf.lock("outer") as lease:
                    assert lease.is_held
                if not line.where:
                    break
                assert hf.lock("outer").try_acquire(), line.where
                assert hf.lock("held").try_acquire(), line.where
            number += every
            tried += 1
    return tried
