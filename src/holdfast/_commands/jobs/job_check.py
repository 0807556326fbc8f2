"""Checks whether a job has anything to run, before a process joins it."""

from __future__ import annotations

from collections.abc import Callable

from ..._util.clock import monotonic
from ..._util.numbers import count
from ..._util.thread_queue import ThreadQueue
from .command import JobCommand
from .job_input import JobInput
from .publishing import is_published
from .records import JobRecords
from .report import JobSettings, JobSummary
from .results import dead_items
from .state import JobCounters, JobState
from .summary import summarize
from .waiting import wait_for_others


class JobCheck:
    """One process's check, which fills in ``summary`` if there is nothing to run."""

    def __init__(
        self,
        records: JobRecords,
        command: JobCommand,
        settings: JobSettings,
        given: JobInput,
        summary: JobSummary,
        wake: ThreadQueue[None],
        is_interrupted: Callable[[], bool],
        tell: Callable[[str], None],
    ) -> None:
        self.retries_dead = settings.retry_dead
        self._records = records
        self._command = command
        self._settings = settings
        self._given = given
        self._summary = summary
        self._wake = wake
        self._is_interrupted = is_interrupted
        self._tell = tell
        self._seen: JobState | None = None

    def has_work(self) -> bool:
        """Return whether there is work, after waiting up to ``settings.wait_s`` for another process to bring some."""
        if self._is_interrupted():
            return False
        is_idle = self._is_idle()
        if is_idle and (self._summary.status == "nothing to do" or self._settings.wait_finished):
            is_idle = not self._wait()
        if not is_idle:
            self._summary.status, self._summary.why = "finished", ""
            self._summary.failures.clear()
        return not is_idle

    def _is_idle(self) -> bool:
        """Return whether the job has no unfinished items, and this process no new ones."""
        state = self._seen = self._records.state()
        if state is None:
            self._summary.status = "nothing to do"
            return not self._given
        if (self._settings.again and self._given) or self._records.publishers().members():
            return False
        self._records.check_partitions(state, self._settings.partitions)
        counters = self._records.count(state)
        if counters.failed and self._input_has_skipped_items():
            self.retries_dead = True
        if counters.unfinished or (self.retries_dead and counters.failed):
            return False
        if not self._given.is_complete or not is_published(self._records, state, counters, self._given):
            return False
        self._summary.done_before = counters.done
        self.report_finished(state, counters)
        return True

    def _input_has_skipped_items(self) -> bool:
        """Return whether the input brings back a failed item that an earlier run has left out."""
        return self._given.is_complete and any(
            record["attempts"] == 0 and self._given.has(one.id) for one, record in dead_items(self._records)
        )

    def _wait(self) -> bool:
        """Wait for items. Return False on timeout, or if others have already run them."""
        until = monotonic() + self._settings.wait_s
        if self._settings.wait_s > 0:
            self._tell(
                f"job {self._records.job!r} has nothing to run: waiting for another process to add items "
                "(--wait sets how long)"
            )
        while wait_for_others(self._records, self._seen, until, self._wake, self._is_interrupted):
            if not self._is_idle():
                return True
            if self._summary.status != "nothing to do":
                # Items have come, and are already done.
                break
        return False

    def report_finished(self, state: JobState, counters: JobCounters) -> None:
        """Explain in the summary why nothing was run."""
        summary = self._summary
        summary.status = "finished before" if counters.items else "nothing to do"
        summarize(summary, self._records, state, counters, self._given.has if self._given else None)
        if self._settings.again and not self._given:
            summary.why = (
                "nothing was run or deleted: --again needs input items; supply the items to run the job "
                "again from scratch"
            )
        elif counters.items:
            is_another = self._records.notes(state).has_other_command(self._command.digest)
            by_whom = ", by another CMD" if is_another else ""
            done = count(counters.done, "item was", "items were")
            failed = f", and {summary.failed} failed" if summary.failed else ""
            summary.why = f"nothing was run: {done} already done{by_whom}{failed}; use --again to rerun the whole job"
