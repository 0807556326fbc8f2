"""Divides many keys into batches that are bounded in number and in bytes. No I/O.

The size of a write is known before it is sent. That of a read is not, so each node checks it, and refuses to send too
much. The reader then divides its batch by the size that the node has reported.
"""

import math
from collections.abc import Callable, Iterable, Iterator, Sequence

MOST_AT_ONCE = 1000
"""The most keys in one batch."""

MOST_BYTES_AT_ONCE = 4 * 1024 * 1024
"""The most bytes in one request or reply, unless it has only one value. More would delay Redis's other clients."""


def batches[T](items: Iterable[T], size_of: Callable[[T], int]) -> Iterator[list[T]]:
    """Yield ``items`` in batches, in their order. An item that is too large for any batch gets its own."""
    batch: list[T] = []
    batch_size = 0
    for item in items:
        size = size_of(item)
        is_full = len(batch) >= MOST_AT_ONCE or batch_size + size > MOST_BYTES_AT_ONCE
        if batch and is_full:
            yield batch
            batch = []
            batch_size = 0
        batch.append(item)
        batch_size += size
    if batch:
        yield batch


def most_reply_bytes(keys: int) -> int:
    """Return the ``most_bytes`` for a read of so many ``keys``. One key has no limit, since it cannot be divided."""
    return MOST_BYTES_AT_ONCE if keys > 1 else 0


class ReplyTooLarge(Exception):
    """Raised by a read of several keys for which one node would have to send ``size`` bytes. Nothing was written."""

    def __init__(self, size: int) -> None:
        super().__init__(size)
        self.size = size

    def fitting(self, count: int) -> int:
        """Return how many of the ``count`` keys to read at a time. That is at most half of them, and at least one."""
        # The aim is half the limit, since neither the values nor the nodes' shares of them are equal.
        return max(1, count // math.ceil(2 * self.size / MOST_BYTES_AT_ONCE))

    def divide[T](self, batch: Sequence[T]) -> list[Sequence[T]]:
        """Return smaller batches in place of the refused one."""
        step = self.fitting(len(batch))
        return [batch[start : start + step] for start in range(0, len(batch), step)]
