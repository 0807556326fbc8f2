"""Wrappers for APScheduler's job stores that check each due job again just before it starts.

APScheduler reads all due jobs at once, and then starts them one by one. With many jobs, that takes seconds. Meanwhile,
this scheduler may lose the leadership, or another process may change a job. After each start, APScheduler saves its own
copy of the job, which would undo such a change. The wrappers save only the next run time.
"""

import contextlib
from collections.abc import Callable, Iterator
from datetime import datetime
from typing import Any, override

from .modules import REDIS, is_private, module_of
from .rescheduling import StartedRun, reschedule


class NotRemoved(Exception):
    """Another process has changed or removed a job whose last run has just started."""


class JobStores(dict[str, Any]):
    """APScheduler's dict of job stores, whose due jobs start only while ``may_run()``.

    It acts as a plain dict unless ``is_processing()`` says that the calling thread is starting due jobs.
    """

    def __init__(self, stores: dict[str, Any], is_processing: Callable[[], bool], may_run: Callable[[], bool]) -> None:
        super().__init__(stores)
        self._is_processing = is_processing
        self.may_run = may_run
        self.started: StartedRun | None = None
        """The run of a shared job that APScheduler has just started. Its next write to the job store is for that."""

    @override
    def items(self) -> Any:
        if not self._is_processing():
            return super().items()
        return [(alias, _RecheckingStore(store, self)) for alias, store in super().items()]


class _RecheckingStore:
    """A job store that checks each due job again just before it starts."""

    def __init__(self, store: Any, stores: JobStores) -> None:
        self._store = store
        self._stores = stores

    def __getattr__(self, name: str) -> Any:
        return getattr(self._store, name)

    def get_due_jobs(self, now: datetime) -> Iterator[Any]:
        # This method must not be a generator: APScheduler catches job store errors only during this call, not while
        # it iterates over the result.
        store = self._store
        if module_of(store.get_due_jobs, store.lookup_job) == REDIS:
            due = store.redis.zrangebyscore(store.run_times_key, 0, now.timestamp(), withscores=True)
            return self._while_leading(self._look_up_in_redis(job_id, due_at, now) for job_id, due_at in due)
        # Another process may pause or postpone a job before its turn.
        return self._while_leading(
            job if number == 0 or is_private(store) else store.lookup_job(job.id)
            for number, job in enumerate(store.get_due_jobs(now))
        )

    def _look_up_in_redis(self, job_id: bytes, due_at: float, now: datetime) -> Any:
        """Return a due job, or None.

        The job store's ``get_due_jobs`` takes a job that is removed between its two reads for a broken one. It then
        deletes that id, even if a new job has it by then. So it is called only to remove a job that is really broken.
        """
        store = self._store
        with contextlib.suppress(Exception):
            job = store.lookup_job(job_id)
            if job is not None or store.redis.zscore(store.run_times_key, job_id) != due_at:
                return job
        store.get_due_jobs(now)
        return None

    def _while_leading(self, jobs: Iterator[Any]) -> Iterator[Any]:
        for job in jobs:
            if not self._stores.may_run():
                return
            if job is not None:
                yield job

    def update_job(self, job: Any) -> None:
        if (run := self._take_started()) is None:
            self._store.update_job(job)
        else:
            reschedule(self._store, run)

    def remove_job(self, job_id: str) -> None:
        if (run := self._take_started()) is None:
            self._store.remove_job(job_id)
        elif not reschedule(self._store, run):
            raise NotRemoved(job_id)  # otherwise APScheduler would tell its listeners of a removal

    def _take_started(self) -> StartedRun | None:
        run = self._stores.started
        self._stores.started = None
        return run
