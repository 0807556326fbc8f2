"""The job stores as the leader sees them while it starts due jobs.

APScheduler reads all due jobs at once, and then starts and stores them one by one. With many jobs that takes seconds,
in which the scheduler may stop leading, and other processes may change the jobs.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any

from .modules import is_private


class JobStores(dict[str, Any]):
    """The job stores of a scheduler by their aliases.

    ``is_processing`` returns whether the calling thread starts due jobs, and ``may_run`` whether it may start another.
    """

    def __init__(self, stores: dict[str, Any], is_processing: Callable[[], bool], may_run: Callable[[], bool]) -> None:
        super().__init__(stores)
        self._is_processing = is_processing
        self._may_run = may_run

    def items(self) -> Any:
        if not self._is_processing():
            return super().items()
        return [(alias, _RecheckingStore(store, self._may_run)) for alias, store in super().items()]


class _RecheckingStore:
    """A job store that checks each due job again when it is its turn."""

    def __init__(self, store: Any, may_run: Callable[[], bool]) -> None:
        self._store = store
        self._may_run = may_run

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def get_due_jobs(self, now: datetime) -> Iterator[Any]:
        # This is no generator, because APScheduler handles errors of the job store only around this call.
        return self._recheck(self._store.get_due_jobs(now))

    def _recheck(self, jobs: list[Any]) -> Iterator[Any]:
        for number, job in enumerate(jobs):
            # APScheduler passes over a job that has been paused or postponed meanwhile.
            present = job if number == 0 or is_private(self._store) else self._store.lookup_job(job.id)
            if not self._may_run():
                return
            if present is not None:
                yield present
