"""The part of a scheduler that takes part in the election, in a thread of its own."""

# pyright: reportUnknownMemberType=false, reportUnknownVariableType=false

from __future__ import annotations

import threading
import time
from datetime import UTC, datetime
from typing import Any

from ...clock import monotonic, wall
from ...core.hand_over import HandOverRequest
from ...errors import AcquireTimeout, HoldfastError, LeaseLost, Misuse, StaleToken
from ...messages import get_logger
from ...sync import Client, Election, Leadership, OpenCell
from .last_runs import LastRuns
from .modules import base, is_private

log = get_logger("holdfast.apscheduler")

RETRY_S = 1.0
"""How long to wait before the next attempt after the engine did not answer."""

WAIT_S = 10.0
"""The timeout of one attempt to be elected. A scheduler that is shut down meanwhile notices it after this time."""

RESIGN_S = 2.0
"""For how long a scheduler that shuts down waits until the engine knows that it leads no more."""

LOOK_S = 0.25
"""How often the leader looks for jobs that other processes have added to a shared job store. Their runs may be late by
this time, beside their misfire_grace_time."""

LOOK_SHARE = 0.05
"""The greatest share of the time that the leader spends on that, if a job store is slow."""


class SchedulerCandidate:
    """Takes part in the election for one scheduler, and stores when the jobs in the scheduler's memory ran."""

    def __init__(self, scheduler: Any, client: Client, election: Election) -> None:
        self._scheduler = scheduler
        self._client = client
        self._election = election
        self._leadership: Leadership | None = None
        self._has_led = False
        """Whether the present attempt to lead has succeeded."""
        self._last_runs = LastRuns()
        self._present: set[str] = set()
        """The ids of the jobs in memory, as they were last seen while the scheduler ran."""
        self._waits_since = monotonic()
        self._busy_at = -float("inf")
        """When another scheduler was known to lead, on the clock `monotonic`."""
        self._leads_since = 0.0
        """When this scheduler began to lead, in seconds since 1970."""
        self._gap_s = 0.0
        """For how long nobody led before this scheduler did, while it was up."""
        self._private_gap_s = 0.0
        """The same for jobs in memory, also for the time before this process was started."""
        self._look_s = LOOK_S
        self._delay_s = 0.0
        """For how long due jobs may have been overlooked, or kept back by an error."""
        self._is_stored = False
        """Whether the engine has the last runs of all jobs in memory."""
        self._looks_at = 0.0
        """When the scheduler will look for due jobs by itself, in seconds since 1970."""
        self._request: HandOverRequest | None = None
        """A request that another scheduler should lead."""
        self._news = threading.Event()
        self._closing = False
        self._thread = threading.Thread(target=self._run, name="holdfast-apscheduler", daemon=True)
        self._thread.start()

    # -- called by the scheduler

    @property
    def leads(self) -> bool:
        return self._leadership is not None and self._leadership.is_leader

    def close(self) -> None:
        """Resign, or stop waiting to be elected."""
        leads = self.leads
        self._closing = True
        self._news.set()
        if leads:  # so that another scheduler leads at once, even if this program ends now
            self._thread.join(RESIGN_S)

    def note_change(self) -> None:
        """Note that the scheduler was paused or resumed, or has a new job store."""
        self._news.set()

    def note_next_look(self, wait_s: float | None, failed: bool) -> None:
        """Note after how many seconds the scheduler will look for due jobs again; None if it waits to be woken.

        ``failed`` says that it could not start all due jobs, so that the next ones may be late.
        """
        self._delay_s = RETRY_S if failed else 0.0
        if not failed:
            self._gap_s = 0.0  # All jobs that fell due while nobody led have been started.
        # Less a tenth, since the scheduler always looks a moment after the next job is due.
        self._looks_at = float("inf") if wait_s is None else wall() + wait_s - 0.1

    def note_run(self, job: Any, run_time: datetime) -> None:
        """Note a run of a job that only this process has in its memory."""
        self._last_runs.note(job.id, run_time.timestamp())
        self._is_stored = False
        self._news.set()

    def allowed_delay_s(self, run_time: datetime, private: bool) -> float:
        """Return by how many seconds a run may be late because nobody led, or nobody knew of the job.

        APScheduler would count such runs as missed, although some scheduler was up.
        """
        if run_time.timestamp() >= self._leads_since:
            return self._delay_s
        return max(self._delay_s, self._private_gap_s if private else self._gap_s)

    def continue_schedule(self, job: Any) -> None:
        """Set the next run time of a job as if this process had run the earlier leaders' jobs."""
        last = self._last_runs.take(job.id)
        if last is None or job.next_run_time is None:  # None: the job is paused
            return
        now = datetime.now(UTC)
        due = job.trigger.get_next_fire_time(datetime.fromtimestamp(last, self._scheduler.timezone), now)
        if due is not None:
            job.modify(next_run_time=due)
        elif job.next_run_time <= now:  # With a later date, it is a new job with an id that was used before.
            log.info("the job %s has run on another machine, and does not run again", job.id)
            job.remove()

    def _on_hand_over(self, request: HandOverRequest) -> None:
        self._request = request
        self._news.set()

    # -- the thread

    def _run(self) -> None:
        while not self._closing:
            if self._is_paused():
                # Another scheduler has to run the jobs.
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
                if threading.main_thread().is_alive():  # Otherwise the program ends, and has closed the client.
                    log.warning("this scheduler runs no more jobs: %s", wrong)
                return
            except HoldfastError as trouble:
                log.warning("this scheduler runs no jobs, and tries again in %g s: %s", RETRY_S, trouble)
                self._wait(RETRY_S)
            except Exception:  # For example from a trigger. Without this thread, nobody might run jobs any more.
                log.exception("this scheduler runs no jobs, and tries again in %g s", RETRY_S)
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
        # The last run of a private job is stored, so it is known which ones fell due before this process was started.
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
        log.info("this scheduler now runs the jobs of %s (token %d)", self._election.name, leadership.token)
        self._leadership, self._has_led = leadership, True
        self._scheduler.wakeup()
        while leadership.is_leader and not (self._closing or self._is_paused() or self._request):
            if not self._is_stored:
                self._store_last_runs(cell)
            self._find_new_jobs()
            self._wait(None if self._is_stored and not self._stores(private=False) else self._look_s)
        self._finish_jobs(leadership, cell)

    def _finish_jobs(self, leadership: Leadership, cell: OpenCell) -> None:
        """Start no more jobs, and store which ones were started. After a request to hand over, wait until they end."""
        with self._scheduler._jobstores_lock:  # The scheduler holds it until it has stored the jobs that it started.
            self._leadership = None
        if leadership.is_leader and not self._is_stored:
            self._store_last_runs(cell)
        if self._request is not None:
            log.info("%s asks this scheduler to hand over %s", self._request.owner, self._election.name)
            while leadership.is_leader and not self._closing and self._running_jobs():
                time.sleep(LOOK_S)

    def _running_jobs(self) -> int:
        return sum(sum(executor._instances.values()) for executor in [*self._scheduler._executors.values()])

    def _stay_out(self) -> None:
        """Do not take part in the election for as long as the last request to hand over says."""
        until = monotonic() + (0.0 if self._request is None else self._request.stay_out_s)
        while not self._closing and (left_s := until - monotonic()) > 0:
            self._wait(left_s)

    def _store_last_runs(self, cell: OpenCell) -> None:
        """Store when the jobs in memory ran last. If the engine cannot be reached, this has to be tried again."""
        self._is_stored = True  # before the record is made, since another run may come at any time
        record = b"{}"
        if self._stores(private=True):
            present = {job.id for job in self._private_jobs()}
            if self._scheduler.state != base.STATE_STOPPED:  # A shutdown removes all jobs from memory.
                self._present = present
            record = self._last_runs.dump(self._present, self._client.capabilities.max_value_bytes)
        try:
            if record != (cell.value or b"{}"):
                cell.put(record)
        except (LeaseLost, StaleToken):
            raise
        except HoldfastError as trouble:  # The scheduler goes on for as long as it has the lease.
            log.warning("it was not stored which jobs ran last; trying again soon: %s", trouble)
            self._is_stored = False

    def _stores(self, private: bool) -> list[Any]:
        return [store for store in [*self._scheduler._jobstores.values()] if is_private(store) is private]

    def _private_jobs(self) -> list[Any]:
        with self._scheduler._jobstores_lock:
            return [job for store in self._stores(private=True) for job in store.get_all_jobs()]

    def _find_new_jobs(self) -> None:
        """Wake the scheduler if another process has added a job that is due before the scheduler looks again."""
        if not self._scheduler._jobstores_lock.acquire(blocking=False):
            return  # The scheduler is looking itself.
        began = monotonic()
        try:
            for store in self._stores(private=False):
                due = store.get_next_run_time()
                if due is not None and due.timestamp() < self._looks_at:
                    self._delay_s = self._look_s
                    self._scheduler.wakeup()
        except Exception as trouble:  # The scheduler itself logs a warning when it next needs the job store.
            log.debug("looking for new jobs failed: %s", trouble)
        finally:
            self._scheduler._jobstores_lock.release()
        self._look_s = max(LOOK_S, (monotonic() - began) / LOOK_SHARE)

    def _wait(self, timeout_s: float | None = None) -> None:
        """Wait until there is news: a run, or a change of the scheduler's state or of its job stores."""
        self._news.wait(timeout_s)
        self._news.clear()

    def _is_paused(self) -> bool:
        return bool(self._scheduler.state == base.STATE_PAUSED)
