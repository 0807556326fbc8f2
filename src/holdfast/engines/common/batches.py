"""Batches of renewals for engines that read the queue of a turnstile to renew its claims."""

from __future__ import annotations

import itertools
from collections.abc import Hashable, Iterator, Sequence

from ...model import Claim, Turnstile

CLAIMS_AT_ONCE = 1000
"""How many claims of one queue are renewed together. Handling a larger reply would block an event loop too long."""


def by_turnstile(items: Sequence[tuple[Turnstile, Claim]], most: int) -> Iterator[list[tuple[Turnstile, Claim]]]:
    """Split ``items``, the (lock, lease) pairs to renew, into batches that each cover at most ``most`` locks. Leases of
    the same lock are grouped together.
    """
    queues: dict[Hashable, list[tuple[Turnstile, Claim]]] = {}
    for turnstile, claim in items:
        queues.setdefault(claim.id if turnstile.announces else turnstile, []).append((turnstile, claim))
    parts = (
        queue[start : start + CLAIMS_AT_ONCE]
        for queue in queues.values()
        for start in range(0, len(queue), CLAIMS_AT_ONCE)
    )
    while batch := list(itertools.islice(parts, most)):
        yield list(itertools.chain.from_iterable(batch))
