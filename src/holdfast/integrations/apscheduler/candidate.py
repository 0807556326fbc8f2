"""Leader election among several APScheduler schedulers, to decide which of them runs the jobs.

Each scheduler campaigns in a background thread.
"""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

import threading
import time
from datetime import UTC, datetime
from typing import Any

from ..._util.clock import monotonic, wall
from ..._util.messages import get_logger
from ...core.hand_over import HandOverRequest
from ...errors import AcquireTimeout, HoldfastError, LeaseLost, Misuse, StaleToken
from ...sync import Client, Election, Leadership, OpenCell
from .last_runs import LastRuns
from .modules import base, is_private

log = get_logger("holdfast.apscheduler")

RETRY_S = 1.0
"""How long to wait before the next attempt after the engine did not answer."""

WAIT_S = 10.0
"""The timeout, in seconds, for one attempt to become the leader. After the scheduler is shut down, its election thread
may go on waiting for up to this long.
"""

RESIGN_S = 2.0
"""How many seconds a scheduler's shutdown waits for its leadership to be released. Once it is released, another
scheduler can take over at once.
"""

LOOK_S = 0.25
"""The interval, in seconds, at which the leader polls shared job stores for jobs that other processes have added.

Such a job may be noticed late, so this interval is added to its misfire_grace_time.
"""

MAX_POLL_FRACTION = 0.05
"""The largest fraction of its time that the leading scheduler spends polling job stores for new jobs. If a store is
slow, the leader polls less often.
"""


class SchedulerCandidate:
    """An object that takes part in a leader election on behalf of one APScheduler scheduler. Only the winner runs jobs.

    It also saves when each in-memory job last ran, so that the next leader can continue the schedule.
    """

    def __init__(self, scheduler: Any, client: Client, election: Election) -> None:
        self._scheduler = scheduler
        self._client = client
        self._election = election
        self._leadership: Leadership | None = None
        self._has_led = False
        """Whether this scheduler has just been the leader, or still is. It is reset before the scheduler
        enters the election again.
        """
        self._last_runs = LastRuns()
        self._present: set[str] = set()
        """The ids of the scheduler's in-memory jobs. APScheduler drops those jobs at shutdown, so this copy is needed
        to save their last run times afterwards.
        """
        self._waits_since = monotonic()
        self._busy_at = -float("inf")
        """The last time at which another scheduler was known to be the leader, as a `monotonic` timestamp."""
        self._leads_since = 0.0
        """When this scheduler began to lead, in seconds since 1970."""
        self._gap_s = 0.0
        """For about how many seconds no scheduler was the leader, just before this one was elected. Time before this
        scheduler started is not counted.

        If a job became due before the election, its misfire grace time is extended by this amount.
        """
        self._private_gap_s = 0.0
        """The seconds to add to the misfire grace time of an in-memory job that became due before
        this scheduler was elected.

        This process cannot tell how long there was no leader before it started. So it allows at least twice
        the TTL of the leader's lock.
        """
        self._look_s = LOOK_S
        self._delay_s = 0.0
        """The seconds to add to each job's misfire grace time, so that APScheduler does not skip a job that
        this scheduler starts late.

        That can happen when starting the job failed and has to be retried. It can also happen when another process
        added the job, since this scheduler finds it only at the next poll.
        """
        self._is_stored = False
        """Whether the latest run times of all in-memory jobs have been saved on the lock server, where the
        next leader can read them.
        """
        self._next_check_at = 0.0
        """The time of the scheduler's next planned check for due jobs, in seconds since 1970. For a job that is due
        earlier, the scheduler has to be woken.
        """
        self._request: HandOverRequest | None = None
        """The request, if this scheduler has received one, to hand its leadership over to another scheduler."""
        self._news = threading.Event()
        self._closing = False
        self._thread = threading.Thread(target=self._run, name="holdfast-apscheduler", daemon=True)
        self._thread.start()

    # The methods below are for the APScheduler scheduler to call. They run on its threads, not on `self._thread`.

    @property
    def leads(self) -> bool:
        return self._leadership is not None and self._leadership.is_leader

    def close(self) -> None:
        """Resign, or stop waiting to be elected."""
        leads = self.leads
        self._closing = True
        self._news.set()
        if leads:
            # Wait until the background thread has resigned as leader. A standby process can then take over at once,
            # even if this program exits right away.
            self._thread.join(RESIGN_S)

    def note_change(self) -> None:
        """Report that the APScheduler scheduler was paused or resumed, or got a new job store. This wakes the
        background thread that handles its leader election.
        """
        self._news.set()

    def note_next_check(self, wait_s: float | None, failed: bool) -> None:
        """Record that APScheduler will next check for due jobs in ``wait_s`` seconds. None
        means that no check is planned.

        Pass ``failed=True`` if some due jobs did not start. They then get a longer ``misfire_grace_time``, so that
        APScheduler does not skip them as too late.
        """
        self._delay_s = RETRY_S if failed else 0.0
        if not failed:
            # All jobs that a failover delayed have now started. They no longer need `_gap_s`, the extra seconds by
            # which they were allowed to be late.
            self._gap_s = 0.0
        # We wake APScheduler early for any job that is due before this time. The 0.1 s margin leaves out jobs that are
        # due just before it wakes anyway.
        self._next_check_at = float("inf") if wait_s is None else wall() + wait_s - 0.1

    def note_run(self, job: Any, run_time: datetime) -> None:
        """Record that the in-memory APScheduler job ``job`` ran at ``run_time``. A background thread saves this time on
        the server, for whichever process takes over the schedule.
        """
        self._last_runs.note(job.id, run_time.timestamp())
        self._is_stored = False
        self._news.set()

    def allowed_delay_s(self, run_time: datetime, private: bool) -> float:
        """Return how many seconds to add to an APScheduler job's ``misfire_grace_time``, for the run due at
        ``run_time``. This keeps APScheduler from skipping a run that was delayed, for example by a failover.

        ``private`` is True for a job in an in-memory job store. After a failover, such a job may
        get more time than others.
        """
        if run_time.timestamp() >= self._leads_since:
            return self._delay_s
        return max(self._delay_s, self._private_gap_s if private else self._gap_s)

    def continue_schedule(self, job: Any) -> None:
        """Reschedule the APScheduler ``job`` after a failover. Its next run time is computed from when
        another process last ran it.
        """
        last = self._last_runs.take(job.id)
        if last is None or job.next_run_time is None:  # APScheduler sets no next run time for a paused job
            return
        now = datetime.now(UTC)
        due = job.trigger.get_next_fire_time(datetime.fromtimestamp(last, self._scheduler.timezone), now)
        if due is not None:
            job.modify(next_run_time=due)
        elif job.next_run_time <= now:
            # The job's schedule has no runs left, because another machine did the last one. Remove our overdue copy, or
            # it would run again. A copy that is not due yet is a new job with the same id, and stays.
            log.info(
                "removing the job %s from this scheduler, because its final run has already happened on "
                "another machine",
                job.id,
            )
            job.remove()

    def _on_hand_over(self, request: HandOverRequest) -> None:
        self._request = request
        self._news.set()

    # The following methods run in the background thread that takes part in the election.

    def _run(self) -> None:
        while not self._closing:
            if self._is_paused():
                # While this scheduler is paused, stay out of the election, so that another scheduler runs the jobs.
                self._wait()
                self._waits_since = monotonic()
                continue
            try:
                self._request = None
                with self._election.campaign(timeout_s=WAIT_S) as leadership:
                    self._lead(leadership)
                self._stay_out()
            except AcquireTimeout:
                self._busy_at = monotonic()
            except Misuse as wrong:
                if threading.main_thread().is_alive():
                    # Do not warn if the main thread has ended. In that case, the error only means that the program
                    # closed its client on exit.
                    log.warning(
                        "this scheduler runs no more jobs, because it had to leave the leader election after "
                        "an error: %s",
                        wrong,
                    )
                return
            except HoldfastError as trouble:
                log.warning(
                    "this scheduler cannot run jobs at the moment, and will try to become the leader again in %g s: %s",
                    RETRY_S,
                    trouble,
                )
                self._wait(RETRY_S)
            except Exception:
                # A job's trigger may raise anything. This thread must survive, or jobs might never run again.
                log.exception(
                    "because of an unexpected error (traceback below), this scheduler runs no jobs for now; "
                    "it will try to become the leader again in %g s",
                    RETRY_S,
                )
                self._wait(RETRY_S)
            finally:
                self._leadership = None
                if self._has_led:
                    self._has_led = False
                    self._waits_since = monotonic()

    def _lead(self, leadership: Leadership) -> None:
        if self._closing or self._is_paused():
            return
        cell = self._client.cell(f"{self._election.name}/jobs").open(leadership)
        self._last_runs.load(cell.value)
        ttl_s = leadership.remaining_s
        now = monotonic()
        self._gap_s = min(now - self._waits_since, now - self._busy_at + ttl_s)
        # Jobs could not run while there was no leader. Allow them to be that much late, or APScheduler would skip them.
        # We cannot tell how long there was no leader before this process started, so allow at least two lease TTLs.
        self._private_gap_s = max(self._gap_s, 2 * ttl_s)
        self._leads_since = wall()
        self._is_stored = False
        jobs = self._private_jobs()
        self._present = {job.id for job in jobs}
        for job in jobs:
            self.continue_schedule(job)
        leadership.on_lost(self._news.set)
        if leadership.can_hand_over:
            leadership.on_hand_over(self._on_hand_over)
        log.info(
            "this scheduler now runs the jobs of %s, as the elected leader (fencing token %d)",
            self._election.name,
            leadership.token,
        )
        self._leadership, self._has_led = leadership, True
        self._scheduler.wakeup()
        while leadership.is_leader and not (self._closing or self._is_paused() or self._request):
            if not self._is_stored:
                self._store_last_runs(cell)
            self._find_new_jobs()
            self._wait(None if self._is_stored and not self._stores(private=False) else self._look_s)
        self._finish_jobs(leadership, cell)

    def _finish_jobs(self, leadership: Leadership, cell: OpenCell) -> None:
        """Stop starting scheduled jobs, because this process is giving up the leadership.

        Save each job's last run time in ``cell``, a record on the server. If another process asked to take over, also
        wait for the running jobs.
        """
        # APScheduler holds `_jobstores_lock` while it starts due jobs and saves them. Take the lock, so that any such
        # work is finished before this scheduler stops acting as the leader.
        with self._scheduler._jobstores_lock:
            self._leadership = None
        if leadership.is_leader and not self._is_stored:
            self._store_last_runs(cell)
        if self._request is not None:
            log.info(
                "%s asks this scheduler to hand over the leadership of %s", self._request.owner, self._election.name
            )
            while leadership.is_leader and not self._closing and self._running_jobs():
                time.sleep(LOOK_S)

    def _running_jobs(self) -> int:
        return sum(sum(executor._instances.values()) for executor in [*self._scheduler._executors.values()])

    def _stay_out(self) -> None:
        """Wait before running for leader again, after this scheduler was asked to resign. The request to resign says
        how long to wait, in its field ``stay_out_s``.
        """
        until = monotonic() + (0.0 if self._request is None else self._request.stay_out_s)
        while not self._closing and (left_s := until - monotonic()) > 0:
            self._wait(left_s)

    def _store_last_runs(self, cell: OpenCell) -> None:
        """Save when each in-memory APScheduler job last ran, for use after a failover.

        The times are written to ``cell``, a record on the server. If the server has trouble, log a warning and
        leave the write for later.
        """
        # Set the flag before saving, not after. Meanwhile, another thread may run an APScheduler job and clear the flag
        # to ask for another save. We must not overwrite that request.
        self._is_stored = True
        record = b"{}"
        if self._stores(private=True):
            present = {job.id for job in self._private_jobs()}
            if self._scheduler.state != base.STATE_STOPPED:
                # A stopped APScheduler no longer lists its in-memory jobs. So update our set of job ids
                # only if it has not stopped.
                self._present = present
            record = self._last_runs.dump(self._present, self._client.capabilities.max_value_bytes)
        try:
            if record != (cell.value or b"{}"):
                cell.put(record)
        except (LeaseLost, StaleToken):
            raise
        except HoldfastError as trouble:
            # A failed write is not fatal. This scheduler is still the leader, so it keeps running jobs
            # and retries the write later.
            log.warning(
                "could not store the last run times of the scheduler's in-memory jobs; trying again soon: %s", trouble
            )
            self._is_stored = False

    def _stores(self, private: bool) -> list[Any]:
        return [store for store in [*self._scheduler._jobstores.values()] if is_private(store) is private]

    def _private_jobs(self) -> list[Any]:
        with self._scheduler._jobstores_lock:
            return [job for store in self._stores(private=True) for job in store.get_all_jobs()]

    def _find_new_jobs(self) -> None:
        """Check the shared job stores for jobs that other processes have added.

        If one of these jobs is due before the scheduler's next planned wake-up, wake the scheduler now.
        """
        if not self._scheduler._jobstores_lock.acquire(blocking=False):
            return  # The lock on the job stores is busy, so the scheduler is already checking them for due jobs.
        began = monotonic()
        try:
            for store in self._stores(private=False):
                due = store.get_next_run_time()
                if due is not None and due.timestamp() < self._next_check_at:
                    self._delay_s = self._look_s
                    self._scheduler.wakeup()
        except Exception as trouble:
            # No warning is needed here, because APScheduler logs one when it next uses the failing job store.
            log.debug("could not check the shared job stores for jobs that other processes have added: %s", trouble)
        finally:
            self._scheduler._jobstores_lock.release()
        self._look_s = max(LOOK_S, (monotonic() - began) / MAX_POLL_FRACTION)

    def _wait(self, timeout_s: float | None = None) -> None:
        """Sleep until another thread reports a change, or for at most ``timeout_s`` seconds. For example, APScheduler
        may have run a job or been paused.
        """
        self._news.wait(timeout_s)
        self._news.clear()

    def _is_paused(self) -> bool:
        return bool(self._scheduler.state == base.STATE_PAUSED)
