"""When members list each other, and when they read the assignment. This module does no I/O.

All members are signalled when one joins or leaves. If each then listed all, the cost would grow with the square of
their number. So only the oldest do so at once. The others wait for a new assignment, and list one after another only if
none comes. A member's rank is 0 for the oldest, 1 for the next, and so on.
"""

from ..groups.watch import LOOK_S

RANKS = 5
RANK_S = 0.3
"""The oldest member assigns at once. Each of the next ``RANKS`` waits ``RANK_S`` longer, in case nobody has."""

JUNIOR_S = 0.1
"""The same step for all later ranks."""

SENIORS = 2
"""How many of the oldest members list the others at once after a join or a leave."""

WATCHERS = 8
"""How many of the oldest members list the others whenever a lease could expire, since a death sends no signal.

The rest normally read only their own share.
"""

BACKUP_S = 0.3
BACKUP_STEP_S = 0.02
"""The first member after the seniors waits ``BACKUP_S`` for an assignment before it lists; each later one a step more.
"""

PAUSE_S = 0.0005
PAUSE_MOST_S = 2.0
"""The least pause between two assignments, or two listings by one member: ``PAUSE_S`` per member, up to a limit."""

READ_S = 0.003
READ_MOST_S = 0.05
"""The bounds of the delay from a signal of the assignment's lock to the read.

Both taking and releasing the lock signal, and the delay lets one read cover both.
"""

LISTS_PER_S = 10.0
READS_PER_S = 50.0
"""How often a whole group lists its members, and reads the assignment, in case a signal was lost."""

REPORT_S = 5.0
REPORTS_PER_S = 1.0
"""The least time between two writes of one member's loads, and the most writes per second of the whole group."""

SAVE_REPORT_S = 4.0
SAVE_REPORTS_PER_S = 4.0
"""The least time between two reports of one member's saves, and the most reports per second of the whole group."""

RETRY_S = 0.3
RETRIES_PER_S = 50.0
"""The pause of a member that found the assignment's lock taken, and the most tries per second of the whole group."""


def act_delay_s(rank: int) -> float:
    """Return how long a member waits before it assigns after a join or a leave."""
    return RANK_S * min(rank, RANKS) + JUNIOR_S * max(0, rank - RANKS)


def backup_delay_s(rank: int) -> float:
    return 0.0 if rank < SENIORS else BACKUP_S + BACKUP_STEP_S * (rank - SENIORS)


def pause_s(members: int) -> float:
    return min(PAUSE_MOST_S, PAUSE_S * members)


def read_delay_s(members: int) -> float:
    return min(READ_MOST_S, READ_S + PAUSE_S / 5 * members)


def report_s(members: int) -> float:
    return max(REPORT_S, members / REPORTS_PER_S)


def save_report_s(members: int, random: float) -> float:
    return max(SAVE_REPORT_S, members / SAVE_REPORTS_PER_S) * (1 + random / 4)


def save_retry_s(rank: int, random: float) -> float:
    """Return the pause of a member that found the reports' lock taken. The ranks spread out those that collided."""
    return 1 + (rank + random) / SAVE_REPORTS_PER_S


def retry_s(members: int, random: float) -> float:
    return max(RETRY_S, members / RETRIES_PER_S) * (0.5 + random)


def rest_s(members: int, per_s: float, random: float) -> float:
    return max(LOOK_S, members / per_s) * (1 - random / 4)
