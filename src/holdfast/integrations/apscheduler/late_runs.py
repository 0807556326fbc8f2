"""Extends the grace time of runs that are late because nobody led, or the leader did not know the job yet."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import Any

AllowedDelay = Callable[[Any, datetime], float]
"""Returns what to add to a job's ``misfire_grace_time``, for the run that was due at that time."""


class TolerantExecutor:
    """An executor that lets jobs start later by ``allowed_delay_s``. ``on_submit`` can prevent a start by False."""

    def __init__(
        self, executor: Any, allowed_delay_s: AllowedDelay, on_submit: Callable[[Any, list[datetime]], bool]
    ) -> None:
        self._executor = executor
        self._allowed_delay_s = allowed_delay_s
        self._on_submit = on_submit

    def submit_job(self, job: Any, run_times: list[datetime]) -> None:
        if self._on_submit(job, run_times):
            delay_s = self._allowed_delay_s(job, run_times[0])
            self._executor.submit_job(_with_grace(job, delay_s) if delay_s else job, run_times)


def _with_grace(job: Any, more_s: float) -> Any:
    """Return a copy with a longer ``misfire_grace_time``. The original is saved after the run, so it must not
    change.
    """
    if job.misfire_grace_time is None:
        return job
    copy = object.__new__(type(job))
    for name in job.__slots__:
        if name != "__weakref__" and hasattr(job, name):
            setattr(copy, name, getattr(job, name))
    copy.misfire_grace_time += more_s
    return copy
