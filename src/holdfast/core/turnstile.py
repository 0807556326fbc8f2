"""The rule of admission, as pure functions. Each engine implements the same rule in its own language:

    A claim is admitted when its weight, plus that of all live claims ahead of it, fits the capacity.

The queue is ordered by token. Weights are never negative, so the holders are always at its front. A claim stays
admitted until it leaves, is evicted or expires.

All claims of a turnstile must state the same capacity, or they are refused. Only a semaphore may be resized while in
use, as in a rolling deployment. Each claim is then judged by its own capacity, and is never admitted before those ahead
of it. Therefore:

* The queue keeps its order. A claim with a larger capacity does not overtake a waiting one with a smaller capacity.
* A holder remains a holder, because the weight ahead of it can only fall.
* The holders' total weight never exceeds the largest capacity in use. It had to fit the last holder's capacity.

Letting each new claim set the capacity of the whole queue would not work. On etcd and ZooKeeper, the holders are
computed from the queue alone. A smaller capacity would turn holders back into waiters there.
"""

from collections.abc import Iterable

from ..errors import Misuse
from ..model import Turnstile


def admitted(claims: Iterable[tuple[int, int]]) -> int:
    """Return how many claims at the front of a queue are admitted, given the (weight, capacity) of each."""
    count = 0
    load = 0
    for weight, capacity in claims:
        load += weight
        if load > capacity:
            break
        count += 1
    return count


def blockers(ahead: Iterable[int], weight: int, capacity: int) -> list[int]:
    """Return the claims that block a waiter, as indexes into ``ahead``, or none if it is admitted.

    ``ahead`` has the weights of the claims ahead of it, nearest first. The result is a set of claims that
    together leave the waiter no room, and from which none can be spared. So the waiter cannot be admitted before one of
    them has gone, and needs to watch no other.
    """
    # By how much the claims in `nearest` are heavier than they need to be to keep the waiter out.
    excess = weight - capacity - 1
    nearest: list[tuple[int, int]] = []
    for index, other in enumerate(ahead):
        nearest.append((other, index))
        excess += other
        if excess >= 0:
            break
    else:
        return []
    # Spare the lightest, for as long as the rest still keep the waiter out.
    found: list[int] = []
    for other, index in sorted(nearest):
        if other <= excess:
            excess -= other
        else:
            found.append(index)
    return found


def permit_end(holders: Iterable[tuple[float, int]], rank: int) -> float:
    """Return in how many seconds a taken permit is free, where ``rank`` 0 is the first. A negative rank gives 0.

    ``holders`` has the seconds that are left and the weight of each holder, in the order of their ends.
    """
    for left_s, weight in holders if rank >= 0 else ():
        rank -= weight
        if rank < 0:
            return left_s
    return 0.0


def check_capacity(turnstile: Turnstile, stored: int) -> None:
    """Raise `Misuse` if the capacity differs from the ``stored`` one, unless the turnstile is resizable."""
    if stored != turnstile.capacity and not turnstile.resizable:
        raise other_capacity(turnstile, stored)


def other_capacity(turnstile: Turnstile, stored: int) -> Misuse:
    """Return the error for a claim whose capacity differs from the ``stored`` one."""
    return Misuse(
        f"{turnstile.address} is in use with capacity {stored}, and this call asked for {turnstile.capacity}: "
        "use the same capacity (number of permits or parties) in every client, or wait until nobody holds or "
        "waits for this lock"
    )


def next_token(last: int, now_us: float) -> int:
    """Return a token above ``last``. It is at least the time, so that tokens keep rising after a loss of data."""
    return max(last + 1, int(now_us))
