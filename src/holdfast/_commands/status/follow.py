"""Polls an engine's status, also through outages, and reports what changes.

A change that is undone between two polls goes unnoticed.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Iterator, Mapping
from dataclasses import replace
from functools import partial
from typing import NamedTuple, TypeVar

from ... import model
from ..._util.numbers import count, duration
from ...errors import HoldfastError, Misuse, Unsupported
from ...model import Turnstile
from ..core_access import ChangeStep, Session
from .members import ALIVE, LeaseLengths, MemberStatus
from .overview import ElectionStatus, Failover, Overview, gather
from .partitions import PartitionsStatus
from .recovery_delay import read_delay

T = TypeVar("T", ElectionStatus, PartitionsStatus)

PATIENCE_S = 1.0
"""How long the engine may take to answer before an outage is reported."""

MOST_LOCKS = 100
"""How many locks a poll reads: enough to fill a terminal."""

LEAST_S = 0.1
"""The shortest time between two polls, however many signals arrive."""

BUSY_SHARE = 0.2
"""The largest fraction of the time spent on polling, so that watching many locks does not overload the engine."""


DELAY_KINDS = ("held_back", "resumed")
"""The kinds of the events about a recovery delay."""

GatherOverview = Callable[[LeaseLengths, float], Awaitable[Overview]]
"""Reads the status, given the estimates of TTLs and the timeout of each request in seconds."""


class StatusEvent(NamedTuple):
    """A change seen while monitoring a coordination server, such as a new leader in an election.

    ``kind`` says what happened:

    - "joined", "left": a process has joined or left a group.
    - "suspect", "alive": a process is late in renewing its lease, or has caught up.
    - "leader": an election has a different leader, or none.
    - "moved": partitions of a shared workload have changed their owner.
    - "failover": a failover was recorded, or its record was updated. The event says how long it took.
    - "out", "back": the server has stopped answering, or answers again.
    - "held_back", "resumed": free locks are held back after a loss, or are granted again.

    ``address`` names what has changed, such as ``election:nightly``. It is empty for the last four kinds.
    ``at`` is in seconds since 1970.
    """

    at: float
    address: str
    kind: str
    text: str


class StatusFollower:
    """A poller of the status. ``view`` is what the last `look` has read.

    It has only names that start with ``prefix``, and at most `MOST_LOCKS` locks. ``see`` replaces the function that
    reads the status.
    """

    def __init__(
        self, session: Session, prefix: str = "", every_s: float = 1.0, see: GatherOverview | None = None
    ) -> None:
        self.mailbox = session.runtime.mailbox()
        self.view: Overview | None = None
        self.trouble = ""
        self.out_since: float | None = None  # when the engine stopped answering, in seconds since 1970
        self._session = session
        self._see = see or partial(gather, session, prefix, most=MOST_LOCKS)
        self._every_s = every_s
        self._lengths = LeaseLengths(session.engine.capabilities.ttl_s is None)
        self._watched: dict[str, Turnstile] = {}
        self._looked_at = 0.0
        self._took_s = 0.0

    async def look(self) -> list[StatusEvent]:
        """Read the status, and return the changes since the last call.

        An outage is an event too. Of holdfast's errors, only `Misuse` and `Unsupported` are raised.
        """
        runtime = self._session.runtime
        self._looked_at = runtime.now()
        try:
            view = await self._see(self._lengths, PATIENCE_S)
            await self._watch(view)
        except (Misuse, Unsupported):
            raise
        except HoldfastError as trouble:
            self._took_s = 0.0
            self.trouble = str(trouble)
            if self.out_since is not None:
                return []
            self.out_since = runtime.wall()
            return [StatusEvent(self.out_since, "", "out", f"the engine cannot be reached, still trying: {trouble}")]
        view = replace(view, delay=await read_delay(self._session, self.view.delay if self.view else None))
        self._took_s = runtime.now() - self._looked_at
        before = self.view
        self.view = view
        return [*self._back(), *changes(before, view)]

    async def wait(self) -> None:
        """Wait until the engine signals a change, or the next poll is due."""
        runtime = self._session.runtime
        rest_s = max(LEAST_S, self._took_s / BUSY_SHARE)
        signal = await runtime.wait_signal(self.mailbox, self._looked_at + max(self._every_s, rest_s))
        if signal is not None and signal.kind == model.CHANGED:
            pause_s = self._looked_at + rest_s - runtime.now()
            if pause_s > 0:
                await runtime.sleep(pause_s)
        while signal is not None:
            signal = await runtime.wait_signal(self.mailbox, runtime.now())

    async def _watch(self, view: Overview) -> None:
        """Subscribe to the signals of ``view.announcing``, and of nothing else."""
        if not self._session.engine.capabilities.signals:
            return
        there = {turnstile.address: turnstile for turnstile in view.announcing}
        for address in self._watched.keys() - there.keys():
            await self._session.unwatch(self._watched.pop(address), self.mailbox)
        for address in there.keys() - self._watched.keys():
            await self._session.watch(there[address], self.mailbox)
            self._watched[address] = there[address]

    def _back(self) -> list[StatusEvent]:
        if self.out_since is None:
            return []
        now = self._session.runtime.wall()
        lasted_s = now - self.out_since
        self.out_since = None
        self.trouble = ""
        return [StatusEvent(now, "", "back", f"the engine answers again, after {duration(lasted_s)}")]


def changes(before: Overview | None, now: Overview) -> list[StatusEvent]:
    """Return an event for each change. If ``before`` is None, everything but past failovers is reported as new."""
    was = before or Overview(now.at)
    found = [
        *_delays(was, now),
        *_leaders(was, now),
        *_memberships(was, now),
        *_moves(was, now),
        *_failovers(before, now),
    ]
    return [StatusEvent(now.at, *change) for change in found]


def _delays(was: Overview, now: Overview) -> Iterator[tuple[str, str, str]]:
    if now.delay is not None and was.delay is None:
        left = duration(max(0.0, now.delay.until - now.at))
        yield "", "held_back", f"locks are held back for at most {left}, because {now.delay.why}"
    elif now.delay is None and was.delay is not None:
        yield "", "resumed", "locks are no longer held back"


def _leaders(was: Overview, now: Overview) -> Iterator[tuple[str, str, str]]:
    for name, (old, new) in _paired(was.elections, now.elections).items():
        former = old and old.leader
        leader = new and new.leader
        if (former and former.claim.id) == (leader and leader.claim.id):
            continue
        text = f"{leader.claim.owner} leads (token {leader.claim.token})" if leader else "nobody leads"
        yield f"election:{name}", "leader", text + (f", after {former.claim.owner}" if former else "")


def _memberships(was: Overview, now: Overview) -> Iterator[tuple[str, str, str]]:
    old = dict(_members(was))
    new = dict(_members(now))
    for address in sorted(old.keys() | new.keys()):
        old_members = old.get(address, {})
        new_members = new.get(address, {})
        for id, member in new_members.items():
            who = member.claim.owner
            if id not in old_members:
                yield address, "joined", f"{who} joined"
            elif member.health != old_members[id].health:
                left = f": {duration(member.claim.remaining_s)} of its lease left" if member.health != ALIVE else ""
                text = f"{who} is {member.health}{left}"
                yield address, member.health, text
        for id in old_members.keys() - new_members.keys():
            member = old_members[id]
            ran_out = member.claim.remaining_s <= now.read_at - was.read_at
            who = member.claim.owner
            yield address, "left", f"{who} is gone: its lease ran out" if ran_out else f"{who} left"


def _members(view: Overview) -> Iterator[tuple[str, dict[str, MemberStatus]]]:
    for election in view.elections:
        yield f"election:{election.name}", {member.claim.id: member for member in election.members}
    for group in view.groups:
        yield f"group:{group.name}", {member.claim.id: member for member in group.members}
    for partitions in view.partitions:
        yield (
            f"partitions:{partitions.name}",
            {portion.member.claim.id: portion.member for portion in partitions.portions if portion.member},
        )


def _moves(was: Overview, now: Overview) -> Iterator[tuple[str, str, str]]:
    """Yield a "moved" event for each pair of old and new owner."""
    for name, (old, new) in _paired(was.partitions, now.partitions).items():
        former = {place.partition: place.owner for place in old.places} if old else {}
        present = {place.partition: place.owner for place in new.places} if new else {}
        pairs = Counter((former.get(partition, ""), owner) for partition, owner in present.items())
        for (source, target), number in pairs.most_common():
            if source != target:
                what = count(number, "partition")
                origin = f" from {source}" if source else ""
                yield (
                    f"partitions:{name}",
                    "moved",
                    f"{what}{origin} to {target}" if target else f"{what}{origin} without an owner",
                )


def _failovers(was: Overview | None, now: Overview) -> Iterator[tuple[str, str, str]]:
    if was is None:
        return
    known = {_identity(failover): failover for failover in was.failovers}
    for failover in reversed(now.failovers):
        change = failover.change
        before = known.get(_identity(failover))
        if before != failover:
            news = f" ({change.why})" if before is None else f": {change.steps[-1].what}"
            yield failover.address, "failover", f"{change.what}{news}, took {duration(change.took_s)} once noticed"


def _identity(failover: Failover) -> tuple[str, str, tuple[ChangeStep, ...]]:
    """Return a key for ``failover`` that stays the same while it progresses."""
    return failover.address, failover.change.what, failover.change.steps[:1]


def _paired(old: Iterable[T], new: Iterable[T]) -> Mapping[str, tuple[T | None, T | None]]:
    """Map each name to its old and its new item, with None for a missing one."""
    was = {item.name: item for item in old}
    now = {item.name: item for item in new}
    return {name: (was.get(name), now.get(name)) for name in sorted(was.keys() | now.keys())}
