"""Wrappers for APScheduler's job stores that check each due job again just before it starts.

APScheduler reads all due jobs at once, and then starts them one by one. With many jobs, that takes seconds. Meanwhile,
this scheduler may lose the leadership, or another process may change a job.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any

from .modules import is_private


class JobStores(dict[str, Any]):
    """APScheduler's dict of job stores, whose due jobs start only while ``may_run()``.

    It acts as a plain dict unless ``is_processing()`` says that the calling thread is starting due jobs.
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
    """A job store that checks each due job again just before it starts."""

    def __init__(self, store: Any, may_run: Callable[[], bool]) -> None:
        self._store = store
        self._may_run = may_run

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def get_due_jobs(self, now: datetime) -> Iterator[Any]:
        # This method must not be a generator: APScheduler catches job store errors only during this call, not while
        # it iterates over the result.
        return self._recheck(self._store.get_due_jobs(now))

    def _recheck(self, jobs: list[Any]) -> Iterator[Any]:
        for number, job in enumerate(jobs):
            # Another process may have paused or postponed the job meanwhile.
            present = job if number == 0 or is_private(self._store) else self._store.lookup_job(job.id)
            if not self._may_run():
                return
            if present is not None:
                yield present
