"""The rule of admission, as pure functions. Each engine implements the same rule in its own language.

    A claim is admitted when the weight of every live claim ahead of it, plus its own, fits the capacity.

Weights are never negative, so the admitted claims are always the first ones in the order of their tokens. An admitted
claim stays admitted until it leaves, is evicted or expires.

All claims of a turnstile come with the same capacity, or are refused. Only a semaphore may change its size while it is
in use: during a rolling deployment, some processes use the old size and some the new one. There, the rule judges each
claim by the capacity that the claim itself came with, and no claim is admitted before those ahead of it. Therefore

* the queue keeps its order: a claim with a larger capacity does not pass a waiting claim with a smaller one;
* an admitted claim stays admitted, because the weight ahead of it can only fall;
* the holders never weigh more than the largest capacity in use, because the last of them was admitted by its own.

The alternative is one capacity for the whole queue, which each new claim sets. But etcd and ZooKeeper derive the
admitted claims from the queue alone. There, a smaller capacity would turn holders into waiting claims.
"""

from __future__ import annotations

from collections.abc import Iterable

from ..errors import Misuse
from ..model import Turnstile


def admitted(claims: Iterable[tuple[int, int]]) -> int:
    """Return how many clients, from the front of a queue, can hold the lock together."""
    # `claims` contains a (weight, capacity) pair for each client: how many permits it asks for, and how many permits
    # the lock has in total according to that client.
    count = load = 0
    for weight, capacity in claims:
        load += weight
        if load > capacity:
            break
        count += 1
    return count


def blockers(ahead: Iterable[int], weight: int, capacity: int) -> list[int]:
    """Return which of the clients ahead in a lock's queue keep a waiting client from getting the lock. The client needs
    ``weight`` of the lock's ``capacity`` permits.
    """
    # `ahead` lists how many permits each of the clients ahead has asked for, starting with the nearest client. The
    # result is a list of indexes into `ahead`. It is empty if the waiting client can get the lock now.
    excess = weight - capacity - 1
    nearest: list[tuple[int, int]] = []
    for index, other in enumerate(ahead):
        nearest.append((other, index))
        excess += other
        if excess >= 0:
            break
    else:
        return []
    found: list[int] = []
    for other, index in sorted(nearest):
        if other <= excess:
            excess -= other
        else:
            found.append(index)
    return found


def check_capacity(turnstile: Turnstile, stored: int) -> None:
    """Raise `Misuse` if the capacity (number of permits) of ``turnstile`` differs from ``stored``, the one
    already in use for that lock.
    """
    # A semaphore can be resized while in use, so its clients are allowed to disagree about its capacity.
    if stored != turnstile.capacity and not turnstile.resizable:
        raise other_capacity(turnstile, stored)


def other_capacity(turnstile: Turnstile, stored: int) -> Misuse:
    """Return the `Misuse` error for a request whose capacity (number of permits) differs from ``stored``, the capacity
    with which the lock is already in use.
    """
    return Misuse(
        f"{turnstile.address} is in use with capacity {stored}, and this call asked for {turnstile.capacity}: "
        "use the same capacity everywhere, or wait until nobody uses the name"
    )


def next_token(last: int, now_us: float) -> int:
    """Return a new fencing token that is greater than the previous token ``last``.

    The token is at least the current time in microseconds, ``now_us``, so that tokens keep rising even if
    the server has lost its data.
    """
    return max(last + 1, int(now_us))
