"""Extends the misfire grace time of APScheduler jobs, so that delays caused by leader
election do not make it skip runs.

A run can be late because no scheduler was the leader, or because the leader did not know of the job yet.
"""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

from __future__ import annotations

from collections.abc import Callable
from datetime import datetime
from typing import Any

AllowedDelay = Callable[[Any, datetime], float]
"""A function that returns how many seconds to add to a job's ``misfire_grace_time``. It gets the job and the
time at which the run was due.
"""


class TolerantExecutor:
    """A wrapper around an APScheduler executor that lets a job start later than its ``misfire_grace_time`` allows, for
    example after a change of leader.

    It takes two callbacks. ``allowed_delay_s(job, run_time)`` returns how many extra seconds a run may be late.
    ``on_submit(job, run_times)`` is called before the job starts, and can return False to prevent that.
    """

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
    """Return a copy of an APScheduler job with its ``misfire_grace_time`` extended by ``more_s`` seconds.

    The original must not be changed: APScheduler saves it to the job store after starting a run, which would
    make the extension permanent.
    """
    if job.misfire_grace_time is None:
        return job
    copy = object.__new__(type(job))
    for name in job.__slots__:
        if name != "__weakref__" and hasattr(job, name):
            setattr(copy, name, getattr(job, name))
    copy.misfire_grace_time += more_s
    return copy
