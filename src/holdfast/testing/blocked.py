"""Which threads of a test wait for something other than the simulated clock, such as an event or another thread."""

import threading
import weakref
from dataclasses import dataclass
from pathlib import Path
from types import FrameType

from .._insides.other_stacks import instruction_of
from .._util.clock import monotonic

LOOKS = 20
"""How many consecutive checks must find a thread asleep at the same instruction before it counts as blocked."""

RUNS_S = 1.0
"""How many real seconds the simulated clock waits for a busy thread, so that it cannot hang the test."""


@dataclass(slots=True)
class _Place:
    """Where a thread was last seen in the bytecode, and how many ``looks`` found it asleep there."""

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
        """Return whether ``thread`` was found asleep at one instruction `LOOKS` times, or has run for `RUNS_S`."""
        instruction = instruction_of(frame)
        place = self._places.get(thread)
        if place is None:
            place = self._places[thread] = _Place(instruction, monotonic())
        if place.instruction != instruction:
            if place.looks >= LOOKS:
                place.runs_since = monotonic()
            place.instruction = instruction
            place.looks = 0
        elif not _is_runnable(thread):
            place.looks += 1
        return place.looks >= LOOKS or monotonic() - place.runs_since > RUNS_S

    def forget(self, thread: threading.Thread) -> None:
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
