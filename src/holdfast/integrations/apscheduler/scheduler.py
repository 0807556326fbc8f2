"""The mixin for APScheduler's schedulers. No other file uses APScheduler's private names."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false, reportUnknownArgumentType=false

import contextlib
import threading
from datetime import datetime, timedelta
from functools import partial
from types import SimpleNamespace
from typing import Any

from ..._runtime.threads import drive
from ..._util.clock import monotonic
from ...errors import HoldfastError, Unsupported, install_command
from ...sync import Client
from .candidate import RETRY_S, SchedulerCandidate, SchedulerParts, log
from .due_jobs import JobStores, NotRemoved
from .late_runs import with_grace
from .modules import base, events, is_private, jobstores
from .rescheduling import StartedRun
from .triggers import is_same_trigger

ASK_S = 5.0
"""How long it is remembered whether another scheduler leads. This saves requests when many jobs are added."""

type Run = tuple[str, str, datetime]
"""The job store, the job's id, and the time for which the run was scheduled."""

for _name in ("_process_jobs", "_lookup_executor", "_real_add_job"):
    # If APScheduler did not call the overrides, every scheduler would run the jobs.
    if not hasattr(base.BaseScheduler, _name):
        raise Unsupported(f"this version of APScheduler has no {_name}: {install_command('apscheduler')}")


class LeaderOnly(base.BaseScheduler):  # type: ignore[misc]
    """A mixin for the schedulers of APScheduler 3: of several processes, only the elected leader runs the jobs.

    Put it before the scheduler's class:

        class Scheduler(LeaderOnly, BackgroundScheduler): ...

        scheduler = Scheduler(holdfast.connect(url), "jobs", timezone="UTC")

    ``client`` is a blocking holdfast client, and ``name`` is the name of the election. Each application needs its own
    name. ``pause()`` gives up the leadership, so a process that only adds jobs uses ``start(paused=True)``.

    **Failover.** If the leader dies, another scheduler takes over when its lease expires: after ``ttl_s`` seconds, or
    later on etcd and ZooKeeper. The default is 15, or follows from ZooKeeper's session timeout.

    - A job that becomes due during a failover or a recovery delay runs late. A run that becomes due while all
      schedulers are down is missed, unless ``misfire_grace_time`` covers the delay.
    - A job can start twice if the leader fails within milliseconds of starting it. A job that a crash interrupts is not
      restarted.
    - A leader that was paused for longer than ``ttl_s`` starts no new jobs, but its running jobs can overlap with those
      of the new leader. Fence their writes.

    **Jobs in memory.** With APScheduler's default job store, all processes must add the same jobs, with the same
    ``id``. Their last run times are saved on the engine, so that the next leader continues from there. On etcd and
    ZooKeeper, the times of about 10,000 jobs fit, and further jobs restart their schedule under each leader. A job with
    a ``date`` trigger does not run again under the same ``id``; holdfast remembers the last 500 of these.

    **Jobs in a database.** All processes must share one job store, or each new leader repeats the jobs in its own copy.
    Any process may add, pause, change or remove jobs, even while the engine is down. The leader saves only a job's next
    run time, so it does not undo such changes. A run that is just starting still takes place, and ``modify_job`` at
    that moment can repeat it.

    The leader's write is atomic in the job stores for Redis and MongoDB, in SQLAlchemy's on PostgreSQL, MySQL, MariaDB
    and SQLite, and in django-apscheduler's except on SQLite. In any other job store, the leader reads the job again
    just before it writes, and **a change between these two requests is lost**. That also holds for a subclass with its
    own ``update_job`` or ``remove_job``, a Redis that forbids scripts, a Redis Cluster with the store's two keys in
    different slots, and MongoDB with ``w=0``.
    """

    def __init__(
        self, client: Client, name: str, *config: Any, ttl_s: float | timedelta | None = None, **options: Any
    ) -> None:
        self._client = client
        self._election = client.election(name, ttl_s)
        self._candidate: SchedulerCandidate | None = None
        self._processing_thread = 0
        """The id of the thread that is currently submitting due jobs, or 0 if no thread is."""
        self._last_run: Run | None = None
        self._not_stored: Run | None = None
        """The last run that was started before the job store failed. It may still be listed as due, and must not
        repeat.
        """
        self._asked_at = -float("inf")
        self._another_leads = False
        super().__init__(*config, **options)
        self._jobstores: JobStores = JobStores(self._jobstores, self._is_processing, self._may_run)
        self.add_listener(self._on_start, events.EVENT_SCHEDULER_STARTED)
        self.add_listener(self._on_shutdown, events.EVENT_SCHEDULER_SHUTDOWN)
        changes = events.EVENT_SCHEDULER_PAUSED | events.EVENT_SCHEDULER_RESUMED | events.EVENT_JOBSTORE_ADDED
        self.add_listener(self._on_change, changes)
        self.add_listener(self._on_job_added, events.EVENT_JOB_ADDED)

    def start(self, *args: Any, **options: Any) -> None:
        """Start the scheduler, also during an outage. Raises `Misuse` if the engine is a Redis that may evict keys."""
        drive(self._client.session.refuse_evicting_server())
        super().start(*args, **options)

    def remove_job(self, job_id: str, jobstore: str | None = None) -> None:
        """Remove a job, as APScheduler's own method does."""
        with contextlib.suppress(NotRemoved):
            if jobstore is not None and self._is_processing() and self.state == base.STATE_STOPPED:
                # Once stopped, APScheduler no longer removes finished jobs from their job store. Remove this one
                # directly, or another scheduler that shares the store would find it there.
                dict(self._jobstores.items())[jobstore].remove_job(job_id)
            else:
                super().remove_job(job_id, jobstore)

    def _is_processing(self) -> bool:
        return self._processing_thread == threading.get_ident()

    def _may_run(self) -> bool:
        return self._candidate is not None and self._candidate.leads and self.state != base.STATE_STOPPED

    def _process_jobs(self) -> float | None:
        """Start the due jobs if this scheduler leads. Return the seconds until the next, or None to sleep
        until woken.
        """
        candidate = self._candidate
        if candidate is None or not self._may_run():
            return None
        wait_s: float | None
        self._processing_thread = threading.get_ident()
        try:
            wait_s = super()._process_jobs()
            self._not_stored = None
        except Exception as trouble:
            # An error would end APScheduler's thread, and this process would stay the leader without running any jobs.
            if isinstance(trouble, jobstores.JobLookupError) and self._not_stored is None:
                log.info(
                    "APScheduler could not update a due job, because another process had just removed it; "
                    "continuing with the other jobs: %s",
                    trouble,
                )
                wait_s = 0.0
            else:
                log.exception(
                    "could not read or update the due jobs in a job store; this scheduler tries again in %g s", RETRY_S
                )
                wait_s = RETRY_S
            self._not_stored = self._last_run
        finally:
            self._processing_thread = 0
            self._jobstores.started = None
        candidate.note_next_check(wait_s, failed=self._not_stored is not None)
        return wait_s

    def _lookup_executor(self, alias: str) -> Any:
        executor = super()._lookup_executor(alias)
        if not self._is_processing():
            return executor
        return SimpleNamespace(submit_job=partial(self._submit, executor))

    def _submit(self, executor: Any, job: Any, run_times: list[datetime]) -> None:
        """Start a due job, unless this run has started before. It may be as late as the election has made it."""
        candidate = self._candidate
        private = is_private(self._jobstores.get(job._jobstore_alias))
        if candidate is not None and private:
            candidate.note_run(job, run_times[-1])
        self._last_run = (job._jobstore_alias, job.id, run_times[-1])
        try:
            if self._last_run != self._not_stored:
                delay_s = 0.0 if candidate is None else candidate.allowed_delay_s(run_times[0], private)
                executor.submit_job(with_grace(job, delay_s), run_times)
        finally:
            # This comes last, since an executor may run the job in this thread, and the job may remove other jobs.
            if not private:
                self._jobstores.started = StartedRun(
                    job, due_at=job.next_run_time, last_at=run_times[-1], started_at=datetime.now(self.timezone)
                )

    def _real_add_job(self, job: Any, jobstore_alias: str, replace_existing: bool) -> None:
        if replace_existing and self.state == base.STATE_STOPPED and not hasattr(job, "next_run_time"):
            self._keep_next_run_time(job, self._jobstores.get(jobstore_alias))
        super()._real_add_job(job, jobstore_alias, replace_existing)

    def _keep_next_run_time(self, job: Any, jobstore: Any) -> None:
        """Keep a shared job's next run time, which each process that starts and adds the job would reset."""
        if jobstore is None or is_private(jobstore):
            return
        stored = jobstore.lookup_job(job.id)
        if stored is not None and is_same_trigger(job.trigger, stored.trigger) and self._does_another_lead():
            job.next_run_time = stored.next_run_time

    def _does_another_lead(self) -> bool:
        if monotonic() - self._asked_at > ASK_S:
            try:
                self._another_leads = self._election.leader() is not None
            except HoldfastError as trouble:
                log.warning(
                    "cannot find out whether another scheduler runs the jobs, so assuming that one does; to "
                    "avoid disturbing its schedule, adding a saved job again with the same trigger will not "
                    "reset its next run time: %s",
                    trouble,
                )
                self._another_leads = True
            self._asked_at = monotonic()
        return self._another_leads

    def _on_start(self, _: object) -> None:
        parts = SchedulerParts(self._jobstores, self._jobstores_lock, self._running_jobs)
        self._candidate = SchedulerCandidate(self, parts, self._client, self._election)

    def _running_jobs(self) -> int:
        return sum(sum(executor._instances.values()) for executor in [*self._executors.values()])

    def _on_shutdown(self, _: object) -> None:
        if self._candidate is not None:
            self._candidate.close()
            self._candidate = None

    def _on_change(self, _: object) -> None:
        if self._candidate is not None:
            self._candidate.note_change()

    def _on_job_added(self, event: Any) -> None:
        if self._candidate is not None and is_private(self._jobstores.get(event.jobstore)):
            job = self.get_job(event.job_id, event.jobstore)
            if job is not None:
                self._candidate.continue_schedule(job)
