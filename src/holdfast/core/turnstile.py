"""The rule that decides which requests in a lock's queue get the lock, as pure functions.

Each engine implements the same rule in its own language. A lock has a number of permits, its *capacity*. Each request
asks for some of them, its *weight*. The rule is:

    A request is granted when its weight, plus that of all live requests ahead of it, fits the capacity.

The queue is ordered by fencing token. Weights are never negative, so the holders are always at its front. A holder
keeps the lock until it releases it, is evicted or its lease expires.

All requests for a lock must state the same capacity, or they are refused. Only a semaphore may be resized while in use:
during a rolling deployment, some processes use the old size and some the new one. Each request is then judged by the
capacity that it states itself, and is never granted before those ahead of it. Therefore:

* The queue keeps its order. A request with a larger capacity does not overtake a waiting one with a smaller capacity.
* A holder remains a holder, because the weight ahead of it can only fall.
* The holders' total weight never exceeds the largest capacity in use. It had to fit the last holder's capacity.

Letting each new request set the capacity of the whole queue would not work. On etcd and ZooKeeper, the holders are
computed from the queue alone. A smaller capacity would turn holders back into waiters there.
"""

from __future__ import annotations

from collections.abc import Iterable

from ..errors import Misuse
from ..model import Turnstile


def admitted(claims: Iterable[tuple[int, int]]) -> int:
    """Return how many clients at the front of a lock's queue can hold the lock together.

    ``claims`` is the queue, with one (weight, capacity) pair for each client. The weight is how many permits the client
    asks for. The capacity is how many permits the lock has in total, according to that client.
    """
    count = load = 0
    for weight, capacity in claims:
        load += weight
        if load > capacity:
            break
        count += 1
    return count


def blockers(ahead: Iterable[int], weight: int, capacity: int) -> list[int]:
    """Return the clients that block a waiting client in a lock's queue, as indexes into ``ahead``.

    The lock has ``capacity`` permits, and the waiting client needs ``weight`` of them. ``ahead`` lists how
    many permits each client ahead of it has asked for, nearest first. The result is empty if the waiting
    client can get the lock now.
    """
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
    """Raise `Misuse` if this client and the server disagree on how many permits a lock has in total.

    ``turnstile`` is the lock as this client has configured it. ``stored`` is the total that the server has on record.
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
        "use the same capacity (number of permits) in every client, or wait until nobody holds or waits for "
        "this lock"
    )


def next_token(last: int, now_us: float) -> int:
    """Return a new fencing token that is greater than the previous token ``last``.

    The token is at least the current time in microseconds, ``now_us``, so that tokens keep rising even if
    the server has lost its data.
    """
    return max(last + 1, int(now_us))
