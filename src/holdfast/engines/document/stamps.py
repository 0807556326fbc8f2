"""Decides when a claim in a backend expires: as soon as one of two things proves that its lease is over.

* The client has *watched* it: a whole TTL has passed on its own clock since it first saw the claim's last renewal.
* The renewal's *stamp*, the time of its write by the backend's clock, is older than the TTL and the clock's skew.

No step back of a clock makes either come early. A stamp is the latest time that the writer's reading allows, and it
ends a claim only by a reading that was asked for after the stamp was seen.
"""

from collections.abc import Mapping
from typing import NamedTuple

from ...model import NEVER_S
from ..common.queue_change import NO_TOMBSTONES, ClaimQueue, Tombstone
from ..common.queue_entry import QueueEntry, Renewal
from . import timing
from .timing import DRIFT_SHARE, EXACT, JUMP_S, ROUGH, SKEW_S, Reading

MOST_STAMPS = 5
"""How many stamps one renewal has at most. Beyond that, a new one replaces the last."""

MOST_TOMBSTONES = 128
"""How many tombstones a queue keeps. Older ones matter little, since the backend refuses a write that is delayed."""

HARMLESS_LAG_S = SKEW_S - 2 * JUMP_S
"""How far one server's clock may have gone back without its stamps seeming too old to the clients of the others."""

STRETCH = 20
"""After how many TTLs without a write an anchored claim expires, whatever its anchor does."""


class QueueState(NamedTuple):
    """The content of a queue's document. Its times are by the client's own clock."""

    queue: ClaimQueue | None
    last_token: int = 0
    tombstones: Mapping[str, Tombstone] = NO_TOMBSTONES
    seen_at: float = -NEVER_S
    """When the client read or made this state."""
    shift_s: float = 0.0
    """What turns the times of entering and of tombstones into the dates that are stored."""
    loaded: Mapping[str, tuple[QueueEntry, str]] = {}
    """The claims as they were read, with their JSON. Most of them need no converting again."""


def end_of(renewal: Renewal, ttl_s: float, reading: Reading, now: float) -> float:
    """Return when a claim expires, if ``reading`` is still true."""
    # A client that saw the renewal arrive knows its age better than a rough clock does, which may be wrong.
    if (renewal.is_fresh and reading.clock == ROUGH) or (stamp := _stamp(renewal, reading, now)) is None:
        return renewal.watched_at
    return min(renewal.watched_at, stamp + ttl_s + reading.skew_s - reading.earliest(0.0))


def stretch_s(entry: QueueEntry) -> float:
    """Return by how much a claim's anchor may prolong it."""
    return (STRETCH - 1) * entry.claim.ttl_s if entry.anchor else 0.0


def judged(state: QueueState, reading: Reading, shift_s: float, now: float) -> QueueState:
    """Return ``state`` as it is at the time ``now``, by a reading that may be newer than the state."""
    moved_s = state.shift_s - shift_s if reading.clock == EXACT else 0.0
    queue = state.queue
    tombstones = state.tombstones
    if queue is not None:
        claims = dict(queue.claims)
        for id, entry in queue.claims.items() if moved_s else _unsettled(state, reading):
            ends_at = end_of(entry.renewal, entry.claim.ttl_s, reading, now) + stretch_s(entry)
            if moved_s or ends_at != entry.ends_at:
                claims[id] = entry._replace(entered_at=entry.entered_at + moved_s, ends_at=ends_at)
        queue = ClaimQueue(queue.turnstile, claims)
    if moved_s:
        tombstones = {id: tombstone._replace(until=tombstone.until + moved_s) for id, tombstone in tombstones.items()}
    return QueueState(queue, state.last_token, tombstones, seen_at=now, shift_s=shift_s, loaded=state.loaded)


def needs_reading(state: QueueState, reading: Reading, now: float) -> bool:
    """Return whether a change of the judged ``state`` would rest on ``reading``, which may be outdated."""
    if reading.clock not in (EXACT, ROUGH):
        return False
    for entry in _claims(state).values():
        renewal = entry.renewal
        if entry.ends_at <= now < renewal.watched_at + stretch_s(entry):
            return True
        is_ahead = renewal.settled_by is not reading and _stamp(renewal, reading, now) is None
        if is_ahead and any(clock == reading.clock for clock, _ in renewal.stamps):
            return True
    return reading.clock == EXACT and any(tombstone.until <= now for tombstone in state.tombstones.values())


def lacks_stamps(state: QueueState, reading: Reading, now: float) -> bool:
    """Return whether `stamped` would add a stamp."""
    return any(_stamp(entry.renewal, reading, now) is None for _, entry in _unsettled(state, reading))


def stamped(state: QueueState, reading: Reading, now: float) -> QueueState:
    """Return ``state`` as it is to be written: without expired tombstones, and with a usable stamp on every claim.

    A claim lacks one if it was just renewed, an earlier release has stored it, or the clock was set back since.
    """
    queue = state.queue
    latest = reading.latest(now)
    if queue is not None:
        claims = dict(queue.claims)
        for id, entry in _unsettled(state, reading):
            renewal = entry.renewal
            if renewal.watched_at == NEVER_S:
                # If this client's server was set back alone, clients of the others go by the time that it had before.
                before = ((reading.clock, latest + reading.lag_s),) if reading.lag_s > HARMLESS_LAG_S else ()
                renewal = Renewal(entry.ends_at, before, is_fresh=True)
            elif _stamp(renewal, reading, now) is not None:
                continue
            kept = () if reading.clock == EXACT else renewal.stamps[: MOST_STAMPS - 1]
            claims[id] = entry._replace(renewal=renewal._replace(stamps=(*kept, (reading.clock, latest))))
        queue = ClaimQueue(queue.turnstile, claims)
    newest = list(state.tombstones.items())[-MOST_TOMBSTONES:]
    tombstones = {id: tombstone for id, tombstone in newest if tombstone.until > now}
    return state._replace(queue=queue, tombstones=tombstones or NO_TOMBSTONES)


def latest_stamp(reading: Reading, now: float) -> float:
    """Return the latest stamp that can have been written, unless the clock was set back."""
    # The writer has added its margin for drift, and its clock may really have drifted by as much.
    return reading.latest(now) + reading.skew_s + 2 * DRIFT_SHARE * timing.REFRESH_S


def _stamp(renewal: Renewal, reading: Reading, now: float) -> float | None:
    """Return the latest stamp by the clock of ``reading``, except those that it has been set back behind."""
    limit = latest_stamp(reading, now)
    latest = None
    for clock, at in renewal.stamps:
        if clock == reading.clock and at <= limit and (latest is None or at > latest):
            latest = at
    return latest


def _unsettled(state: QueueState, reading: Reading) -> list[tuple[str, QueueEntry]]:
    return [item for item in _claims(state).items() if item[1].renewal.settled_by is not reading]


def _claims(state: QueueState) -> Mapping[str, QueueEntry]:
    return {} if state.queue is None else state.queue.claims
