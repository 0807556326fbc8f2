"""Judges the pause after a loss, in which free locks are held back."""

from __future__ import annotations

import time

from .._util import clock
from .._util.numbers import duration
from ..continuity import Pause
from .findings import Finding, Findings, called, fine, note, run


def judge(pause: Pause | None, trouble: str = "") -> list[Finding]:
    """Return the finding on ``pause``. ``trouble`` says why it could not be read."""
    return run(held_back, pause, trouble)


@called("held back")
def held_back(pause: Pause | None, trouble: str) -> Findings:
    # These are notes, since a pause passes by itself and says nothing about the settings.
    if trouble:
        yield note(
            f"whether locks are held back could not be read: {trouble}",
            "after a server has lost data, free locks are held back for some time",
            "run holdfast status with the URL that your programs use",
        )
    elif pause is None:
        yield fine("no lock is held back")
    else:
        until = time.strftime("%H:%M:%S", time.localtime(clock.wall() + pause.left_s))
        yield note(
            f"locks are held back until {until} at the latest ({duration(pause.left_s)} more), because {pause.why}",
            "the engine may have forgotten a holder that is still at work, so free locks are not granted yet",
            "wait; or, if you know that no such holder is at work, run holdfast evict --pause",
        )
