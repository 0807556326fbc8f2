"""Decides when a consumer tries its failing partitions again, so that they do not slow the healthy ones.

A pause for each partition is not enough. Steps often fail slowly, by a timeout, and with many such partitions one is
always due. So all retries together also get only a small part of the time in which other partitions have work.
"""

from collections.abc import Iterable
from typing import NamedTuple

from ..._util.pauses import GrowingPause
from ...model import NEVER_S
from ..locks.lease import LeaseBase
from ..supervision import LONGEST_PAUSE_S
from .held import HeldPartition

WORK_PER_RETRY = 9
"""How many seconds healthy partitions may work for each second that failed retries have taken."""


class _Backoff(NamedTuple):
    """How often a partition's step has failed in a row, and when it is called again."""

    failures: int = 0
    retry_at: float = -NEVER_S


class PartitionRetries:
    """The partitions of one consumer whose last step has failed."""

    def __init__(self) -> None:
        self._backoffs: dict[int, _Backoff] = {}  # by partition, so that a new lease does not shorten the pause
        self.give_way_until = -NEVER_S
        """Before this time, failing partitions are retried only while the healthy ones have no work."""

    def is_failing(self, partition: int) -> bool:
        return partition in self._backoffs

    def due[L: LeaseBase](self, partitions: Iterable[HeldPartition[L]], now: float) -> list[HeldPartition[L]]:
        """Return the failing ``partitions`` whose pause is over, the longest overdue first."""
        failing = [held for held in partitions if held.partition in self._backoffs]
        due = [held for held in failing if now >= self._backoffs[held.partition].retry_at]
        return sorted(due, key=lambda held: self._backoffs[held.partition].retry_at)

    def note_success(self, partition: int) -> None:
        self._backoffs.pop(partition, None)

    def note_failure(self, partition: int, pause: GrowingPause, now: float, random: float) -> None:
        failures = self._backoffs.get(partition, _Backoff()).failures
        self._backoffs[partition] = _Backoff(failures + 1, now + pause.jittered_s(failures, random))

    def note_time_lost(self, lost_s: float, now: float) -> None:
        """Note how long a round's failed retries have taken."""
        self.give_way_until = now + min(WORK_PER_RETRY * lost_s, LONGEST_PAUSE_S)
