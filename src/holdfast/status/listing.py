"""Finding the locks, elections, groups and partitions of an engine page by page, since there may be very many."""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from ..core.partitions.membership import partition_turnstile
from ..core.session import Session
from ..model import NEVER_S, Listed, Turnstile, is_named

FLEET = ("election", "group", "partitions", "partition")
"""The kinds of turnstiles that are no locks. A listing returns all of these, whatever the limit for locks."""


class LockTotals(NamedTuple):
    """The number of locks, of clients that hold locks, and of clients that wait."""

    locks: int = 0
    admitted: int = 0
    waiting: int = 0


NONE = LockTotals()


@dataclass(frozen=True, slots=True)
class FoundTurnstiles:
    """The result of `find`: the locks, elections, groups of processes and sets of work partitions
    that are in use on a backend.
    """

    fleet: Sequence[Turnstile]
    """The elections, groups and partitions, sorted by address."""
    locks: Sequence[Listed]
    """The locks, those with the most waiters first. Their number may be limited."""
    unlisted: LockTotals
    """The numbers for the locks that the limit left out."""


async def find(
    session: Session, prefix: str = "", most: int | None = None, patience_s: float | None = None
) -> FoundTurnstiles:
    """List the locks, elections, groups and partitions that are in use.

    ``prefix`` filters them by name, with or without the kind: both "night" and "election:night" match
    ``election:nightly``. If a set of partitions matches, the lock of each of its partitions is listed too. ``most``
    limits the number of other locks.

    Raises `Unavailable` if a request takes longer than ``patience_s`` seconds, by default the client's own limit.
    """
    seen: set[str] = set()
    fleet: list[Turnstile] = []
    locks: list[Listed] = []
    totals = NONE
    start = ""
    while True:
        page = await session.call(session.engine.page(prefix, start), give_up_at(session, patience_s))
        new = [one for one in page.found if one.turnstile.address not in seen]
        seen.update(one.turnstile.address for one in new)
        fleet += [one.turnstile for one in new if one.turnstile.kind in FLEET]
        others = [one for one in new if one.turnstile.kind not in FLEET]
        totals = _added(totals, others, 1)
        locks += others
        if most is not None:
            locks = heapq.nsmallest(most, locks, key=_busiest_first)
        if not page.next:
            break
        start = page.next
    fleet += _missed_partition_locks(fleet, prefix)
    fleet.sort(key=lambda one: one.address)
    return FoundTurnstiles(fleet, sorted(locks, key=_busiest_first), _added(totals, locks, -1))


def give_up_at(session: Session, patience_s: float | None) -> float:
    """Return the deadline for a request that may take ``patience_s`` seconds from now, or infinity if that is None."""
    return NEVER_S if patience_s is None else session.runtime.now() + patience_s


def _busiest_first(one: Listed) -> tuple[int, str]:
    return -one.waiting, one.turnstile.address


def _added(totals: LockTotals, locks: Iterable[Listed], sign: int) -> LockTotals:
    for _, admitted, waiting in locks:
        totals = LockTotals(totals.locks + sign, totals.admitted + sign * admitted, totals.waiting + sign * waiting)
    return totals


def _missed_partition_locks(fleet: Sequence[Turnstile], prefix: str) -> Iterator[Turnstile]:
    """Yield the locks of single partitions that a search for ``prefix`` has missed. ``fleet`` is what the search found.

    For example, the prefix "partitions:jobs" finds that set of partitions. It misses their locks, because these are
    named ``partition:jobs/0``, ``partition:jobs/1`` and so on.
    """
    for one in fleet:
        if one.kind == "partitions" and not is_named(partition_turnstile(one.name, 0).address, prefix):
            yield from (partition_turnstile(one.name, partition) for partition in range(one.capacity))
