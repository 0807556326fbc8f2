"""Timing rules for processes that share the partitions of a workload. They say when each process fetches the member
list, and when it reads who owns which partition.

Every process is notified when one joins or leaves. If each then fetched the whole member list, the cost would grow with
the square of their number. So only the two oldest processes fetch it immediately. The others wait for the partitions to
be reassigned. If that does not happen, they fetch the list too, one after another.

This module does no I/O.
"""

from __future__ import annotations

from ..groups.watch import LOOK_S

RANK_S, RANKS = 0.3, 5
"""The member that joined first assigns the partitions. In case it does not, each of the next ``RANKS`` members waits
``RANK_S`` seconds longer than the one before it."""

JUNIOR_S = 0.1
"""How many seconds longer each member after the first ``RANKS`` waits than the one before it."""

SENIORS = 2
"""How many members, the first to have joined, list all members as soon as one has joined or left."""

WATCHERS = 8
"""How many members, the first to have joined, also list all members when a lease could expire, since nobody reports the
death of a member. The others read only their own share of the assignment."""

BACKUP_S, BACKUP_STEP_S = 0.3, 0.02
"""How long the first member after the ``SENIORS`` waits before it lists the members, and how much longer each next one
does."""

PAUSE_S, PAUSE_MOST_S = 0.0005, 2.0
"""The least time between two listings by one member, and between two assignments: ``PAUSE_S`` for each present member,
and at most ``PAUSE_MOST_S`` in all."""

READ_S, READ_MOST_S = 0.003, 0.05
"""How long a member waits to read a new assignment after the first notification, at least and at most. The lock for it
causes two notifications, and one read is enough for both."""

LISTS_PER_S, READS_PER_S = 10.0, 50.0
"""How often in a second all members together list each other and read the assignment without a notification, in case
one was lost."""

REPORT_S, REPORTS_PER_S = 5.0, 1.0
"""The least time between two writes of loads by one member, and the most such writes in a second by all members."""


def act_delay_s(rank: int) -> float:
    """Return how many seconds a process should wait, after the membership of its group has changed, before
    it reassigns the partitions.

    ``rank`` is its position in the order of joining. Processes that joined earlier wait less, so they get to act first.
    """
    # The first process to join has rank 0, and does not wait.
    return RANK_S * min(rank, RANKS) + JUNIOR_S * max(0, rank - RANKS)


def backup_delay_s(rank: int) -> float:
    return 0.0 if rank < SENIORS else BACKUP_S + BACKUP_STEP_S * (rank - SENIORS)


def pause_s(members: int) -> float:
    return min(PAUSE_MOST_S, PAUSE_S * members)


def read_delay_s(members: int) -> float:
    return min(READ_MOST_S, READ_S + PAUSE_S / 5 * members)


def report_s(members: int) -> float:
    return max(REPORT_S, members / REPORTS_PER_S)


def rest_s(members: int, per_s: float, random: float) -> float:
    return max(LOOK_S, members / per_s) * (1 - random / 4)
