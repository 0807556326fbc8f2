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
"""Settings for who reassigns a workload's partitions after a process has joined or left.

The oldest process does it immediately. The next ``RANKS`` processes are backups, in case nobody before them acts. Each
backup waits ``RANK_S`` seconds longer than the one before it.
"""

JUNIOR_S = 0.1
"""In a large group, how many seconds longer each process waits than the one before it to reassign partitions.

When a process joins or leaves, the oldest process should reassign the group's partitions. In case it does not, all
others line up by age, each with a longer delay. This small increment applies to all but the first few in that line.
"""

SENIORS = 2
"""How many processes fetch their group's member list without delay when a process joins or leaves.

The oldest processes have this job, since they are the first in line to reassign the group's partitions.
"""

WATCHERS = 8
"""How many processes in a group watch for crashed members, whose partitions must be reassigned.

The server sends no notification when a member dies. So the oldest processes fetch the member list whenever a member's
lease could expire. All other processes normally read only their own list of partitions.
"""

BACKUP_S, BACKUP_STEP_S = 0.3, 0.02
"""How many seconds a process waits for others to reassign the partitions after its group has changed. If they do not,
it fetches the member list itself.

The two oldest processes never wait. The third waits ``BACKUP_S``, and each later process waits ``BACKUP_STEP_S``
longer than the one before.
"""

PAUSE_S, PAUSE_MOST_S = 0.0005, 2.0
"""The minimum pause, in seconds, between two reassignments of a group's partitions. A process also pauses this long
between two fetches of the group's member list.

The pause is ``PAUSE_S`` times the number of processes in the group, capped at ``PAUSE_MOST_S``.
"""

READ_S, READ_MOST_S = 0.003, 0.05
"""The shortest and longest delay, in seconds, between a notification that partitions are being
reassigned and reading the result.

The process that reassigns them takes a lock and then releases it. Each of those steps sends a notification. The
delay lets one read cover both.
"""

LISTS_PER_S, READS_PER_S = 10.0, 50.0
"""How many polls per second a group of processes should make in total, summed over all processes. They poll in
case a notification was lost.

``LISTS_PER_S`` is for fetching the group's member list. ``READS_PER_S`` is for reading which process owns which
partition of the workload.
"""

REPORT_S, REPORTS_PER_S = 5.0, 1.0
"""Limits on how often processes save reports of how much work their partitions cause.

One process waits at least ``REPORT_S`` seconds between two saves. All processes together save at most
``REPORTS_PER_S`` times per second.
"""


def act_delay_s(rank: int) -> float:
    """Return how many seconds a process should wait before it redistributes a shared workload, after another
    process has joined or left.

    ``rank`` is 0 for the oldest process, 1 for the next, and so on. Older processes wait less, so they act first.
    """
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
