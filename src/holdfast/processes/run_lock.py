"""The distributed lock that ``holdfast run`` holds while it runs a command. It can be exclusive, or
shared by several commands.
"""

from __future__ import annotations

import contextlib
import math
import os
import socket
from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

from ..clock import monotonic
from ..core.locks import options as lock_options
from ..core.locks.options import LockSpec
from ..errors import AcquireTimeout, HoldfastError, LeaseLost, Misuse, Unsupported
from ..model import UNBOUNDED, ClaimView, Turnstile
from ..runtimes.threads import drive
from ..sync import Client, Lease
from ..sync.lock import Lock
from .process_table import ancestors

JOINING = b"holdfast run: joins those that share the lock"
"""A marker that means "I will hold this lock only for a moment".

``holdfast run`` uses two locks, an exclusive one and a shared one. To get the shared lock, a command must briefly take
the exclusive lock first. It attaches this marker to that request, for other processes to see.
"""

JOINING_S = 2.0
"""Extra seconds that ``holdfast run`` may wait for shared access to a lock, even if its timeout is 0.

Many commands can hold the lock together, but they acquire it one after another, in a few milliseconds each. Without the
extra time, commands that start together could make each other fail.
"""

MOST_HOLDERS = 10_000
UNCOUNTED = 1 << 14
"""The number of semaphore permits set aside for commands that run with ``holders=None``, meaning no limit.

``holdfast run`` shares a lock through a semaphore with a huge number of permits. A command with ``holders=4`` takes a
quarter of them, not counting those set aside. A command with no limit takes just one permit. So this many unlimited
commands still fit beside the four.
"""


class HeldLock(NamedTuple):
    """A lock acquired by ``holdfast run``: its lease, and the fencing token to pass to the
    command that runs under it.
    """

    lease: Lease
    token: int


class RunLock:
    """A distributed lock that ``holdfast run`` holds while it runs a command.

    With ``holders=1``, the command excludes all others, like a writer. Otherwise it is a reader, and up to ``holders``
    readers may run at once. None means no limit.

    ``tell`` is called with a message for the user if the command has to wait.
    """

    def __init__(
        self,
        client: Client,
        name: str,
        tell: Callable[[str], None],
        *,
        holders: int | None = 1,
        ttl_s: float | None = None,
    ) -> None:
        engine = client.capabilities
        if holders is not None and not 1 <= holders <= MOST_HOLDERS:
            raise Misuse(f"a lock can be shared by 1 to {MOST_HOLDERS:,} holders at once, not {holders}")
        if holders != 1 and not engine.weighted:
            raise Unsupported(
                f"the {engine.engine} engine does not support locks with more than one holder at a time: use "
                "another engine to share a lock among several commands"
            )
        ttl_s = lock_options.ttl_of(engine, ttl_s)
        self._client = client
        self._tell = tell
        self._is_alone = holders == 1
        # Readers and writers both start by taking this mutex, which gives them a fencing token. A writer keeps the
        # mutex, and a reader soon releases it. It is the same lock as `client.lock(name)`.
        self._lock = lock_options.mutex(engine, name, {"ttl_s": ttl_s, "payload": b"" if self._is_alone else JOINING})
        # Readers hold permits of this semaphore, named `shared:NAME`. A writer waits for the readers to finish by
        # asking for all the permits.
        self._share: LockSpec | None = None
        if engine.weighted:
            whole = lock_options.writer(engine, name, {"ttl_s": ttl_s})
            weight = 1 if holders is None else UNBOUNDED if holders == 1 else (UNBOUNDED - UNCOUNTED) // holders
            self._share = replace(whole, turnstile=replace(whole.turnstile, kind="shared"), weight=weight)

    def acquire(self, timeout_s: float | None) -> HeldLock:
        """Acquire the lock, and return its lease and fencing token.

        Raise `AcquireTimeout` if that takes more than ``timeout_s`` seconds. The error names the current holders.
        """
        lock_options.check_timeout(timeout_s)
        until = math.inf if timeout_s is None else monotonic() + timeout_s
        while True:
            held = self._take_alone(until) if self._is_alone else self._join(until)
            if held is not None:
                return held

    def _take_alone(self, until: float) -> HeldLock | None:
        """Acquire this lock exclusively, like the writer of a readers-writer lock, by the deadline ``until``. Return
        the lease and fencing token.

        First take a mutex that keeps newcomers out, then wait for all shared holders to finish. Return None if
        the mutex was lost meanwhile.
        """
        share = self._share
        if share is not None and monotonic() >= until and self._claims(share.turnstile):
            # We want exclusive access and cannot wait, but the lock is in shared use. Give up now: a doomed attempt
            # would only get in the way of other processes.
            raise self._not_acquired()
        lease = self._take(self._lock, until)
        try:
            if share is not None and self._claims(share.turnstile):
                self._take(share, until).release()
        except BaseException:
            with contextlib.suppress(HoldfastError):
                lease.release()
            raise
        return HeldLock(lease, lease.token) if lease.is_held else None

    def _join(self, until: float) -> HeldLock | None:
        """Acquire this readers-writer lock as a reader by the deadline ``until``. Return the lease and fencing token.

        A reader briefly holds the writers' mutex while it registers, to keep writers out. Return None if that mutex is
        lost midway; the caller should then try again.
        """
        assert self._share is not None
        lease = self._take(self._lock, until)
        try:
            share = self._take(self._share, until)
            if lease.is_held:
                return HeldLock(share, lease.token)
            share.release()
            return None
        finally:
            with contextlib.suppress(LeaseLost):
                lease.release()

    def _take(self, spec: LockSpec, until: float) -> Lease:
        """Acquire the lock ``spec``. If it is busy, tell the user who holds it, and wait for
        it until the time ``until``.
        """
        lock = Lock(self._client, spec)
        lease = lock.try_acquire()
        if lease is not None:
            return lease
        if monotonic() >= until and spec is self._lock and not self._is_alone and self._is_busy_only_briefly():
            until = monotonic() + JOINING_S
        left_s = until - monotonic()
        if left_s > 0:
            if left_s == math.inf and self._is_held_by_ancestor():
                raise Misuse(
                    f"{self._lock.turnstile.address} is held by an outer `holdfast run` (an ancestor "
                    "process), so waiting for it would deadlock: use another lock name, or run the inner "
                    "command without holdfast"
                )
            if holders := self._holders():
                self._tell(f"waiting for {self._lock.turnstile.address}, held by {holders}")
            with contextlib.suppress(AcquireTimeout):
                return lock.acquire(None if left_s == math.inf else left_s)
        raise self._not_acquired()

    def _is_held_by_ancestor(self) -> bool:
        """Return whether the lock is held by an outer ``holdfast run``, one that is an ancestor of this process."""
        turnstile = self._lock.turnstile
        if os.environ.get("HOLDFAST_NAME") != turnstile.name:
            return False
        token, host = os.environ.get("HOLDFAST_TOKEN"), socket.gethostname()
        owners = {claim.owner for claim in self._claims(turnstile) if claim.admitted and str(claim.token) == token}
        # An outer `holdfast run` passes its token down in HOLDFAST_TOKEN. A match alone proves nothing, since the value
        # could come from a leader election. So check that the holder's PID is one of our ancestors.
        return not owners.isdisjoint(f"{host}:{pid}" for pid in ancestors())

    def _is_busy_only_briefly(self) -> bool:
        """Return whether this readers-writer lock is busy only because other readers are acquiring it,
        which takes just a moment.

        Return False if a writer holds or wants the lock, or if a reader is waiting because the maximum
        number of readers is reached.
        """
        assert self._share is not None
        return all(claim.payload == JOINING for claim in self._claims(self._lock.turnstile)) and all(
            claim.admitted for claim in self._claims(self._share.turnstile)
        )

    # The following methods build the messages for the user.

    def _not_acquired(self) -> AcquireTimeout:
        holders = self._holders()
        why = f": held by {holders}" if holders else " in time"
        return AcquireTimeout(f"{self._lock.turnstile.address} was not acquired{why}")

    def _holders(self) -> str:
        """Return the names of the clients that hold the lock, as text for a message. Empty if they are unknown."""
        claims: list[ClaimView] = []
        with contextlib.suppress(HoldfastError):
            for spec in (self._lock, self._share):
                claims += () if spec is None else self._claims(spec.turnstile)
        ours = self._client.session.claim_states
        owners = [
            claim.owner for claim in claims if claim.admitted and claim.payload != JOINING and claim.id not in ours
        ]
        return ", ".join(owners[:3]) + (f" and {len(owners) - 3} more" if len(owners) > 3 else "")

    def _claims(self, turnstile: Turnstile) -> tuple[ClaimView, ...]:
        """Return who holds a lock and who waits for it."""
        session = self._client.session
        return drive(session.call(session.engine.look(turnstile))).claims
