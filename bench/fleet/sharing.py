"""Measure how soon all partitions are owned after members start, after one is killed, and after one joins."""

import math
import time
from typing import NamedTuple

from holdfast._util.clock import now

from .crew import Crew, running_crew
from .engines import FleetEngine, url_of
from .history import Holding, gaps, holdings, owners_at, settled

QUIET_S = 2.0
"""The seconds for which the partitions must keep their owners before the benchmark
considers a reassignment finished.
"""

SETTLES_WITHIN_S = 20.0


class Change(NamedTuple):
    """The measurements of one reassignment of partitions, caused by worker processes joining or being killed."""

    settled_s: float
    """The seconds from the join or kill until every partition had exactly one owner. NaN if that took too long.

    For holdfast, which promises an even spread, the time runs until the partitions were also spread evenly.
    """
    longest_gap_s: float
    """The longest time for which a partition had no owner."""
    twice: int
    """The number of partitions that wrongly had two owners at the same time."""
    moved: int
    """The number of partitions that have another owner than before."""
    least: int
    """The theoretical minimum of ``moved``: how many partitions needed a new owner because of the join or kill."""
    load: float
    """The number of partitions of the busiest worker, divided by the mean of all workers. 1.0
    is a perfectly even spread.
    """


class Round(NamedTuple):
    """The results of one round of the partition assignment benchmark.

    A round has three steps: all workers start together, one worker is killed, and a new worker joins.
    """

    start: Change
    killed: Change
    joined: Change


def measure(engine: FleetEngine, url: str, kind: str, members: int, count: int, ttl_s: float) -> Round:
    """Measure how ``count`` partitions are reassigned in three steps: ``members`` worker processes start, one is
    killed, and a new one joins.

    ``kind`` selects the library that the workers use.
    """
    where = url_of(url, ttl_s)
    with running_crew(kind, where, count=count, ttl_s=ttl_s, expiry_s=engine.expiry_s(ttl_s)) as all_:
        started = all_.start(members)
        start = _change(all_, count, all_.tell(started, "join"), {}, kind)
        before = owners_at(all_.holdings(), now())
        killed = _change(all_, count, all_.kill(started[members // 2]), before, kind)
        before = owners_at(all_.holdings(), now())
        new = all_.start()
        return Round(start, killed, _change(all_, count, all_.tell(new, "join"), before, kind))


def _change(all_: Crew, count: int, since: float, before: dict[int | str, str], kind: str) -> Change:
    """Wait until the partitions are reassigned after a join or kill. Return how long that took, and
    how many partitions moved.

    The worker processes ``all_`` share ``count`` partitions, using the library that ``kind`` selects. ``since`` is the
    time of the join or kill. ``before`` maps each partition to its previous owner.
    """
    names = {member.name for member in all_.members}
    keys = range(count)
    even = kind == "owner"
    found, until = all_.holdings(), now() + SETTLES_WITHIN_S
    claims = settled(found, keys, names, since, even=even)
    while now() < until:
        time.sleep(0.3)  # poll slowly, to leave the CPU to the processes being measured
        if all_.journals.news():
            found = holdings(all_.journals.entries)
            claims = settled(found, keys, names, since, even=even)
        if _knows_all(found, names) and now() > claims.settled_at + QUIET_S:
            break
    owners = owners_at(found, now())
    loads = [sum(owner == name for owner in owners.values()) for name in names]
    free = gaps(found, keys, since, now()) if before else []
    return Change(
        claims.settled_at - since,
        max((gap.length_s for gap in free), default=0.0),
        claims.twice,
        sum(owners.get(key) != who for key, who in before.items()),
        _least(before, names, count) if before else 0,
        max(loads) * len(names) / count,
    )


def _knows_all(found: list[Holding], names: set[str]) -> bool:
    """Return whether every live worker owns a partition, and no other worker does.

    ``names`` are the live workers. ``found`` lists who owned what and when.
    """
    return {one.who for one in found if one.end == math.inf} == names


def _least(before: dict[int | str, str], names: set[str], count: int) -> int:
    """Return the minimum number of partitions that need a new owner after a worker has died or joined.

    ``before`` maps each of the ``count`` partitions to its previous owner. ``names`` are the
    workers that are alive now.

    A dead worker's partitions must all move. After a join, enough must move to spread the partitions evenly again.
    """
    most = -(-count // len(names))
    orphans = sum(who not in names for who in before.values())
    counts = [sum(owner == name for owner in before.values()) for name in names]
    return max(orphans, sum(max(0, owned - most) for owned in counts), count // len(names) if 0 in counts else 0)
