"""The assignment of partitions, stored in parts, so that a member can read only its own share. Does no I/O.

The value of the cell is the whole assignment. If each member read it after each change, the cost would grow with the
square of the number of members. So the assignment is also written to entries of the same cell, each with the shares of
a few members. Members that run an earlier release write the value only. So the entry `HEAD` says for which version of
the cell the shares were written: opening the cell makes one new version, and writing the value another.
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
    """One process's part of the stored assignment of partitions: the partitions that it should own, and
    its rank among the processes.
    """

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
    """Return the partitions that the process ``member_id`` should own. ``snapshot`` contains only the part of the
    stored partition assignment that concerns this process.

    Return None if that part is missing or outdated. The caller then has to read the whole assignment.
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
