"""Which threads of a test wait for something other than the simulated clock, such as an event or another thread."""

from __future__ import annotations

import threading
import weakref
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

from .._util.clock import monotonic

LOOKS = 20
"""How many consecutive checks must find a thread asleep at the same instruction before it counts as blocked."""

RUNS_S = 1.0
"""How many real seconds a test's simulated clock waits for a busy thread to pause. After that,
simulated time moves on anyway.
"""


@dataclass(slots=True)
class _Place:
    """A record of where a thread was last seen executing, used to detect that it is blocked.

    ``instruction`` is the thread's position in the bytecode. ``looks`` counts the checks that found the thread sleeping
    without having moved from there.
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
        """Return whether ``thread`` counts as blocked, so that a test's simulated clock may advance. ``frame`` is the
        thread's current stack frame.

        A thread counts as blocked once several calls have found it asleep at the same instruction. A busy thread also
        counts after `RUNS_S` real seconds, so that it cannot hang the test.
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
        """Discard what has been observed about ``thread``, so that the next check of whether it is
        blocked starts from scratch.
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
