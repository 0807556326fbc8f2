"""Compute benchmark results from the events that worker processes recorded.

The results say who owned each partition or led the election, how long nobody did, and when the owners stopped changing.

This module does no I/O, and uses only the events ``own``, ``lost`` and ``killed``. It does not check that the library
behaved correctly; `holdfast.lab.checkers` does that.
"""

import itertools
import math
from collections import Counter, defaultdict
from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from holdfast.lab.checkers.holders import Holders
from holdfast.lab.history import Event, by_time

Key = int | str


class Holding(NamedTuple):
    """The time during which a process owned a partition, or led an election."""

    who: str
    key: Key
    start: float
    end: float
    """The time at which the process stopped being the owner or leader. Infinity if it has not stopped yet."""


def holdings(events: Iterable[Event]) -> list[Holding]:
    """Turn recorded events into periods of ownership, each saying who owned what and when. The
    periods are sorted by start time.
    """
    holders = Holders()
    found: list[Holding] = []
    for event in by_time(events):
        _, ended = holders.follow(event)
        found += [Holding(one.who, one.key, one.own["at"], event["at"]) for one in ended]
    found += [Holding(one.who, one.key, one.own["at"], math.inf) for one in holders.all()]
    return sorted(found, key=lambda one: one.start)


def by_key(found: Iterable[Holding]) -> dict[Key, list[Holding]]:
    keys: dict[Key, list[Holding]] = defaultdict(list)
    for one in found:
        keys[one.key].append(one)
    return keys


class Gap(NamedTuple):
    """A period during which a partition had no owner, or an election had no leader."""

    key: Key
    start: float
    end: float

    @property
    def length_s(self) -> float:
        return self.end - self.start


def gaps(found: Iterable[Holding], keys: Iterable[Key], start: float, end: float) -> list[Gap]:
    """Return the periods between ``start`` and ``end`` during which one of the partitions or
    elections ``keys`` had no owner.

    ``found`` lists who owned what and when.
    """
    keyed = by_key(found)
    free: list[Gap] = []
    for key in keys:
        at = start
        for one in keyed.get(key, []):
            if at < one.start and at < end:
                free.append(Gap(key, at, min(one.start, end)))
            at = max(at, one.end)
        if at < end:
            free.append(Gap(key, at, end))
    return free


class Claims(NamedTuple):
    """The outcome of reassigning partitions after a worker process joined or died: when it finished, and how many
    partitions had two owners.
    """

    settled_at: float
    """The time at which the reassignment was finished, or NaN if it never was.

    From then on, every partition had exactly one owner. If `settled` was called with ``even=True``, the
    partitions were also spread evenly.
    """
    twice: int
    """The number of partitions that two processes owned at the same time, counted from the join or death on."""


def settled(
    found: Sequence[Holding], keys: Collection[Key], members: Collection[str], since: float, *, even: bool
) -> Claims:
    """Find the moment from which all the partitions ``keys`` had exactly one owner each. Also count those that had
    two owners at the same time.

    ``found`` lists who owned what and when. Both results cover only the time from ``since`` on.

    With the keyword argument ``even=True``, the partitions must also be spread evenly over the processes
    ``members``, give or take one.
    """
    least, most = len(keys) // len(members), -(-len(keys) // len(members))
    ends = [(one.end, False, one) for one in found if one.end < math.inf]
    steps = sorted([*ends, *((one.start, True, one) for one in found)], key=lambda step: (step[0], step[1]))
    owners: Counter[Key] = Counter()
    owned: Counter[str] = Counter()
    once, twice = 0, set[Key]()
    settled_at = math.nan
    for at, same in itertools.groupby(steps, key=lambda step: step[0]):
        for _, begins, one in same:
            before = owners[one.key]
            owners[one.key] += 1 if begins else -1
            owned[one.who] += 1 if begins else -1
            once += (owners[one.key] == 1) - (before == 1)
            if owners[one.key] > 1 and at >= since:
                twice.add(one.key)
        right = once == len(keys) and (not even or all(least <= owned[who] <= most for who in members))
        if not right:
            settled_at = math.nan
        elif math.isnan(settled_at):
            settled_at = max(at, since)
    return Claims(settled_at, len(twice))


def owners_at(found: Iterable[Holding], at: float) -> dict[Key, str]:
    """Return the owner of each partition at the time ``at``, according to the recorded ownership periods ``found``."""
    return {one.key: one.who for one in found if one.start <= at < one.end}
