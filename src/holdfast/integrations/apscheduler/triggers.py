"""Tells whether a new job has the same schedule as the stored one that it replaces."""

from typing import Any

OPTIONS = ("timezone", "start_date", "end_date", "jitter")
"""The attributes of a trigger that affect when it fires, but are missing from ``str(trigger)``."""


def is_same_trigger(new: Any, stored: Any) -> bool:
    """Return whether two triggers of APScheduler were made with the same arguments."""
    names = [name for name in OPTIONS if name != "start_date" or not _has_default_start(new)]
    return (
        str(new) == str(stored)
        and all(str(getattr(new, name, None)) == str(getattr(stored, name, None)) for name in names)
        and all(map(is_same_trigger, getattr(new, "triggers", ()), getattr(stored, "triggers", ()), strict=False))
    )


def _has_default_start(trigger: Any) -> bool:
    """Return whether an interval trigger starts from the time of its creation.

    APScheduler does not record this. But a default start has microseconds, and a programmer's is a whole second.
    """
    return hasattr(trigger, "interval") and bool(trigger.start_date.microsecond)
