"""Keeps track of the partitions of a batch job that this process owns, and hands their items to worker threads.

holdfast's background threads add and remove partitions, while the worker threads ask for their next task. One mutex
protects all of this state.
"""

from __future__ import annotations

import threading
from collections.abc import Sequence
from typing import NamedTuple

from ..clock import monotonic
from ..errors import HoldfastError
from ..messages import get_logger
from ..model import NEVER_S
from ..sync import Lease
from .items import JobItem
from .partition import OwnedPartition
from .records import JobRecords
from .running_command import RunningCommand
from .state import JobState

log = get_logger("holdfast.each")

RELOAD_S = 1.0
"""How many seconds to wait before reloading a partition of a batch job. This applies after a read has failed, or after
the server has lost the partition's data.
"""


class WorkerTask(NamedTuple):
    """A task for a worker thread of a batch job. The job's items are divided into partitions, and each task
    concerns one ``partition``.

    Normally, the thread runs the job's command on ``items``. ``tries`` is how many times they were tried before. If
    ``items`` is empty, the thread instead loads more items of the partition from the server.
    """

    partition: OwnedPartition
    items: Sequence[JobItem]
    tries: int


class OwnedPartitions:
    """A registry of the partitions of a batch job that this process owns. Each partition is a
    subset of the job's items.

    The registry also tracks which commands are running for each partition. ``state`` is the job's shared state as
    this process last read it.
    """

    def __init__(self, records: JobRecords, owner: str) -> None:
        self.state = JobState(0)
        self.owned: dict[int, OwnedPartition] = {}
        self.commands: dict[RunningCommand, OwnedPartition] = {}
        self.stopping = False
        self._records = records
        self._owner = owner
        # This maps partition numbers to the partitions that this process owns and that may still have items to run.
        self._live: dict[int, OwnedPartition] = {}
        self._hurries = False
        self._changed = threading.Condition()

    # The following methods handle partitions that this process gains or loses.

    def add(self, partition: int, lease: Lease, has_work: bool) -> None:
        """Record that this process has acquired a ``lease`` on a ``partition`` of the batch
        job's items, and now owns it.

        ``has_work`` says whether the partition may have items to run. If not, worker threads ignore it until
        `reload` announces new items.
        """
        with self._changed:
            if not self.stopping:
                self.owned[partition] = part = OwnedPartition(self._records, partition, lease, self._owner)
                if has_work:
                    self._live[partition] = part
                    self._changed.notify()
                else:
                    part.load_at = NEVER_S

    def hand_over(self, partition: int) -> None:
        """Give up a partition of the job so that another process can take it. Wait for its running commands first,
        so that no item runs twice.

        If the lease on the partition is already lost, stop its commands instead.
        """
        with self._changed:
            part = self.owned.pop(partition, None)
            self._live.pop(partition, None)
            if part is None:
                return
            part.closing = True
            while part.active and not part.lost and not self._hurries:
                self._changed.wait(0.2)
        if part.lost:
            self.stop_commands(part)
            return
        try:
            part.hand_over()
        except HoldfastError as trouble:
            log.info(
                "partition %d of job %s was released, but that could not be recorded: %s", partition, self._job, trouble
            )

    def discard(self, part: OwnedPartition) -> None:
        """Stop the commands that are running for ``part``, a partition of a batch job, and drop its in-memory state.

        Call this when the lease on the partition is lost, or when the server has lost the partition's data.

        In the second case, this process still owns the partition. This method then schedules a reload after a short
        delay, unless the job is stopping.
        """
        with self._changed:
            part.closing = True
            if self.owned.get(part.partition) is part:
                del self.owned[part.partition]
                self._live.pop(part.partition, None)
                if not part.lost and not self.stopping:
                    fresh = OwnedPartition(self._records, part.partition, part.lease, self._owner)
                    fresh.load_at = monotonic() + RELOAD_S
                    self.owned[part.partition] = self._live[part.partition] = fresh
                    self._changed.notify()
        self.stop_commands(part)

    def reload(self, partition: int) -> None:
        """Have a worker thread load the job items of ``partition`` from the engine again soon, because new
        items may have been added.
        """
        with self._changed:
            part = self.owned.get(partition)
            if part is not None:
                part.load_at = 0.0
                self._live[partition] = part
                self._changed.notify()

    # The following methods hand out work to the worker threads and keep track of it.

    @property
    def idle(self) -> bool:
        """Whether this process has nothing to do for the job: no command is running, and none of its partitions is
        known to have items left to run.
        """
        with self._changed:
            return not self.commands and all(part.idle for part in self._live.values())

    def next_task(self, count: int, room: int) -> WorkerTask | None:
        """Wait for the next task for a worker thread of a batch job, and return it. Return None
        once this process is stopping.

        A task either runs the job's command on a batch of input items, or fetches more items from the server. A
        batch has at most ``count`` items. ``room`` is the space for them on the command line, in bytes; a
        single item may exceed it.

        Call `task_done` when the task is done.
        """
        with self._changed:
            while not self.stopping:
                now = monotonic()
                if (task := self._find_task(count, room, now)) is not None:
                    task.partition.active += 1
                    return task
                until = min((part.due_at(count) for part in self._live.values() if not part.closing), default=NEVER_S)
                self._changed.wait(None if until == NEVER_S else max(0.0, until - now))
            return None

    def _find_task(self, count: int, room: int, now: float) -> WorkerTask | None:
        """Return a task that a worker thread of a batch job can start at the time ``now``, or None.

        A task either runs the job's command on some items, or fetches more items from the server. Running
        the command has priority. One command gets at most ``count`` items, and they must fit into ``room``
        bytes on its command line.
        """
        task: WorkerTask | None = None
        idle: list[int] = []
        # Take work from the most recently acquired partitions first. When another process joins, the oldest partitions
        # are handed over to it. Any commands still running for them would delay that hand-over.
        for partition, part in reversed(self._live.items()):
            if part.closing or part.lost:
                continue
            if part.load_at <= now and part.needs_block(count):
                task = task or WorkerTask(part, (), 0)
                continue
            items, tries = part.take(count, room, now)
            if items:
                task = WorkerTask(part, items, tries)
                break
            if part.idle:
                idle.append(partition)
        # Forget the partitions that have no work left, so that the next search is shorter.
        for partition in idle:
            del self._live[partition]
        if task is not None and not task.items:
            task.partition.load_at, task.partition.loading = NEVER_S, True
        return task

    def task_done(self, part: OwnedPartition) -> None:
        """Record that a worker thread has finished running or loading items of the partition ``part``,
        and wake the waiting threads.
        """
        with self._changed:
            part.active -= 1
            self._changed.notify_all()

    def loaded(self, part: OwnedPartition, items: Sequence[JobItem] | None) -> None:
        """Handle the end of an attempt to fetch work items for ``part``, one partition of a batch job: queue the
        fetched ``items`` to be run.

        If the attempt failed, ``items`` is None, and a retry is scheduled.
        """
        with self._changed:
            part.loading = False
            part.add(items or ())
            if items is None:
                part.load_at = monotonic() + RELOAD_S

    def retry(self, part: OwnedPartition, items: Sequence[JobItem], tries: int, delay_s: float) -> None:
        """Schedule the failed ``items`` of the partition ``part`` to be retried after ``delay_s`` seconds.

        Each item is retried in a separate run of the job's command. ``tries`` is the number of attempts made so far.
        """
        with self._changed:
            for one in items:
                part.retry(one, tries, monotonic() + delay_s)

    # The following methods wind down this process's work on the job.

    def stop(self) -> None:
        """Begin to shut down this process's work on the job: accept no more partitions, and start no more commands."""
        with self._changed:
            self.stopping = True
            self._changed.notify_all()

    def hurry(self) -> None:
        """Make this process give up its partitions of the batch job without delay from now on.

        Normally, `hand_over` first waits for a partition's running commands to finish. A signal
        handler may call this method.
        """
        self._hurries = True

    def stop_commands(self, part: OwnedPartition | None = None) -> None:
        """Stop the running commands of one partition, or of all partitions if ``part`` is None."""
        for command, its_partition in list(self.commands.items()):
            if part is None or its_partition is part:
                command.stop()

    @property
    def _job(self) -> str:
        return self._records.job
