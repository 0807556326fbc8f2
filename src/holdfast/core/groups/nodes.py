"""Follows which nodes a group's ring has.

A member vanishes from the list when it leaves or dies, but also when the engine was away or has lost its data. Then it
will join again, so its node is kept for a grace. An outage that ends a lease lasts for over half of it, and shows as a
gap between two looks. After a loss of data, none of the earlier claims is listed.
"""

from collections.abc import Callable, Collection
from typing import NamedTuple

from ...model import NEVER_S, ClaimView, Turnstile
from ..session import Session
from .group import check_seconds
from .roster import split_payload
from .watch import BackgroundWatch

LOOKS_PER_LEASE = 6

Nodes = dict[str, tuple[float, str | None]]
"""The weight and the zone of each node."""


class _Known(NamedTuple):
    id: str
    node: tuple[float, str | None]
    kept_until: float | None = None  # None while it is listed


class _Doubts(NamedTuple):
    """The signs that a member which one listing lacks is still alive."""

    was_blind: bool
    """The gap since the last listing was long enough for an outage to end a lease."""
    is_forgotten: bool
    """None of the earlier claims is listed, so the engine may have lost its data."""
    unproven: Collection[str]
    """The ids of new claims whose lease is so short that an outage in the gap before their first listing may end it.

    `was_blind` misses such a gap, since it judges by the leases that were known before.
    """
    grace_s: float
    """How long a node is kept if its grace begins now."""


class GroupNodes:
    """Calls ``publish`` with all nodes, and the names of those that begin a grace, whenever there is news."""

    def __init__(
        self,
        session: Session,
        turnstile: Turnstile,
        grace_s: float | None,
        publish: Callable[[Nodes, list[str]], object],
    ) -> None:
        check_seconds("grace_s", grace_s)
        self._session = session
        self._grace_s = grace_s
        self._publish = publish
        self.watch = BackgroundWatch(session, turnstile, self._look)
        self._known: dict[str, _Known] = {}
        self._lengths: dict[str, float] = {}  # engines list only what is left of a lease, so this is the most seen
        self._draining: set[str] = set()  # the ids of the members that have announced that they leave
        # The shortest and the longest lease of the last listing that had members.
        self._shortest_s = NEVER_S
        self._longest_s = 0.0
        self._looked_at = session.runtime.now()
        self._doubt_until = -NEVER_S  # the end of the grace after the last outage
        self._unproven: dict[str, float] = {}  # until when each id belongs to `_Doubts.unproven`
        self._most_kept = 0

    @property
    def age_s(self) -> float:
        return self._session.runtime.now() - self._looked_at

    async def _look(self) -> tuple[None, float]:
        session = self._session
        await self.watch.claims.refresh()
        claims = self.watch.claims.snapshot.admitted
        members = [claim for claim in claims if not claim.weight]
        # The notice of a draining member may vanish just before the member does.
        self._draining &= {claim.id for claim in members}
        self._draining |= {claim.payload.decode(errors="replace") for claim in claims if claim.weight}
        if not self.watch.has_ended:
            self._update(members, session.runtime.now())
        return None, min([self._shortest_s / LOOKS_PER_LEASE, *(claim.remaining_s for claim in members)])

    def _update(self, members: list[ClaimView], now: float) -> None:
        """Take in a listing of the members, and publish the nodes if they have changed."""
        doubts = self._judge_listing(members, now)
        listed, drained = self._nodes_of(members)
        in_grace = self._in_grace(listed.keys() | drained, doubts, now)

        # A bound, since outages may follow each other for ever. It has room for those that an outage has removed, and
        # for as many that join and leave before they are back. Those whose grace is oldest are dropped first.
        self._most_kept = max(self._most_kept, 2 * len(listed))
        before = self._known
        kept = sorted(in_grace, key=lambda name: before[name].kept_until or NEVER_S)[-self._most_kept :]
        self._known = listed | {name: before[name]._replace(kept_until=in_grace[name]) for name in kept}

        newly_kept = [name for name in kept if before[name].kept_until is None]
        nodes = {name: known.node for name, known in self._known.items()}
        if newly_kept or nodes != {name: known.node for name, known in before.items()}:
            self._publish(nodes, newly_kept)

    def _judge_listing(self, members: list[ClaimView], now: float) -> _Doubts:
        """Note the lengths of the members' leases. Return the signs that the listing may lack live members."""
        least_s = self._session.engine.capabilities.min_ttl_s
        lengths = {claim.id: max(claim.remaining_s, self._lengths.get(claim.id, least_s)) for claim in members}
        longest_s = max([self._longest_s, *lengths.values()])
        grace_s = longest_s + self._session.patience_s if self._grace_s is None else self._grace_s
        gap_s = self.age_s
        was_blind = gap_s > self._shortest_s / 2
        if was_blind:
            self._doubt_until = now + grace_s
        is_forgotten = lengths.keys().isdisjoint(self._lengths)

        # A shorter lease may have begun and been lost within the gap. That shows once it should have been renewed.
        unproven = {id: until for id, until in self._unproven.items() if now < until}
        new = {id: length_s for id, length_s in lengths.items() if id not in self._lengths}
        self._unproven = unproven | {id: now + 2 * length_s for id, length_s in new.items() if gap_s > length_s / 2}

        self._looked_at = now
        self._lengths = lengths
        if members:
            self._shortest_s = min(lengths.values())
            self._longest_s = max(lengths.values())
        return _Doubts(was_blind, is_forgotten, unproven.keys(), grace_s)

    def _nodes_of(self, members: list[ClaimView]) -> tuple[dict[str, _Known], set[str]]:
        """Return the nodes of the members that take calls, by name, and the names of those that drain."""
        listed: dict[str, _Known] = {}
        drained: set[str] = set()
        for claim in members:  # of those with one address, the last to join gives the weight and the zone
            payload, node = split_payload(claim.payload)
            name = payload.decode(errors="surrogateescape")
            if claim.id in self._draining:
                drained.add(name)
            elif name:
                listed[name] = _Known(claim.id, node)
        return listed, drained

    def _in_grace(self, accounted_for: set[str], doubts: _Doubts, now: float) -> dict[str, float]:
        """Return the known nodes that have vanished but may be alive, each with the end of its grace."""
        in_grace: dict[str, float] = {}
        for name, known in self._known.items():
            if name in accounted_for or known.id in self._draining:
                continue
            if known.kept_until is not None and not doubts.was_blind:
                until = known.kept_until
            elif doubts.is_forgotten or known.id in doubts.unproven:
                until = now + doubts.grace_s
            else:
                until = self._doubt_until  # this has passed, unless there was an outage lately
            if now < until:
                in_grace[name] = until
        return in_grace
