"""The conditions with which a renewal confirms that claims have kept their status, without reading their queues."""

from collections.abc import Sequence
from typing import NamedTuple

from ...model import Claim, ClaimStatus, Turnstile
from .checks import MAX_READS
from .requests import KeyRange, changed_at, changed_before, created_at
from .state import LinkState, OwnClaim


class Unchanged(NamedTuple):
    """If the conditions are met, a waiter still has the status ``waiting``. For a holder, that is None."""

    own: OwnClaim
    conditions: list[bytes]
    waiting: ClaimStatus | None


def unchanged(state: LinkState, items: Sequence[tuple[Turnstile, Claim]], watcher: object) -> list[Unchanged]:
    """Return the conditions for every claim, or nothing if one of them has to be read."""
    same: list[Unchanged] = []
    for turnstile, claim in items:
        own = state.own_claim(turnstile, claim.id)
        if own is None or not own.changed or not claim.inbox:
            return []
        conditions = [changed_at(KeyRange(own.key), own.changed)]
        last = own.last_wait
        if own.admitted:
            if not own.wanted and (claim.weight or not turnstile.announces):
                # Whoever wants the lock has added a claim or a want note since.
                conditions.append(changed_before(own.keys.claims_and_want_note, own.read_at + 1))
            same.append(Unchanged(own, conditions, None))
        elif last is not None and last.watcher is watcher:
            conditions += [created_at(KeyRange(blocker.key), blocker.token) for blocker in last.blockers]
            same.append(Unchanged(own, conditions, last.status))
        else:
            return []  # a new watcher begins to watch a waiter when its queue is read
    return same if sum(len(entry.conditions) for entry in same) <= MAX_READS else []
