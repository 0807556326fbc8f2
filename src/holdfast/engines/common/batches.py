"""Groups lease renewals into batches by lock.

Some engines read a lock's queue of holders and waiters whenever they renew a lease. Grouping lets one read serve
many leases of the same lock.
"""

from __future__ import annotations

import itertools
from collections.abc import Hashable, Iterator, Sequence

from ...model import Claim, Turnstile

CLAIMS_AT_ONCE = 1000
"""The maximum number of leases on one lock that are renewed together. Handling a larger reply would
block an event loop too long.
"""


def by_turnstile(items: Sequence[tuple[Turnstile, Claim]], most: int) -> Iterator[list[tuple[Turnstile, Claim]]]:
    """Split lease renewals into batches, and keep the leases of each lock together.

    ``items`` has one (lock, lease) pair for each renewal. ``most`` is the maximum number of locks in a batch.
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
