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
    """An instruction for a worker thread of a batch job: run the user's command on ``items``, which are
    input lines from ``partition``.

    ``tries`` counts the earlier attempts. Empty ``items`` means "fetch more lines from the server" instead.
    """

    partition: OwnedPartition
    items: Sequence[JobItem]
    tries: int


class OwnedPartitions:
    """The partitions of a batch job that this process owns. A partition is a slice of the job's input lines.

    ``commands`` maps each running subprocess to its partition. ``state`` is the job's state as
    last read from the server.
    """

    def __init__(self, records: JobRecords, owner: str) -> None:
        self.state = JobState(0)
        self.owned: dict[int, OwnedPartition] = {}
        self.commands: dict[RunningCommand, OwnedPartition] = {}
        self.stopping = False
        self._records = records
        self._owner = owner
        # The slices of a batch job that this process owns and that may still have work, by number.
        self._live: dict[int, OwnedPartition] = {}
        self._hurries = False
        self._changed = threading.Condition()

    # A batch job's work is split into partitions, which move between processes. The following methods
    # handle gaining and losing one.

    def add(self, partition: int, lease: Lease, has_work: bool) -> None:
        """Record that this process now owns ``partition``, one slice of a batch job's work. ``lease``
        is its lock on that slice.

        If ``has_work`` is False, worker threads ignore the slice until new work arrives.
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
        """Give up ``partition``, one slice of a batch job's work, so that another process can take it.

        First wait for the subprocesses that are working on it, so that nothing runs twice. If the lease on the slice is
        already lost, stop them instead.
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
                "could not tell the server that this process is leaving partition %d of job %s; the next "
                "owner may assume a crash: %s",
                partition,
                self._job,
                trouble,
            )

    def discard(self, part: OwnedPartition) -> None:
        """Drop the in-memory state of ``part``, one slice of a batch job's work, and stop its subprocesses.

        Call this after losing the lease on the slice, or after the server has lost data. If the lease is still held,
        work on the slice starts afresh shortly.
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
        """Schedule an immediate fetch of new work for this ``partition`` of a batch job, and
        wake a worker thread to do it.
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
        """Whether this worker process has nothing to do: no subprocess is running, and no work is
        known to be waiting for it.
        """
        with self._changed:
            return not self.commands and all(part.idle for part in self._live.values())

    def next_task(self, count: int, room: int) -> WorkerTask | None:
        """Wait for a worker thread's next task in a batch job, and return it. Return None on shutdown.

        A task either loads more input lines, or processes up to ``count`` lines of at most ``room`` bytes in total.
        Call `task_done` after each task.
        """
        with self._changed:
            while not self.stopping:
                now = monotonic()
                if (task := self._find_task(count, room, now)) is not None:
                    task.partition.active += 1
                    return task
                usable = (part for part in self._live.values() if not (part.closing or part.lost))
                until = min((part.due_at(count) for part in usable), default=NEVER_S)
                self._changed.wait(None if until == NEVER_S else max(0.0, until - now))
            return None

    def _find_task(self, count: int, room: int, now: float) -> WorkerTask | None:
        """Choose what a worker thread of a batch job does next. Return None if nothing can start at the time ``now``.

        If possible, the thread processes input lines that are already in memory: at most ``count`` lines and ``room``
        bytes. Otherwise it downloads more lines from the server.
        """
        task: WorkerTask | None = None
        idle: list[int] = []
        # Look for work in this process's newest partitions first. When another process joins the batch job, it takes
        # over our oldest ones. Work in progress there would delay that hand-over.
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
        # Drop the slices of the batch job that have no work left, so that later calls need not scan them.
        for partition in idle:
            del self._live[partition]
        if task is not None and not task.items:
            task.partition.load_at, task.partition.loading = NEVER_S, True
        return task

    def task_done(self, part: OwnedPartition) -> None:
        """Record that a worker thread has finished its task in ``part``, a partition of a batch job. Wake all threads
        that are waiting for a change in this process's partitions.
        """
        with self._changed:
            part.active -= 1
            self._changed.notify_all()

    def loaded(self, part: OwnedPartition, items: Sequence[JobItem] | None) -> None:
        """Hand newly downloaded ``items`` of a batch job to the worker threads, by adding them to the queue
        of the partition ``part``.

        If the download failed, pass None to schedule a retry.
        """
        with self._changed:
            part.loading = False
            part.add(items or ())
            if items is None:
                part.load_at = monotonic() + RELOAD_S

    def retry(self, part: OwnedPartition, items: Sequence[JobItem], tries: int, delay_s: float) -> None:
        """Schedule a retry of ``items``, failed input lines of a batch job, in ``delay_s`` seconds. Each
        line is retried by itself.

        ``part`` is the slice of the job that they belong to. ``tries`` is the number of attempts so far.
        """
        with self._changed:
            for one in items:
                part.retry(one, tries, monotonic() + delay_s)

    # The following methods are used to shut this worker process down.

    def stop(self) -> None:
        """Begin to shut this worker process down: accept no more work, and start no more subprocesses."""
        with self._changed:
            self.stopping = True
            self._changed.notify_all()

    def hurry(self) -> None:
        """Speed up this worker's shutdown: stop waiting for running subprocesses, and let other workers
        take over its work at once.

        A signal handler may call this.
        """
        self._hurries = True

    def stop_commands(self, part: OwnedPartition | None = None) -> None:
        """Stop the subprocesses that are working on ``part``, one slice of a batch job. If ``part`` is
        None, stop all subprocesses.
        """
        for command, its_partition in list(self.commands.items()):
            if part is None or its_partition is part:
                command.stop()

    @property
    def _job(self) -> str:
        return self._records.job
