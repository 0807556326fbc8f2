"""Extends the grace time of runs that are late because nobody led, or the leader did not know the job yet."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from typing import Any


def with_grace(job: Any, more_s: float) -> Any:
    """Return a copy with a longer ``misfire_grace_time``. The original is saved after the run, so it must not
    change.
    """
    if not more_s or job.misfire_grace_time is None:
        return job
    copy = object.__new__(type(job))
    for name in job.__slots__:
        if name != "__weakref__" and hasattr(job, name):
            setattr(copy, name, getattr(job, name))
    copy.misfire_grace_time += more_s
    return copy
