"""The worker threads of a job, which run the command for its items and record the outcomes."""

import math
import threading
from collections.abc import Callable, Mapping, Sequence
from functools import partial

from ..._util.chance import chance
from ..._util.messages import get_logger
from ..._util.numbers import count
from ..._util.pauses import GrowingPause
from ...errors import LeaseLost, OutcomeUnknown, StaleToken, Unavailable
from ..processes.environment import as_word
from .command import JobCommand
from .in_order import OrderedPartitions
from .items import JobItem, quoted
from .partition import OwnedPartition
from .partitions import RELOAD_S, OwnedPartitions, PrintTurn, WorkerTask
from .printing import OutputPrinter
from .records import JobRecords
from .report import JobSettings, JobSummary
from .running_command import CommandOutcome, RunningCommand

log = get_logger("holdfast.each")

RETRY_MIN_S = 0.2
RETRY_MAX_S = 10.0
"""The delay before a retry doubles with each try, between these bounds."""

WAIT_S = 0.5
"""How long an item that failed in an earlier run is postponed while its retry is undecided."""

LEFT_OUT = "left out of this run, since this item failed before and is no longer in the input"


class ItemRunner:
    """What all worker threads of a process share.

    ``tell`` shows a message, and ``wake`` makes the main thread check the job. Without a ``printer``, output is not
    captured.
    """

    def __init__(
        self,
        *,
        records: JobRecords,
        command: JobCommand,
        settings: JobSettings,
        partitions: OwnedPartitions,
        summary: JobSummary,
        tell: Callable[[str], None],
        wake: Callable[[], None],
        printer: OutputPrinter | None,
    ) -> None:
        self._records = records
        self._command = command
        self._settings = settings
        self._partitions = partitions
        self._summary = summary
        self._tell = tell
        self._wake = wake
        self._printer = printer
        self.is_unused = True  # until the command is first run
        # The exit codes of the items that stopped the job, by id: in earlier runs, and here until they are stored.
        self.stopped_before: Mapping[str, int] = {}
        self.stopped_by: dict[str, int] = {}
        # The failed items that are no longer in the input. None until all input is published.
        self.left_out: frozenset[str] | None = None
        self._summary_lock = threading.Lock()

    def work(self) -> None:
        """Run one worker thread until this member stops."""
        while (task := self._partitions.next_task(self._command.batch, self._command.room)) is not None:
            if task.items:
                self._run(task)
            else:
                self._load(task.partition)
            if task.turn is not None and isinstance(self._partitions, OrderedPartitions):
                self._partitions.end_turn(task.turn)
            else:
                self._partitions.task_done(task.partition)
            if self._partitions.idle:
                self._wake()

    def _load(self, part: OwnedPartition) -> None:
        items: list[JobItem] | None = []
        try:
            # The previous owner may have just stopped the job because an item failed, and that item must not run again.
            if part.is_open or not self._is_stopped():
                items = part.load(self._partitions.state)
        except StaleToken, LeaseLost:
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
        """Run a task's items, and settle them or schedule a retry. A task with a turn is retried here instead."""
        part, items, tries, turn = task
        items = [item for item in items if self._is_wanted(part, item, tries)]
        while items and (outcome := self._run_once(part, items, tries, turn)) is not None:
            if not outcome.stopped:
                tries += 1
            if outcome.stopped:  # Its lease may have been renewed after all.
                pause_s = WAIT_S
            elif outcome.code and tries <= self._settings.retry and not outcome.too_long:
                self._tell(f"{_failure(items, outcome)}; trying again")
                pause_s = GrowingPause(RETRY_MIN_S, RETRY_MAX_S).jittered_s(tries - 1, chance.random())
            elif turn is not None and self._is_final(outcome, tries):
                turn.record = partial(self._settle, part, items, tries, outcome)
                return
            else:
                self._settle(part, items, tries, outcome)
                return
            if turn is None:
                self._partitions.retry(part, items, tries, pause_s)
                return
            self._partitions.pause(pause_s)  # The item keeps its turn.

    def _is_final(self, outcome: CommandOutcome, tries: int) -> bool:
        """Return whether the outcome of try number ``tries`` is recorded, so that its items do not run again."""
        is_dead = self._settings.keep_going and (tries > self._settings.retry or outcome.too_long)
        return not outcome.stopped and (outcome.code == 0 or is_dead)

    def _settle(self, part: OwnedPartition, items: Sequence[JobItem], tries: int, outcome: CommandOutcome) -> None:
        if outcome.code:
            for item in items:
                self._fail(part, item, tries, outcome)
            return
        self._record(part, items, tries, outcome)
        if outcome.note:
            self._report_lost_output(items, outcome)

    def _is_wanted(self, part: OwnedPartition, item: JobItem, tries: int) -> bool:
        """Return whether to run ``item`` now.

        The user may have removed an item that failed in an earlier run. So it is postponed until all input is read, and
        listed as dead if it is not there.
        """
        if item.position < math.inf or not (item.failed or item.id in self.stopped_before):
            return True
        if (left_out := self.left_out) is None:
            self._partitions.retry(part, [item], tries, WAIT_S)
            return False
        if item.id in left_out:
            self._tell(f"{quoted(item.text)} is {LEFT_OUT}")
            self._list_as_dead(part, item, 0, CommandOutcome(self.stopped_before.get(item.id, 1), note=LEFT_OUT))
        return item.id not in left_out

    def _run_once(
        self, part: OwnedPartition, items: Sequence[JobItem], tries: int, turn: PrintTurn | None
    ) -> CommandOutcome | None:
        """Run the command once and print its output. Return None instead if the member or the partition is closing."""
        command = RunningCommand(self._command, part.lease)
        # The command is listed before the check below. Whoever stops commands sets a flag first, and then goes through
        # the list. So either it finds this command, or the check sees its flag.
        self._partitions.commands[command] = part
        try:
            if self._partitions.stopping or part.closing or part.lost:
                return None
            self.is_unused = False
            lines = [item.line for item in items]
            environment = {"HOLDFAST_TOKEN": str(part.lease.token), "HOLDFAST_JOB": as_word(self._records.job)}
            if self._printer is None:
                return command.run(lines, environment)
            with self._printer.capturing() as output:
                outcome = command.run(lines, environment, output)
                self._printer.show(output, counts=self._is_final(outcome, tries + 1) and not part.lost, turn=turn)
                return outcome
        finally:
            del self._partitions.commands[command]

    def _report_lost_output(self, items: Sequence[JobItem], outcome: CommandOutcome) -> None:
        why = f"CMD has run for {len(items)} items, from {quoted(items[0].text)} on, but {outcome.note}"
        self._tell(why)
        with self._summary_lock:
            self._summary.without_output += len(items)
        if not self._settings.keep_going:
            self._stop(why)

    def _record(self, part: OwnedPartition, items: Sequence[JobItem], tries: int, outcome: CommandOutcome) -> None:
        """Record completed items. If the lease is lost, the write is refused and they may run again."""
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
        why = _failure([item], outcome, f" after {count(tries, 'try', 'tries')}")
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
        try:
            part.fail(item, outcome, tries)
        except StaleToken, LeaseLost:
            self._partitions.discard(part)

    def _stop(self, why: str) -> None:
        """Mark the job as failed, and start no more work. The main thread tells the other members."""
        with self._summary_lock:
            self._summary.why = self._summary.why or why
            self._summary.status = "failed"
        self._partitions.stop()
        self._wake()


def _failure(items: Sequence[JobItem], outcome: CommandOutcome, when: str = "") -> str:
    batch = f"a batch of {len(items)} items that begins with " if len(items) > 1 else ""
    note = f": {outcome.note}" if outcome.note else ""
    return f"{batch}{quoted(items[0].text)} failed with exit code {outcome.code}{when}{note}"
