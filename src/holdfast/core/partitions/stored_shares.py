"""Stores the assignment in small pieces, so that a member can read just its own partitions. No I/O.

One cell has the assignment. If every member read all of it after every change, the cost would grow with the square of
their number. So the cell also has entries, each with the partitions of a few members.

In a cell that an older release has stored, these entries can be missing or outdated. Readers detect that from the
cell's version, which rises by one whenever it is written or opened.

A writer saves the version that its write produces, say 8, in the entry `HEAD`. Version 9 only means that the next
writer has opened the cell. A reader that finds a version above 9 does not trust the entries.
"""

import json
import zlib
from typing import NamedTuple

from ...model import CellSnapshot, Change
from .assignment import Assignment

HEAD = "head"

PARTS = 64
"""The number of buckets into which the stored assignment of partitions is split. A hash of a process's id selects the
bucket that lists its partitions.
"""


class StoredShare(NamedTuple):
    """One member's part of the assignment."""

    epoch: int
    # The number of processes that share the workload.
    members: int
    # This worker process's position in the list of all workers, oldest first, counted from 0. It equals `members` if
    # the process is not listed yet.
    rank: int
    partitions: frozenset[int]


def head(assignment: Assignment, version: int) -> Change:
    """Return the change of the entry `HEAD`. ``version`` is the one that the write will give the cell."""
    members = sum(1 for worker in assignment.workers if worker.id)
    return Change(HEAD, json.dumps([version, assignment.epoch, members]).encode())


def written(assignment: Assignment, version: int) -> list[Change]:
    """Return the changes that store all members' shares of an assignment."""
    parts: list[dict[str, tuple[int, list[int]]]] = [{} for _ in range(PARTS)]
    owned = assignment.by_name()
    for rank, worker in enumerate(worker for worker in assignment.workers if worker.id):
        parts[_part_of(worker.id)][worker.id] = rank, owned[worker.name]
    return [
        head(assignment, version),
        *(Change(str(number), json.dumps(part).encode()) for number, part in enumerate(parts)),
    ]


def keys_of(member_id: str) -> list[str]:
    return [HEAD, str(_part_of(member_id))]


def share_in(snapshot: CellSnapshot, member_id: str) -> StoredShare | None:
    """Return a member's share, from a ``snapshot`` of the entries ``keys_of(member_id)``.

    Return None if they are missing or outdated. The caller must then read the whole assignment.
    """
    head_entry, part = (snapshot.entries.get(key) for key in keys_of(member_id))
    if head_entry is None or part is None:
        return None
    version, epoch, members = json.loads(head_entry)
    if snapshot.version > version + 1:
        return None
    rank, partitions = json.loads(part).get(member_id, (members, ()))
    return StoredShare(epoch, members, rank, frozenset(partitions))


def _part_of(member_id: str) -> int:
    return zlib.crc32(member_id.encode()) % PARTS
