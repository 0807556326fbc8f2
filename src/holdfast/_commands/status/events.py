"""Compares two readings of the status, and describes each difference as an event.

Much may happen between two readings. So an event has the time that was recorded for it, or else the bounds of its time.
"""

from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from ..._util.numbers import count, duration
from ..core_access import ChangeStep
from .members import ALIVE, SUSPECT, MemberStatus
from .overview import RESTARTING, ElectionStatus, Failover, Overview
from .partitions import PartitionsStatus

GAP_S = 3.0
"""If two readings are further apart than this, the time of the second does not pass for that of a change."""

RUNNING_STATES = ("starting", "ready", "running")
"""The states that `holdfast lead` publishes while its command runs, each at most once for a run."""


class StatusEvent(NamedTuple):
    """A change seen while monitoring a coordination server, such as a new leader in an election.

    ``kind`` says what happened:

    - "joined", "left": a process has joined a group, or is no longer listed in it, for whatever reason.
    - "suspect", "alive": a process is late in renewing its lease, or has caught up.
    - "leader": an election has a different leader, or none, or its winner has confirmed that it leads.
    - "restart": a leader is restarting its command, or has restarted it.
    - "moved": partitions of a shared workload have changed their owner.
    - "failover": a failover was recorded, or its record was updated. The event says how long it took, if known.
    - "out", "back": the server has stopped answering, or answers again.
    - "held_back", "resumed": free locks are held back after a loss, or are granted again.

    ``address`` names what has changed, such as ``election:nightly``. It is empty for the last four kinds.
    ``at`` is in seconds since 1970. If ``not_before`` is set, the time is unknown, and lies between that and ``at``.
    """

    at: float
    address: str
    kind: str
    text: str
    not_before: float | None = None


class _Change(NamedTuple):
    """An event before it is timed. ``recorded_at`` is None if nobody has recorded when it happened."""

    address: str
    kind: str
    text: str
    recorded_at: float | None = None


class _Member(NamedTuple):
    """A member, under the name that the tables show."""

    name: str
    status: MemberStatus


def changes(before: Overview | None, now: Overview) -> list[StatusEvent]:
    """Return an event for each change, the oldest first.

    If ``before`` is None, everything but past failovers is reported as new.
    """
    was = before or Overview(now.at, read_at=now.read_at)
    found = [
        *_delays(was, now),
        *_leaders(was, now),
        *_restarts(was, now),
        *_memberships(was, now),
        *_moves(was, now),
        *_failovers(before, now),
    ]
    return sorted((_timed(change, was, now) for change in found), key=lambda event: event.at)


def _timed(change: _Change, was: Overview, now: Overview) -> StatusEvent:
    address, kind, text, recorded_at = change
    if recorded_at is None:
        return StatusEvent(now.at, address, kind, text, not_before=was.at if _is_gap(was, now) else None)
    # A recorded time comes from another machine's clock, so the time of a prompt reading is the better one.
    is_prompt = not _is_gap(was, now) and recorded_at > now.at - GAP_S
    return StatusEvent(now.at if is_prompt else min(recorded_at, now.at), address, kind, text)


def _is_gap(was: Overview, now: Overview) -> bool:
    # The monotonic clock may stop while the machine sleeps.
    return max(now.read_at - was.read_at, now.at - was.at) > GAP_S


def _delays(was: Overview, now: Overview) -> Iterator[_Change]:
    if now.delay is not None and was.delay is None:
        left = duration(max(0.0, now.delay.until - now.at))
        yield _Change("", "held_back", f"locks are held back for at most {left}, because {now.delay.why}")
    elif now.delay is None and was.delay is not None:
        yield _Change("", "resumed", "locks are no longer held back")


def _leaders(was: Overview, now: Overview) -> Iterator[_Change]:
    for name, (old, new) in _paired(was.elections, now.elections).items():
        former = old.leader if old else None
        leader = new.leader if new else None
        is_same_term = (former and former.claim.id) == (leader and leader.claim.id)
        if is_same_term and (_is_led(old) or not _is_led(new)):
            continue
        if leader is None:
            text = "nobody leads"
        elif _is_led(new):
            text = f"{leader.claim.owner} leads (token {leader.claim.token})"
        else:
            text = f"{leader.claim.owner} is elected (token {leader.claim.token}) but has not taken over"
        if former and _is_led(old) and not _is_gap(was, now):  # in a gap, others may have led
            text += f", after {former.claim.owner}"
        began_at = None if new is None or new.since_s is None else now.at - new.since_s
        yield _Change(f"election:{name}", "leader", text, began_at)


def _is_led(election: ElectionStatus | None) -> bool:
    """Return whether the winner has recorded that it leads. The engine also admits a candidate that has died."""
    return election is not None and election.since_s is not None


def _restarts(was: Overview, now: Overview) -> Iterator[_Change]:
    run_by_lead = {failover.name for failover in _latest_of_elections(now) if _has_started_command(failover)}
    for name, (old, new) in _paired(was.elections, now.elections).items():
        if not (old and old.leader and new and new.leader) or old.published_at == new.published_at:
            continue
        who = new.leader.claim.owner
        is_same_term = old.leader.claim.id == new.leader.claim.id
        if new.state == RESTARTING and (old.state != RESTARTING or name in run_by_lead):
            yield _Change(f"election:{name}", "restart", f"{who} is restarting", new.published_at)
        elif is_same_term and name in run_by_lead and _is_another_run(old.state, new.state):
            yield _Change(f"election:{name}", "restart", f"{who} has restarted its command", new.published_at)


def _latest_of_elections(view: Overview) -> Iterable[Failover]:
    """Return the failover that elected the last leader of each election."""
    return {failover.name: failover for failover in reversed(view.failovers) if failover.kind == "election"}.values()


def _has_started_command(failover: Failover) -> bool:
    return any(step.what == "CMD started" for step in failover.change.steps)


def _is_another_run(old_state: str, new_state: str) -> bool:
    """Return whether `holdfast lead` has restarted its command, given that it has published a state again.

    A restart may take less time than a poll, so the state `RESTARTING` need not have been seen.
    """
    has_become_ready = (old_state, new_state) == ("starting", "ready")
    return old_state in (*RUNNING_STATES, RESTARTING) and new_state in RUNNING_STATES and not has_become_ready


def _memberships(was: Overview, now: Overview) -> Iterator[_Change]:
    old = dict(_members(was))
    new = dict(_members(now))
    for address in sorted(old.keys() | new.keys()):
        old_members = old.get(address, {})
        new_members = new.get(address, {})
        joined = [member for id, member in new_members.items() if id not in old_members]
        gone = [member for id, member in old_members.items() if id not in new_members]
        # A live process gets a new claim when it queues again, as after a hand-over or a data loss.
        rejoined = Counter(map(_process, joined)) & Counter(map(_process, filter(_is_alive, gone)))
        for member in _without(gone, rejoined):
            yield _Change(address, "left", f"{member.name} {_departure(address, member, was, now)}")
        for member in _without(joined, rejoined):
            yield _Change(address, "joined", f"{member.name} joined", now.at - member.status.claim.age_s)
        for id, (name, status) in new_members.items():
            if id in old_members and status.health != old_members[id].status.health:
                left = f": {duration(status.claim.remaining_s)} of its lease left" if status.health != ALIVE else ""
                yield _Change(address, status.health, f"{name} is {status.health}{left}")


def _process(member: _Member) -> tuple[str, str]:
    return member.name, member.status.claim.owner


def _is_alive(member: _Member) -> bool:
    return member.status.health == ALIVE


def _without(members: Iterable[_Member], processes: Counter[tuple[str, str]]) -> Iterator[_Member]:
    """Yield ``members``, but skip as many of each process as ``processes`` counts."""
    to_skip = processes.copy()
    for member in members:
        to_skip[_process(member)] -= 1
        if to_skip[_process(member)] < 0:
            yield member


def _departure(address: str, member: _Member, was: Overview, now: Overview) -> str:
    """Say how a ``member`` of ``was`` has gone, if that is known."""
    portions = (
        portion for shared in now.partitions if address == f"partitions:{shared.name}" for portion in shared.portions
    )
    if any(portion.leaving and portion.name == member.name for portion in portions):
        return "is leaving"
    is_lease_over = member.status.claim.remaining_s <= max(now.read_at - was.read_at, now.at - was.at)
    if member.status.health == SUSPECT and is_lease_over and not _is_gap(was, now):
        return "is gone: its lease ran out"
    # A release looks just like an eviction, a data loss, or the early removal of a dead process's claim.
    return "is no longer listed"


def _members(view: Overview) -> Iterator[tuple[str, dict[str, _Member]]]:
    """Yield each address with its members, by the ids of their claims."""
    for election in view.elections:
        yield f"election:{election.name}", _by_id(_Member(member.claim.owner, member) for member in election.members)
    for group in view.groups:
        yield f"group:{group.name}", _by_id(_Member(member.claim.owner, member) for member in group.members)
    for shared in view.partitions:
        members = (_Member(portion.name, portion.member) for portion in shared.portions if portion.member)
        yield f"partitions:{shared.name}", _by_id(members)


def _by_id(members: Iterable[_Member]) -> dict[str, _Member]:
    return {member.status.claim.id: member for member in members}


def _moves(was: Overview, now: Overview) -> Iterator[_Change]:
    """Yield a "moved" event for each pair of old and new owner."""
    for name, (old, new) in _paired(was.partitions, now.partitions).items():
        former = {place.partition: place.owner for place in old.places} if old else {}
        present = {place.partition: place.owner for place in new.places} if new else {}
        pairs = Counter((former.get(partition, ""), owner) for partition, owner in present.items())
        for (source, target), number in pairs.most_common():
            if source != target:
                what = count(number, "partition")
                origin = f" from {source}" if source else ""
                yield _Change(
                    f"partitions:{name}",
                    "moved",
                    f"{what}{origin} to {target}" if target else f"{what}{origin} without an owner",
                )


def _failovers(was: Overview | None, now: Overview) -> Iterator[_Change]:
    if was is None:
        return
    known = {_identity(failover): failover for failover in was.failovers}
    for failover in reversed(now.failovers):
        change = failover.change
        before = known.get(_identity(failover))
        if before is None or before.change != change:
            news = f" ({change.why})" if before is None else f": {change.steps[-1].what}"
            is_newly_timed = before is None or before.took_s is None
            took = f", took {duration(failover.took_s)}" if is_newly_timed and failover.took_s is not None else ""
            at = failover.at if before is None else change.steps[-1].at
            yield _Change(failover.address, "failover", f"{change.what}{news}{took}", at)


def _identity(failover: Failover) -> tuple[str, str, tuple[ChangeStep, ...]]:
    """Return a key for ``failover`` that stays the same while it progresses."""
    return failover.address, failover.change.what, failover.change.steps[:1]


def _paired[T: (ElectionStatus, PartitionsStatus)](
    old: Iterable[T], new: Iterable[T]
) -> Mapping[str, tuple[T | None, T | None]]:
    """Map each name to its old and its new item, with None for a missing one."""
    was = {item.name: item for item in old}
    now = {item.name: item for item in new}
    return {name: (was.get(name), now.get(name)) for name in sorted(was.keys() | now.keys())}
