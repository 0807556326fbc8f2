"""Worker ids: the smallest number that no live process has. Each number is a lock of its own."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

from ..errors import AcquireTimeout
from ..model import Turnstile, check_name
from .claim_state import ClaimState
from .guarded_record import check_count
from .locks import lease as leases
from .locks.options import deadline, ttl_of
from .session import Session

L = TypeVar("L", bound=leases.LeaseBase)

FIRST_LOOKS = 8
"""How many numbers the first batch of requests looks at. Each further batch doubles the total."""

RETRY_S = 1.0

REST_S = 1.0
"""How long a new holder leaves its number unused, so that its clock passes the last time that the former one used.

The new holder waits, and not the former one, because that may have been killed or evicted. The first holder
waits too, because a released lock leaves no trace that would tell it from a later one.
"""

MEMORY_REST_S = 0.002
"""The clients of an engine in memory share a clock, so only its millisecond has to pass."""


async def acquire(
    session: Session,
    new_lease: Callable[[Session, ClaimState], L],
    name: str,
    count: int,
    ttl_s: float | None,
    timeout_s: float | None,
) -> L:
    """Return a lease on the smallest free number below ``count``, `REST_S` after it was acquired."""
    runtime, engine = session.runtime, session.engine
    check_name(f"{check_name(name)}/{check_count('count', count, 65_536) - 1}")
    ttl_s, until = ttl_of(engine.capabilities, ttl_s), deadline(runtime, timeout_s)
    while True:
        start, why = 0, f"all {count} worker ids of {name!r} are taken: stop a process, or raise count"
        while start < count:
            session.refuse_closed()
            end = min(count, max(FIRST_LOOKS, 2 * start))
            locks = [Turnstile("worker", f"{name}/{number}", 1) for number in range(start, end)]
            # Looking first takes fewer round trips, and does not tell the holders that their numbers are wanted.
            for lock, queue in zip(locks, await session.call_many([engine.look(one) for one in locks]), strict=True):
                if not queue.admitted:
                    claim_state = session.new_claim_state(lock, 1, ttl_s)
                    lease = new_lease(session, claim_state)
                    if await leases.try_acquire(session, claim_state):
                        await _rest(session, claim_state)
                        if lease.is_held:
                            return leases.hand_out(lease)
                        end, why = count, f"a worker id of {name!r} was lost before its first use: try again"
                        break
                    if session.renewer.doubt_s(claim_state):  # all other numbers would be refused too
                        end, why = count, f"the engine may have forgotten some worker ids of {name!r}: wait longer"
                        break
            start = end
        if runtime.now() >= until:
            raise AcquireTimeout(why)
        await runtime.sleep(max(0.0, min(until - runtime.now(), RETRY_S * (0.5 + runtime.random()))))


async def _rest(session: Session, claim_state: ClaimState) -> None:
    try:
        if session.engine.capabilities.engine == "memory":
            # A sleep moves the simulated clock of a test at once. A wait would first take a real second.
            await session.runtime.sleep(MEMORY_REST_S)
        else:
            await leases.wait_lost(session, claim_state, REST_S)
        session.refuse_closed()
    except BaseException as error:
        await session.undo_after(claim_state, error)
        raise
