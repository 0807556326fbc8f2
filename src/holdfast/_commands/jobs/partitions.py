"""The partitions of a job that this process owns, and the tasks that they give to its worker threads.

Callbacks add and remove partitions while the threads ask for tasks. One mutex protects all of this state.
"""

import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from ..._util.clock import monotonic
from ..._util.messages import get_logger
from ...errors import HoldfastError
from ...model import NEVER_S
from ...sync import Lease
from .items import JobItem
from .partition import OwnedPartition
from .records import JobRecords
from .running_command import RunningCommand
from .state import JobState

log = get_logger("holdfast.each")

RELOAD_S = 1.0
"""The pause before a partition is loaded again, after a failed read or a loss of its data."""

EXIT_POLL_S = 0.02
"""How often to look whether the stopped commands of a lost partition have exited."""


@dataclass
class PrintTurn:
    """An item's place in the order of printing, and what to do when it is reached."""

    partition: OwnedPartition
    is_over: bool = False
    print: Callable[[], None] | None = None
    record: Callable[[], None] | None = None


class WorkerTask(NamedTuple):
    """Items to run the command on, after ``tries`` earlier attempts. No items means: load the next block."""

    partition: OwnedPartition
    items: Sequence[JobItem]
    tries: int
    turn: PrintTurn | None = None


class OwnedPartitions:
    """The owned partitions. ``commands`` maps each running command to its partition; ``state`` is as last read."""

    def __init__(self, records: JobRecords, owner: str) -> None:
        self.state = JobState(0)
        self.owned: dict[int, OwnedPartition] = {}
        self.commands: dict[RunningCommand, OwnedPartition] = {}
        self.stopping = False
        self._records = records
        self._owner = owner
        # The owned partitions that may still have work.
        self._live: dict[int, OwnedPartition] = {}
        self._hurries = False
        self._changed = threading.Condition()

    def add(self, partition: int, lease: Lease, has_work: bool) -> None:
        """Own ``partition``. Unless ``has_work``, the threads ignore it until `reload`."""
        with self._changed:
            if not self.stopping:
                self.owned[partition] = part = OwnedPartition(self._records, partition, lease, self._owner)
                if has_work:
                    self._live[partition] = part
                    self._changed.notify()
                else:
                    part.load_at = NEVER_S

    def hand_over(self, partition: int) -> None:
        """Give up ``partition`` once its commands have ended, so that nothing runs twice. If it is lost, stop them."""
        self._give_up(partition)
        # After a lost write, the next owner starts when this returns. The commands may be those of a discarded part.
        for command, part in list(self.commands.items()):
            if part.partition == partition and part.lost:
                command.stop()
                while command.is_running and not self._hurries:
                    time.sleep(EXIT_POLL_S)

    def _give_up(self, partition: int) -> None:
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
                self._records.job,
                trouble,
            )

    def discard(self, part: OwnedPartition) -> None:
        """Forget ``part`` and stop its commands, after a loss of its lease or of data.

        If the lease is still held, work on the partition soon starts afresh.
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
        """Have a thread load the partition's next block at once."""
        with self._changed:
            part = self.owned.get(partition)
            if part is not None:
                part.load_at = 0.0
                self._live[partition] = part
                self._changed.notify()

    @property
    def idle(self) -> bool:
        """Whether no command is running, and no work is known to wait."""
        with self._changed:
            return not self.commands and all(part.idle for part in self._live.values())

    def movable(self) -> dict[int, int]:
        """Return how many tasks run in each partition, except where a new owner would count tries afresh."""
        with self._changed:
            live = self._live.items()
            return {number: part.active - part.loading for number, part in live if not part.has_retries}

    def next_task(self, count: int, room: int) -> WorkerTask | None:
        """Wait for a task of up to ``count`` items and ``room`` bytes, or return None on shutdown.

        Call `task_done` after each task without a turn.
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
        """Return a task that can start now, if any. Loaded items go before loading more."""
        task: WorkerTask | None = None
        idle: list[int] = []
        # Other members take over our last partitions, and work there would delay them.
        for partition, part in self._live.items():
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
        for partition in idle:
            del self._live[partition]
        if task is not None and not task.items:
            task.partition.begin_load()
        return task

    def task_done(self, part: OwnedPartition) -> None:
        with self._changed:
            part.active -= 1
            self._changed.notify_all()

    def loaded(self, part: OwnedPartition, items: Sequence[JobItem] | None) -> None:
        """Queue newly loaded ``items``. None means that the load failed, and schedules another."""
        with self._changed:
            part.loading = False
            part.add(items or ())
            if items is None:
                part.load_at = monotonic() + RELOAD_S

    def retry(self, part: OwnedPartition, items: Sequence[JobItem], tries: int, delay_s: float) -> None:
        """Retry each of ``items`` alone in ``delay_s`` seconds. ``tries`` counts the attempts so far."""
        with self._changed:
            for item in items:
                part.retry(item, tries, monotonic() + delay_s)

    def pause(self, seconds: float) -> None:
        """Sleep, but not beyond a `stop`."""
        with self._changed:
            self._changed.wait_for(lambda: self.stopping, seconds)

    def stop(self) -> None:
        """Accept no more partitions, and hand out no more tasks."""
        with self._changed:
            self.stopping = True
            self._changed.notify_all()

    def hurry(self) -> None:
        """Let hand-overs stop waiting for tasks. Call it only when no command runs any more."""
        self._hurries = True

    def stop_commands(self, part: OwnedPartition | None = None) -> None:
        """Stop the commands of ``part``, or all commands."""
        for command, runs_in in list(self.commands.items()):
            if part is None or runs_in is part:
                command.stop()
