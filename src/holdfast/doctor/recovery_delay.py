"""Judges the recovery delay, in which free locks are held back.

After a Redis failover, the delay shows only once a client has noticed the failover. A Redis quorum has the check
``counts`` instead.

| check | severity | finding |
| --- | --- | --- |
| held back | note | Free locks are held back because the engine may have lost data, or that could not be read. |
"""

import time

from .._util import clock
from .._util.numbers import duration
from ..continuity import RecoveryDelay
from .findings import Finding, Findings, called, fine, note, run


def judge(delay: RecoveryDelay | None, trouble: str = "") -> list[Finding]:
    """Return the finding on ``delay``. ``trouble`` says why it could not be read."""
    return run(held_back, delay, trouble)


@called("held back")
def held_back(delay: RecoveryDelay | None, trouble: str) -> Findings:
    # These are notes, since a recovery delay passes by itself and says nothing about the settings.
    if trouble:
        yield note(
            f"whether locks are held back could not be read: {trouble}",
            "after a server has lost data, free locks are held back for some time",
            "run holdfast status with the URL that your programs use",
        )
    elif delay is None:
        yield fine("no lock is held back")
    else:
        until = time.strftime("%H:%M:%S", time.localtime(clock.wall() + delay.left_s))
        yield note(
            f"locks are held back until {until} at the latest ({duration(delay.left_s)} more), because {delay.why}",
            "the engine may have forgotten a holder that is still at work, so free locks are not granted yet",
            "wait; or, if you know that no such holder is at work, run holdfast evict --pause",
        )
