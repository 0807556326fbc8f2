"""Which threads of a test wait for something other than the simulated clock, such as an event or another thread."""

from __future__ import annotations

import threading
import weakref
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

from ..clock import monotonic

LOOKS = 20
"""After how many looks in a row that find a thread asleep at the same instruction it counts as blocked."""

RUNS_S = 1.0
"""For how many real seconds the clock waits for a thread that keeps running."""


@dataclass(slots=True)
class _Place:
    """The bytecode instruction at which a thread was last seen, kept in order to detect that the thread is blocked.

    `BlockedThreads` samples each thread repeatedly. ``looks`` counts the samples that found the thread
    asleep at this instruction.
    """

    instruction: object
    runs_since: float
    looks: int = 0


class BlockedThreads:
    """Detects which threads of a test are blocked.

    Python does not report this, so each thread is checked repeatedly.
    """

    def __init__(self) -> None:
        self._places: weakref.WeakKeyDictionary[threading.Thread, _Place] = weakref.WeakKeyDictionary()

    def has(self, thread: threading.Thread, frame: FrameType | None) -> bool:
        """Take one sample of ``thread``, and return whether it now counts as blocked. ``frame``
        is its current stack frame.

        A thread counts as blocked once `LOOKS` calls have found it asleep at the same instruction. A thread that has
        kept running for `RUNS_S` real seconds counts as blocked too.
        """
        instruction = frame and (frame.f_code, frame.f_lasti)
        place = self._places.get(thread)
        if place is None:
            place = self._places[thread] = _Place(instruction, monotonic())
        if place.instruction != instruction:
            if place.looks >= LOOKS:
                place.runs_since = monotonic()
            place.instruction, place.looks = instruction, 0
        elif not _is_runnable(thread):
            place.looks += 1
        return place.looks >= LOOKS or monotonic() - place.runs_since > RUNS_S

    def forget(self, thread: threading.Thread) -> None:
        """Discard the samples taken of ``thread``, so that the detection of whether it is blocked starts afresh.

        The test's simulated clock calls this for a thread that is waiting for that clock. Only other kinds of waiting,
        such as for an event, should count as blocked.
        """
        self._places.pop(thread, None)


def _is_runnable(thread: threading.Thread) -> bool:
    """Return whether a thread runs, or would run if a processor were free.

    On systems other than Linux, return False.
    """
    try:
        stat = Path(f"/proc/self/task/{thread.native_id}/stat").read_text()
    except OSError:
        return False
    return stat.rpartition(")")[2].split()[0] == "R"
