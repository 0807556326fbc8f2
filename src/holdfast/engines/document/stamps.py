"""Judges the times that a queue's document has from the store's clock, which may have been set back since.

A writer stamps the end of a lease or a tombstone by its last reading of that clock. After a step back, a client with
an older reading would find such a stamp expired at once. So a stamp is judged only by a reading that was asked for
after the stamp was seen: no step back can put that reading ahead of the writer's.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

from ..common.queue_change import QueueEntry, QueueTime
from . import timing
from .contents import QueueState


def needs_reading(state: QueueState, moment: QueueTime, timed: QueueState | None) -> bool:
    """Return whether the store's clock must be read again before ``state`` is changed at ``moment``.

    That is so if a stamp seems to be over or too far ahead, and is not in ``timed``, a state of the queue that was seen
    before the last reading.
    """
    for entry in _entries(state):
        if entry.ends_at <= moment.now or _is_ahead(entry, moment):
            seen = timed and timed.queue and timed.queue.claims.get(entry.claim.id)
            if not seen or (seen.token, seen.renewals, seen.ends_at) != (entry.token, entry.renewals, entry.ends_at):
                return True
    return any(
        one.until <= moment.now and (timed is None or timed.tombstones.get(id) != one)
        for id, one in state.tombstones.items()
    )


def corrected(state: QueueState, moment: QueueTime) -> QueueState:
    """Return ``state`` without expired tombstones, and with no lease that ends later than a new one would.

    A lease from before a step back would otherwise outlast its holder by the length of the step. If there is nothing to
    correct, the result is ``state`` itself.
    """
    ahead = {
        entry.claim.id: entry._replace(ends_at=moment.leases_from + entry.claim.ttl_s)
        for entry in _entries(state)
        if _is_ahead(entry, moment)
    }
    if ahead and state.queue is not None:
        state = state._replace(queue=replace(state.queue, claims={**state.queue.claims, **ahead}))
    if any(one.until <= moment.now for one in state.tombstones.values()):
        state = state._replace(tombstones={id: one for id, one in state.tombstones.items() if one.until > moment.now})
    return state


def _entries(state: QueueState) -> Iterable[QueueEntry]:
    return () if state.queue is None else state.queue.claims.values()


def _is_ahead(entry: QueueEntry, moment: QueueTime) -> bool:
    # The writer has added its margin for drift, and its clock may really have drifted by as much.
    margin_s = 2 * timing.DRIFT_SHARE * timing.REFRESH_S
    return entry.ends_at > moment.leases_from + entry.claim.ttl_s + margin_s
