"""Splits work into batches that fit one request: renewals by lock, and keys by their size."""

import itertools
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence

from ...model import Claim, Turnstile

CLAIMS_AT_ONCE = 1000
"""The most claims of one turnstile that are renewed together. A larger reply would block an event loop too long."""


def by_turnstile(items: Sequence[tuple[Turnstile, Claim]], most: int) -> Iterator[list[tuple[Turnstile, Claim]]]:
    """Split renewals into batches of at most ``most`` turnstiles. Some engines read a queue for each, once for all."""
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


def by_size[T](items: Iterable[T], size: Callable[[T], int], most: int, most_size: int) -> list[list[T]]:
    """Split ``items``, in order, into batches of at most ``most`` items, whose sizes fit ``most_size``.

    An item that is larger than that gets a batch of its own.
    """
    batches: list[list[T]] = []
    room = 0
    for item in items:
        if not batches or len(batches[-1]) == most or size(item) > room:
            batches.append([])
            room = most_size
        batches[-1].append(item)
        room -= size(item)
    return batches
