"""Warns about a long wait for a lock that the waiting thread, or an earlier client of the process, has acquired.

Such a wait may be a deadlock. It is no error, since the lease may have been passed to somebody who will release it.
"""

import weakref
from typing import Protocol

from ..._runtime.interface import Mailbox, Runtime
from ..._util.messages import get_logger
from ...contract import Engine
from ...model import NEVER_S, UNBOUNDED, Signal, Turnstile
from ..claim_state import ClaimState
from .held_leases import HeldLeases

log = get_logger("holdfast.session")

WARN_AFTER_S = 5.0
WARN_EVERY_S = 60.0

_KINDS = ("lock", "semaphore", "rwlock", "election")


class WaitingSession(Protocol):
    """What `OwnWaits` needs of a session."""

    engine: Engine
    runtime: Runtime
    held_leases: HeldLeases
    claim_states: dict[str, ClaimState]


_clients: weakref.WeakValueDictionary[int, WaitingSession] = weakref.WeakValueDictionary()


class OwnWaits:
    """What one client knows about waits that its own process may be causing."""

    def __init__(self, session: WaitingSession) -> None:
        self._session = session
        self._runtime = session.runtime
        self._engine = session.engine
        self._quiet_until = -NEVER_S
        self._next_search_at = -NEVER_S
        # A client with a clock of its own is a test's or the simulator's, and stands for another process.
        self._earlier = [
            known
            for known in _clients.valuerefs()
            if (other := known()) is not None and other.claim_states and other.runtime.now is self._runtime.now
        ]
        _clients[id(session)] = session

    def warn_at(self, turnstile: Turnstile, weight: int) -> float:
        """Return when to call `warn` for a wait that begins now. For nearly all waits, that is never."""
        if (self._earlier and turnstile.kind in _KINDS) or self.own_reason(turnstile, weight):
            return self._runtime.now() + WARN_AFTER_S
        return NEVER_S

    def warn(self, turnstile: Turnstile, weight: int) -> None:
        """Log a warning if this process still has the lock, but not more often than once a minute."""
        now = self._runtime.now()
        if now < self._quiet_until:
            return
        if why := self.own_reason(turnstile, weight) or self._earlier_reason(turnstile):
            self._quiet_until = now + WARN_EVERY_S
            log.warning("still waiting for %s: %s", turnstile.address, why)

    async def wait_signal(self, turnstile: Turnstile, weight: int, mailbox: Mailbox, deadline: float) -> Signal | None:
        """Wait as `Runtime.wait_signal` does, and call `warn` when that is due."""
        signal: Signal | None = None
        if (warn_at := self.warn_at(turnstile, weight)) < deadline:
            signal = await self._runtime.wait_signal(mailbox, warn_at)
            if signal is None:
                self.warn(turnstile, weight)
        return signal or await self._runtime.wait_signal(mailbox, deadline)

    def own_reason(self, turnstile: Turnstile, weight: int) -> str:
        """Return a sentence if the running thread or task has acquired the lock, and the lease is still held."""
        held = self._session.held_leases
        if not held.by_key:
            return ""
        # The key of a lock has its weight, and the caller may hold either side of a read-write lock.
        keys = {f"{side} {turnstile.address}" for side in (weight, 1, UNBOUNDED)}
        if not any(held.has_lease(key) for key in keys if key in held.by_key):
            return ""
        return (
            "this thread or task acquired it earlier, and that lease is still held; unless the lease was passed to "
            "other code that will release it, release it before acquiring the lock again"
        )

    def _earlier_reason(self, turnstile: Turnstile) -> str:
        """Return a sentence if an earlier client of this process holds the lock."""
        now = self._runtime.now()
        if now < self._next_search_at:
            return ""
        self._next_search_at = now + 0.1  # thousands of waiters must not each go through thousands of claims
        for known in self._earlier:
            other = known()
            if other is None or other.engine.identity != self._engine.identity:
                continue
            claim_states = [*other.claim_states.values()]
            if any(found.admitted and found.turnstile.address == turnstile.address for found in claim_states):
                return (
                    "an earlier client of this process holds it, as after running a notebook cell again; release that "
                    "lease or close that client, or use `holdfast evict` if you no longer have either"
                )
        return ""
