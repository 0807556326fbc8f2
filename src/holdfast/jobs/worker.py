"""The worker threads of a batch job (`holdfast each`). They run the user's command for each input item, and
record whether it succeeded.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Sequence

from ..chance import chance
from ..errors import LeaseLost, OutcomeUnknown, StaleToken, Unavailable
from ..messages import get_logger
from ..numbers import count
from .command import JobCommand
from .earlier_failures import EarlierFailures, ItemAction
from .items import JobItem
from .partition import OwnedPartition
from .partitions import RELOAD_S, OwnedPartitions, WorkerTask
from .printing import OutputPrinter
from .records import JobRecords
from .report import JobSettings, JobSummary
from .running_command import CommandOutcome, RunningCommand

log = get_logger("holdfast.each")

RETRY_MIN_S = 0.2
RETRY_MAX_S = 10.0
"""The delay before a failed job item is retried starts at `RETRY_MIN_S` seconds. It doubles with
each try, up to `RETRY_MAX_S`.
"""

WAIT_S = 0.5
"""How many seconds to postpone a previously failed job item, while it is still undecided
whether to retry or skip it.
"""

LEFT_OUT = "left out of this run, since this item failed before and is no longer in the input"


class ItemRunner:
    """Runs the user's command for each input item of a batch job, and records the outcomes. All worker threads of a
    process share one instance.

    ``tell`` shows a message to the user. ``wake`` makes the main thread check the job's state. If ``printer`` is None,
    the command's output is not captured.
    """

    def __init__(
        self,
        records: JobRecords,
        command: JobCommand,
        settings: JobSettings,
        partitions: OwnedPartitions,
        summary: JobSummary,
        tell: Callable[[str], None],
        wake: Callable[[], None],
        printer: OutputPrinter | None,
    ) -> None:
        self.is_unused = True  # True until the user's command is first run.
        self.earlier = EarlierFailures()
        # Maps item id to exit code, for each input item whose failure aborted the batch job. An entry is removed when
        # it is saved on the server.
        self.stopped_by: dict[str, int] = {}
        self._records = records
        self._command = command
        self._settings = settings
        self._partitions = partitions
        self._summary = summary
        self._summary_lock = threading.Lock()
        self._tell = tell
        self._wake = wake
        self._printer = printer

    def work(self) -> None:
        """Run one worker thread of a batch job until this process stops working on the job. The thread fetches input
        items from the server, and runs the user's command for them.
        """
        while (task := self._partitions.next_task(self._command.batch, self._command.room)) is not None:
            try:
                if task.items:
                    self._run(task)
                else:
                    self._load(task.partition)
            finally:
                self._partitions.task_done(task.partition)
                if self._partitions.idle:
                    self._wake()

    def _load(self, part: OwnedPartition) -> None:
        items: list[JobItem] | None = []
        try:
            # Check that the batch job is still running before taking over a partition of its items. The previous owner
            # may have just stopped the job because an item failed. Without this check, that item would run again.
            if part.is_open or not self._is_stopped():
                items = part.load(self._partitions.state)
        except (StaleToken, LeaseLost):
            self._partitions.discard(part)
        except (Unavailable, OutcomeUnknown) as trouble:
            what = "cannot load partition %d of job %s, trying again in %g s: %s"
            log.warning(what, part.partition, self._records.job, RELOAD_S, trouble)
            items = None
        self._partitions.loaded(part, items)

    def _is_stopped(self) -> bool:
        state = self._records.state()
        stopped = state is not None and state.session == self._partitions.state.session and bool(state.stop)
        if stopped:
            self._wake()
        return stopped

    def _run(self, task: WorkerTask) -> None:
        """Run the user's command for the batch job items in ``task``, and record the outcome. If the command fails and
        has retries left, schedule a retry instead.
        """
        part, items, tries = task
        items = [one for one in items if self._is_wanted(part, one, tries)]
        outcome = self._outcome(part, items, tries) if items else None
        if outcome is None or outcome.stopped:
            return
        if outcome.code == 0:
            self._record(part, items, tries + 1, outcome)
            if outcome.note:
                self._report_lost_output(items, outcome)
        elif tries < self._settings.retry:
            pause_s = min(RETRY_MAX_S, RETRY_MIN_S * 2**tries) * (0.5 + chance.random() / 2)
            self._partitions.retry(part, items, tries + 1, pause_s)
        else:
            for one in items:
                self._fail(part, one, tries + 1, outcome)

    def _is_wanted(self, part: OwnedPartition, item: JobItem, tries: int) -> bool:
        """Return whether a batch job should run ``item`` now. Only an item that failed in an earlier run can get False.

        This method requeues such an item while its retry is undecided. If it will not be retried, this
        method records it as failed.
        """
        action = self.earlier.action(item)
        if action is ItemAction.WAIT:
            self._partitions.retry(part, [item], tries, WAIT_S)
        elif action is ItemAction.LEAVE_OUT:
            self._tell(f"{item.text!r} is {LEFT_OUT}")
            self._list_as_dead(part, item, 0, CommandOutcome(self.earlier.code(item), note=LEFT_OUT))
        return action is ItemAction.RUN

    def _outcome(self, part: OwnedPartition, items: Sequence[JobItem], tries: int) -> CommandOutcome | None:
        """Run the user's command once for ``items`` of a batch job, print its output, and return the outcome.

        Return None without running it if this process is stopping, or is no longer responsible for these items.
        """
        command = RunningCommand(self._command)
        self._partitions.commands[command] = part
        try:
            if self._partitions.stopping or part.closing or part.lost:
                return None
            self.is_unused = False
            lines = [one.line for one in items]
            environment = {"HOLDFAST_TOKEN": str(part.lease.token), "HOLDFAST_JOB": self._records.job}
            if self._printer is None:
                return command.run(lines, environment)
            with self._printer.capturing() as output:
                outcome = command.run(lines, environment, output.stdout.entry, output.stderr.entry)
                is_last = not outcome.stopped and (outcome.code == 0 or tries >= self._settings.retry)
                self._printer.show(output, items, is_last=is_last)
                return outcome
        finally:
            del self._partitions.commands[command]

    def _report_lost_output(self, items: Sequence[JobItem], outcome: CommandOutcome) -> None:
        """Tell the user that ``items`` of a batch job were processed, but their output was lost. Stop the job unless
        the setting ``keep_going`` is on.
        """
        why = f"CMD has run for {len(items)} items, from {items[0].text!r} on, but {outcome.note}"
        self._tell(why)
        with self._summary_lock:
            self._summary.without_output += len(items)
        if not self._settings.keep_going:
            self._stop(why)

    def _record(self, part: OwnedPartition, items: Sequence[JobItem], tries: int, outcome: CommandOutcome) -> None:
        """Mark ``items`` of a batch job as completed on the server, and update this process's statistics.

        If this process has lost its lease on the items, the server refuses the write, and they may be run again.
        """
        left = len(items)
        try:
            for recorded in part.record(items, outcome, tries):
                left -= recorded
                with self._summary_lock:
                    self._summary.done += recorded
                    self._summary.taken_over += recorded if part.inherited else 0
            with self._summary_lock:
                self._summary.cut += len(outcome.cut)
        except (StaleToken, LeaseLost) as refused:
            log.info(
                "%d completed items of job %s were not recorded and may be run again, because this process "
                "has lost its lease on them: %s",
                left,
                self._records.job,
                refused,
            )
            with self._summary_lock:
                self._summary.refused += left
            self._partitions.discard(part)

    def _fail(self, part: OwnedPartition, item: JobItem, tries: int, outcome: CommandOutcome) -> None:
        """Handle an item of a batch job that has failed permanently. If ``keep_going`` is set, put it on the job's
        dead-letter list; otherwise stop the job.
        """
        why = f"{item.text!r} failed with exit code {outcome.code} after {count(tries, 'try', 'tries')}"
        why += f": {outcome.note}" if outcome.note else ""
        self._tell(why)
        if self._settings.keep_going:
            self._list_as_dead(part, item, tries, outcome)
            return
        note = {"note": outcome.note} if outcome.note else {}
        record = {"code": outcome.code, "attempts": tries, "member": self._summary.member, **note}
        with self._summary_lock:
            self._summary.failures.append({**item.to_dict(), **record})
            self.stopped_by[item.id] = outcome.code
        self._stop(why)

    def _list_as_dead(self, part: OwnedPartition, item: JobItem, tries: int, outcome: CommandOutcome) -> None:
        """Put a failed ``item`` on a batch job's dead-letter list. The write is skipped if this process has lost its
        lease on the item's partition ``part``.
        """
        try:
            part.fail(item, outcome, tries)
        except (StaleToken, LeaseLost):
            self._partitions.discard(part)

    def _stop(self, why: str) -> None:
        """Mark the batch job as failed for the reason ``why``, and start no more work in this process. The main thread
        then tells the other worker processes to stop.
        """
        with self._summary_lock:
            self._summary.why = self._summary.why or why
            self._summary.status = "failed"
        self._partitions.stop()
        self._wake()
