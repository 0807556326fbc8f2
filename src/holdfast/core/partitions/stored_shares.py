"""Splits the assignment of partitions to processes into parts, so that a process can read only its own share. No I/O.

The whole assignment is stored on the server as one value. If every process read it after every change, the cost would
grow with the square of the number of processes. So the same record also has small key-value entries, each with the
shares of a few processes.

Processes that run an earlier release update only the whole value, and leave the entries outdated. To detect that,
the entry `HEAD` stores the version that the record had just before the entries were written. Writing them raises
the version by one. Any later version means that they may be outdated: both opening the record for writing and
writing it raise the version.
"""

from __future__ import annotations

import json
import zlib
from typing import NamedTuple

from ...model import CellSnapshot, Change
from .assignment import Assignment
from .worker import NOBODY

HEAD = "head"

PARTS = 64
"""The number of entries with shares. A hash of a member's id says which entry has its share."""


class StoredShare(NamedTuple):
    """The partitions that one process should own, and how many other processes joined its group before it."""

    # `members` is the number of processes that share the partitions. `rank` is the position of this process among them
    # in order of joining, starting at 0. If the assignment does not include this process yet, `rank` equals `members`.

    epoch: int
    members: int
    rank: int
    partitions: frozenset[int]


def head(assignment: Assignment, version: int) -> Change:
    members = sum(1 for worker in assignment.workers if worker.id)
    return Change(HEAD, json.dumps([version, assignment.epoch, members]).encode())


def written(assignment: Assignment, version: int) -> list[Change]:
    parts: list[dict[str, tuple[int, list[int]]]] = [{} for _ in range(PARTS)]
    owned: list[list[int]] = [[] for _ in assignment.workers]
    for partition, place in enumerate(assignment.places):
        if place != NOBODY:
            owned[place].append(partition)
    for rank, number in enumerate(number for number, worker in enumerate(assignment.workers) if worker.id):
        id = assignment.workers[number].id
        parts[_part_of(id)][id] = rank, owned[number]
    return [
        head(assignment, version),
        *(Change(str(number), json.dumps(part).encode()) for number, part in enumerate(parts)),
    ]


def keys_of(member_id: str) -> list[str]:
    return [HEAD, str(_part_of(member_id))]


def share_in(snapshot: CellSnapshot, member_id: str) -> StoredShare | None:
    """Return the share of partitions that is assigned to the process ``member_id``.

    ``snapshot`` is the result of reading only that process's part of the assignment from the server. Return None if the
    part is missing or outdated. The caller must then read the whole assignment.
    """
    about, part = (snapshot.entries.get(key) for key in keys_of(member_id))
    if about is None or part is None:
        return None
    version, epoch, members = json.loads(about)
    if snapshot.version > version + 1:
        return None
    rank, partitions = json.loads(part).get(member_id, (members, ()))
    return StoredShare(epoch, members, rank, frozenset(partitions))


def _part_of(member_id: str) -> int:
    return zlib.crc32(member_id.encode()) % PARTS
