"""The lock that lets only one process compute a missing value.

The lock only avoids duplicate work, so it is safe to compute the value without it. Callers skip the lock in four
cases:

- The engine is down. Only the first caller waits for it. After that, one caller makes a quick
  attempt every `RETRY_S` seconds.
- A caller has waited for the lock until its own timeout.
- The lock holder fails to compute the value, and the lock passes to the next waiter. The other waiters see the new
  holder within a few seconds, and stop waiting. This keeps them from queuing up just to fail one after the other.
- The fills of this process keep being cancelled: see `FlightCaller.skips_fill_lock`.
"""

from __future__ import annotations  # noqa: TID253

import contextlib
import weakref
from collections.abc import AsyncGenerator, Generator
from typing import TYPE_CHECKING, Any

from ..._runtime.threads import drive
from ..._util.clock import monotonic
from ...core.locks.options import USED_UP_S
from ...errors import AcquireTimeout, HoldfastError, Unavailable
from ...model import Turnstile
from ...placement.hashing import xxh64
from ..data.validation import Key, key_of
from .single_flight import RECHECK_S

if TYPE_CHECKING:
    from ...aio.client import Client as AsyncClient
    from ...sync.client import Client

REACH_S = 1.0
"""How long to wait for the engine. If it does not answer, callers skip the lock for `RETRY_S`."""

RETRY_S = 10.0

_retry_at: weakref.WeakKeyDictionary[Client | AsyncClient, float] = weakref.WeakKeyDictionary()
"""When to try each client's silent engine again."""


def _first_wait_s(client: Client | AsyncClient, wait_s: float) -> float | None:
    """Return how long to wait for the lock at first: None to skip it, or a moment to see whether the engine is back."""
    retry_at = _retry_at.get(client)
    if retry_at is None:
        return min(REACH_S, wait_s) or USED_UP_S
    if monotonic() < retry_at:
        return None
    _retry_at[client] = monotonic() + RETRY_S
    return USED_UP_S


def _lock_name(store: str, key: Key) -> str:
    # By this form, `key_eviction` knows that the lock may be taken on a Redis that evicts keys.
    return f"store:{store}:fill:{xxh64(key_of(key), 0):016x}"


@contextlib.contextmanager
def fill_lock(client: Client | None, store: str, key: Key, wait_s: float) -> Generator[None]:
    """Hold the lock of ``key``. The block runs without it if there is no client, no answer, or ``wait_s`` passes."""
    lease = None if client is None else drive(_acquire(client, _lock_name(store, key), wait_s, is_async=False))
    try:
        yield
    finally:
        if lease is not None:
            with contextlib.suppress(HoldfastError):
                lease.release()


@contextlib.asynccontextmanager
async def async_fill_lock(client: AsyncClient | None, store: str, key: Key, wait_s: float) -> AsyncGenerator[None]:
    """Do the same as `fill_lock`, for asyncio."""
    lease = None if client is None else await _acquire(client, _lock_name(store, key), wait_s, is_async=True)
    if lease is not None:
        lease._ignore_threads()  # the value of a cancelled fill is dropped, so nobody has to wait for its thread
    try:
        yield
    finally:
        if lease is not None:
            with contextlib.suppress(HoldfastError):
                await lease.release()


async def _acquire(client: Client | AsyncClient, name: str, wait_s: float, *, is_async: bool) -> Any:
    """Return a lease of the client's own API, or None to go on without the lock."""
    timeout_s = _first_wait_s(client, wait_s)
    if timeout_s is None:
        return None
    lease: Any = None
    first_holder: int | None = None
    try:
        until = monotonic() + wait_s
        session = client.session
        # A computation that asks for its own key must not wait for itself.
        # A fill protects no rows, so the caller's transaction does not keep its lock.
        lock: Any = client.lock(name, reentrant=True, transaction=False)
        while lease is None:
            recheck_at = monotonic() + timeout_s
            try:
                acquired = lock.acquire(timeout_s=timeout_s)
                lease = await acquired if is_async else acquired
            except AcquireTimeout:
                if (left_s := recheck_at - monotonic()) > 0:  # in a recovery delay, ``fail_fast_s`` ends a wait early
                    await session.runtime.sleep(left_s)
                queue = await session.call(session.engine.look(Turnstile("lock", name, 1)))
                holder = max((claim.token for claim in queue.admitted), default=first_holder)
                timeout_s = min(until - monotonic(), RECHECK_S)
                # If the holder has changed, the first one has probably failed.
                has_holder_changed = first_holder is not None and first_holder != holder
                if timeout_s <= 0 or has_holder_changed:
                    break
                first_holder = holder
    except Unavailable:
        _retry_at[client] = monotonic() + RETRY_S
        return None
    except HoldfastError:
        pass  # the engine is not known to be down, so the next caller tries the lock again
    _retry_at.pop(client, None)
    return lease
