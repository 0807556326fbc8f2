"""One worker process of a shared batch job. It joins the job, uploads its input items to the server, and runs its share
of all items until the job is finished.
"""

from __future__ import annotations

import contextlib
import queue
import signal
import threading
from collections.abc import Callable, Sequence
from functools import partial
from typing import Any

from ..clock import monotonic
from ..errors import HoldfastError, OutcomeUnknown, Unavailable
from ..messages import get_logger
from ..sync import Lease, Share
from ..thread_queue import ThreadQueue
from .command import JobCommand
from .job_check import JobCheck
from .job_input import JobInput
from .partitions import OwnedPartitions
from .printing import OutputPrinter
from .publisher import OUTAGE_S, InputPublisher
from .records import JobRecords
from .report import JobProgress, JobSettings, JobSummary
from .state import JobCounters, JobState
from .summary import summarize
from .waiting import wait_for_input
from .worker import ItemRunner

log = get_logger("holdfast.each")

LOOK_MIN_S = 0.05
LOOK_MAX_S = 1.0
"""A worker process polls the server for its batch job's progress every `LOOK_MIN_S` to `LOOK_MAX_S` seconds. The
interval grows while the job makes no progress.
"""

LOOK_SHARE = 0.1
"""The largest fraction of its time that a worker process may spend polling the server for its batch job's progress. If
polls are slow, it polls less often.
"""

REVOKE_TIMEOUT_S = 1e8
"""How many seconds a process may take to finish its running commands, when it must hand part of a batch job over to
another process. This is practically unlimited, since a command may take days.
"""


class JobMember:
    """One worker process of a batch job, which is like xargs spread over several machines. It runs ``command`` for
    its share of the input lines.

    ``tell`` is called with a message about each failure or outage.

    ``show`` is called with the job's progress.

    ``printer`` prints the command's output. Without one, the command writes directly to this process's output.
    """

    def __init__(
        self,
        records: JobRecords,
        command: JobCommand,
        settings: JobSettings,
        given: JobInput,
        *,
        tell: Callable[[str], None] = log.info,
        show: Callable[[JobProgress], None] | None = None,
        printer: OutputPrinter | None = None,
    ) -> None:
        owner = records.client.session.owner
        self._records = records
        self._command = command
        self._settings = settings
        self._given = given
        self._tell = tell
        self._show = show
        self._wake: ThreadQueue[None] = ThreadQueue()
        self._signal = 0
        self._error: BaseException | None = None
        self._printer = printer
        self._counters: JobCounters | None = None  # The batch job's progress, as last read from the server.
        # A cache of progress counters for the next poll. Counters of finished work cannot change, so we do not fetch
        # them again. The cache is None while work is being added, because any counter may then change.
        self._known: JobCounters | None = None
        # The highest count of work items that the server has ever reported. A lower count later
        # means that it has lost data.
        self._most_items = 0
        self._summary = JobSummary(records.job, "finished", member=owner)
        self._partitions = OwnedPartitions(records, owner)
        wake = partial(self._wake.put, None)
        self._runner = ItemRunner(records, command, settings, self._partitions, self._summary, tell, wake, printer)
        self._publisher = InputPublisher(records, given, self._partitions, settings.retry_dead)
        self._check = JobCheck(records, command, settings, given, self._summary, self._wake, self._is_interrupted, tell)

    def interrupt(self, signum: int = signal.SIGINT) -> None:
        """Make this worker process stop, and send SIGTERM to its running subprocesses. A second call kills them.

        This method is safe to call from a signal handler.
        """
        if self._signal:
            for command in list(self._partitions.commands):
                threading.Thread(target=command.kill, daemon=True).start()
        self._signal = self._signal or signum
        self._partitions.hurry()
        self._wake.put(None)

    def run(self) -> JobSummary:
        """Work on a shared batch job until it is finished or stopped, or until `interrupt` is called. Return
        a report of what was done.

        Raises `CannotStart` if the user's program cannot be started, and `Misuse` if the settings do not fit the job.
        Raises `Unavailable` if the server does not answer for a minute.
        """
        started = monotonic()
        self._command.check()
        wait_for_input(self._given, self._is_interrupted, self._tell)
        try:
            if self._check.has_work():
                self._take_part()
        finally:
            if self._printer is not None:
                self._printer.finish()
        if self._signal:
            self._summary.status, self._summary.signal = "interrupted", self._signal
        summary, seconds = self._summary, monotonic() - started
        summary.seconds = round(seconds, 3)
        summary.items_per_s = round((summary.done + summary.done_by_others) / seconds, 1)
        return summary

    def _is_interrupted(self) -> bool:
        return self._signal != 0

    # The following methods cover a worker process's time in a shared batch job, from joining to leaving.

    def _take_part(self) -> None:
        """Join a batch job that several processes share, work until nothing is left to do, and leave.

        One thread submits this process's work items to the job, while other threads execute items.
        """
        with contextlib.ExitStack() as stack:
            if self._given:
                # Tell the other worker processes that this one has work to submit. Otherwise they might declare the
                # batch job finished before that work arrives.
                stack.enter_context(self._publisher.announced())
            self._partitions.state, share = self._records.enter(
                self._settings.partitions,
                self._join,
                has_input=bool(self._given),
                again=self._settings.again and bool(self._given),
                retry_dead=self._check.retries_dead,
                command=self._command.digest,
            )
            announced = stack.pop_all()
        publish = threading.Thread(target=self._guard, args=(self._publish, announced), name="holdfast-publish")
        threads = [publish]
        threads += [
            threading.Thread(target=self._guard, args=(self._runner.work,), name=f"holdfast-each-{number}")
            for number in range(self._settings.workers)
        ]
        try:
            before = self._count(None)
            self._summary.done_before = before.done
            # Note whether earlier runs left any permanently failed items. If not, `_publisher` can skip fetching
            # their list from the server.
            self._publisher.had_dead = any(one.failed for one in before.counters)
            notes = self._records.notes(self._partitions.state)
            self._runner.earlier.load(notes)
            if before.done and notes.has_other_command(self._command.digest):
                self._tell(
                    f"{before.done} items are already done, by an earlier run of this job with a different "
                    "command; your command runs only for the remaining items"
                )
            for thread in threads:
                _start(thread)
            self._follow()
            if self._summary.status == "failed":
                self._note_failures()
                # Tell the other worker processes right away, through the server, that the batch job has failed. They
                # should not have to wait until this process's subprocesses have exited.
                self._records.stop(self._partitions.state.session, self._summary.why)
        finally:
            self._leave(threads, share)
        if self._error is not None:
            raise self._error
        # Save the failures again, because more subprocesses may have failed while this worker was shutting down.
        self._note_failures()
        state = self._partitions.state
        counters = self._records.count(state)
        if self._summary.status == "finished" and self._runner.is_unused and counters == before:
            # This worker ran nothing, and the overall progress is the same as when it joined. So report that the
            # batch job was already finished.
            self._check.report_finished(state, counters)
        else:
            summarize(self._summary, self._records, state, counters)

    def _note_failures(self) -> None:
        """Save on the server which work items made a batch job abort, and their exit codes. The job's next run uses
        this record to decide what to retry.
        """
        failed = self._runner.stopped_by
        codes = {id: failed.pop(id) for id in list(failed)}
        if codes:
            self._records.change_notes(self._partitions.state, lambda notes: notes.with_failures(codes))

    def _join(self, state: JobState) -> Share:
        """Join the group of worker processes of a batch job. The work is split into partitions, and the returned object
        tracks those assigned to this process.
        """
        hand_over = self._partitions.hand_over
        return self._records.members(state).join(b"", self._assigned, hand_over, revoke_timeout_s=REVOKE_TIMEOUT_S)

    def _assigned(self, partition: int, lease: Lease) -> None:
        """Start working on ``partition``, one slice of a batch job's work. This callback runs when the slice
        is assigned to this process.
        """
        has_work = self._counters is not None and self._counters.is_unfinished(partition)
        self._partitions.add(partition, lease, has_work)

    def _guard(self, body: Callable[..., None], *args: Any) -> None:
        """Call ``body(*args)`` as the main function of a background thread. If it raises an exception, shut this worker
        process down, and save the exception for the main thread to raise.
        """
        try:
            body(*args)
        except BaseException as error:
            self._error = self._error or error
            self._partitions.stop()
            self._wake.put(None)

    def _publish(self, announced: contextlib.ExitStack) -> None:
        self._publisher.run(announced)
        self._wake.put(None)

    # The following methods monitor the progress of the whole job, across all processes that work on it.

    def _follow(self) -> None:
        """Poll the server for a batch job's progress. Return when the job is finished or stopped, or when this
        worker process has to quit.
        """
        delay_s = LOOK_MIN_S
        seen: JobCounters | None = None
        answered = began = monotonic()
        while self._error is None and not self._signal and not self._partitions.stopping:
            try:
                counters = self._look()
                if counters is None:
                    return
                delay_s = LOOK_MIN_S if counters != seen else min(delay_s * 1.5, LOOK_MAX_S)
                seen, answered = counters, monotonic()
            except (Unavailable, OutcomeUnknown) as trouble:
                if monotonic() > answered + OUTAGE_S:
                    raise
                self._tell(
                    f"the server does not answer a request for the job's progress ({trouble}); this process "
                    "keeps working and will ask again"
                )
                delay_s = LOOK_MAX_S
            rest_s = (monotonic() - began) * (1 / LOOK_SHARE - 1)
            with contextlib.suppress(queue.Empty):
                self._wake.get(max(rest_s, delay_s if self._partitions.idle else LOOK_MAX_S))
            began = monotonic()

    def _look(self) -> JobCounters | None:
        """Read the shared state of the batch job once, and return its progress counters. Return None if the job has
        finished, or was stopped or restarted.
        """
        state, before = self._records.state(), self._partitions.state
        if state is None:
            raise HoldfastError(
                f"the server has lost job {self._records.job!r}: its stored state is gone, so run the job "
                "again and supply its input again"
            )
        if state.generation != before.generation:
            if not self._publisher.is_done:
                raise HoldfastError(
                    f"job {self._records.job!r} was started again by another process while this process was "
                    "still submitting its input: run this command again"
                )
            return None
        if state.session == before.session and state.stop:
            self._summary.why = self._summary.why or state.stop
            self._summary.status = "stopped"
            return None
        self._partitions.state = state
        is_done_here = self._publisher.is_done and self._partitions.idle
        publishing = bool(self._records.publishers().members())
        self._judge_failures(publishing)
        known = self._known if state == before and not publishing else None
        counters = self._count(known)
        is_over = is_done_here and not publishing and not counters.unfinished
        if is_over and known is not None:
            # Do not trust cached progress when declaring the batch job finished. Read all of it again, in case the
            # server has restarted and lost recent writes.
            counters = self._count(None)
            is_over = not counters.unfinished
        if is_over and counters.items < self._most_items:
            raise HoldfastError(
                f"the server has lost {self._most_items - counters.items:,} items of job "
                f"{self._records.job!r}, and these items may not have run: run the job again and supply its "
                "input again"
            )
        self._known = None if publishing else counters
        if self._show is not None:
            commands, owned = len(self._partitions.commands), len(self._partitions.owned)
            self._show(JobProgress(counters.items, counters.done, counters.failed, commands, owned))
        return None if is_over else counters

    def _judge_failures(self, publishing: bool) -> None:
        """Decide which failed items to retry when a batch job is run again.

        An item is retried only if it is in the new run's input, so the decision needs that whole input. It is postponed
        while ``publishing`` is True, which means that input is still arriving.
        """
        earlier = self._runner.earlier
        if publishing or not self._publisher.is_done:
            earlier.wait()
        elif not earlier.are_decided:
            earlier.decide(self._records.notes(self._partitions.state), self._partitions.state)

    def _count(self, known: JobCounters | None) -> JobCounters:
        """Fetch a batch job's progress counters from the server, and return them. If they show that this process's copy
        of the work items is stale, refresh that copy.

        ``known`` holds the counters from an earlier call, or None. Those that cannot have
        changed are not fetched again.
        """
        done_here = {part: part.done for part in list(self._partitions.owned.values())}
        self._counters = counters = self._records.count(self._partitions.state, known)
        self._most_items = max(self._most_items, counters.items)
        for part, done in done_here.items():
            if counters.counters[part.partition].done < done:
                # The server reports fewer finished work items than we saved there, so it has lost data. Forget our own
                # record of what is finished, so that those items run again.
                self._partitions.discard(part)
        for partition in counters.unfinished:
            owned = self._partitions.owned.get(partition)
            if owned is not None and owned.is_behind(counters.published[partition], self._partitions.state):
                self._partitions.reload(partition)
        return counters

    # The following methods run when this process leaves the job.

    def _leave(self, threads: Sequence[threading.Thread], share: Share) -> None:
        """Leave a batch job: wait for this process's ``threads`` to finish, then give its ``share`` of the
        work to the other processes.

        After a signal such as SIGINT, running subprocesses are stopped instead of awaited.
        """
        self._partitions.stop()
        if self._error is not None or self._summary.status == "finished":
            # After an error, or once the batch job is finished, stop the remaining subprocesses. In a finished job,
            # they only repeat work that another process has done.
            self._partitions.stop_commands()
        stopped = False
        for thread in threads:
            while thread.is_alive():
                if self._signal and not stopped:
                    stopped = True
                    self._partitions.stop_commands()
                thread.join(0.1)
        share.leave()


def _start(thread: threading.Thread) -> None:
    """Start a thread. Raises `HoldfastError` if the system allows no more threads."""
    try:
        thread.start()
    except RuntimeError as error:
        raise HoldfastError(f"this machine allows no more threads ({error}): use fewer --workers") from error
