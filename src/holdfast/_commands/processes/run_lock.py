"""The lock of ``holdfast run``, which is exclusive or shared."""

import contextlib
import math
import socket
from collections.abc import Callable
from dataclasses import replace
from typing import NamedTuple

from ..._util.clock import monotonic
from ...errors import AcquireTimeout, HoldfastError, LeaseLost, Misuse, Unsupported
from ...model import UNBOUNDED, ClaimView, Turnstile
from ...sync.lease import Lease
from ...sync.lifetime import ClientBase
from ...sync.lock import JobLock
from .. import core_access
from ..core_access import LockOptions, LockSpec, check_timeout, is_supervised, mutex, ttl_of, writer
from .ancestors import waiting_ancestors
from .environment import as_name
from .process_table import command_line

JOINING = b"holdfast run: joins those that share the lock"
"""The payload of a claim that holds the mutex only for a moment, on its way to the shared lock."""

JOINING_S = 2.0
"""How long a reader may wait for the mutex even with a timeout of 0.

Readers pass it one by one, so those that start together would otherwise make each other fail.
"""

MOST_HOLDERS = 10_000
UNCOUNTED = 1 << 14
"""The permits set aside for commands with ``holders=None``, which take one each.

A command with ``holders=4`` takes a quarter of the others.
"""


def _permits(holders: int | None) -> int:
    """Return how many permits of the shared lock a command takes that tolerates ``holders`` at once."""
    if holders is None:
        return 1
    return UNBOUNDED if holders == 1 else (UNBOUNDED - UNCOUNTED) // holders


class HeldLock(NamedTuple):
    """The lease to keep, and the token to give to the command."""

    lease: Lease
    token: int


class RunLock:
    """A lock for one writer (``holders=1``), or for up to ``holders`` readers; None means no limit.

    ``tell`` gets a message if the command has to wait. A command that ``is_job`` is skipped if its lock is busy. So it
    waits out the recovery delay even beyond its timeout.
    """

    def __init__(
        self,
        client: ClientBase,
        name: str,
        tell: Callable[[str], None],
        *,
        holders: int | None = 1,
        ttl_s: float | None = None,
        is_job: bool = False,
    ) -> None:
        engine = client.capabilities
        if holders is not None and not 1 <= holders <= MOST_HOLDERS:
            raise Misuse(f"a lock can be shared by 1 to {MOST_HOLDERS:,} holders at once, not {holders}")
        if holders != 1 and not engine.weighted:
            raise Unsupported(
                f"the {engine.engine} engine does not support locks with more than one holder at a time: use "
                "another engine to share a lock among several commands"
            )
        ttl_s = ttl_of(engine, ttl_s)
        self._client = client
        self._tell = tell
        self._is_alone = holders == 1
        options: LockOptions = {"ttl_s": ttl_s, "on_busy": "skip" if is_job else "wait"}
        # All take this mutex, `client.lock(name)`, for their token. A writer keeps it.
        self._lock = mutex(engine, name, {**options, "payload": b"" if self._is_alone else JOINING})
        # Readers hold permits of `shared:NAME`. A writer waits for them by asking for all permits.
        self._share: LockSpec | None = None
        if engine.weighted:
            whole = writer(engine, name, options)
            self._share = replace(whole, turnstile=replace(whole.turnstile, kind="shared"), weight=_permits(holders))

    def acquire(self, timeout_s: float | None) -> HeldLock:
        """Acquire the lock, or raise `AcquireTimeout`, which names the holders."""
        check_timeout(timeout_s)
        until = math.inf if timeout_s is None else monotonic() + timeout_s
        while True:
            held = self._take_alone(until) if self._is_alone else self._join(until)
            if held is not None:
                return held

    def _take_alone(self, until: float) -> HeldLock | None:
        """Take the mutex, which keeps newcomers out, and wait for the readers. Return None if it was lost meanwhile."""
        share = self._share
        if share is not None and monotonic() >= until and self._claims(share.turnstile):
            # A doomed attempt would only get in the way of others.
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
        """Become a reader while the mutex keeps writers out. Return None if it was lost meanwhile."""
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
        """Acquire ``spec`` by the time ``until``. If it is busy, tell who holds it."""
        lock = JobLock(self._client, spec)  # with on_busy="wait", it is like any other lock
        lease = lock.try_acquire()
        if lease is not None:
            return lease
        is_joining = spec is self._lock and not self._is_alone
        if monotonic() >= until and is_joining and self._is_busy_only_briefly():
            # The reader ahead may be waiting out a recovery delay.
            until = monotonic() + self._held_back_s() + JOINING_S
        left_s = until - monotonic()
        if left_s > 0:
            if left_s == math.inf and self._is_blocked_by_outer_run(spec):
                raise Misuse(
                    f"{self._lock.turnstile.address} is held by an outer `holdfast run` (an ancestor "
                    "process), so waiting for it would deadlock: use another lock name, or run the inner "
                    "command without holdfast. If the outer command does not wait for it, start it with `setsid -f`"
                )
            if held_back := self._held_back():
                self._tell(f"waiting for {self._lock.turnstile.address}, which {held_back}")
            elif holders := self._holders():
                self._tell(f"waiting for {self._lock.turnstile.address}, held by {holders}")
            with contextlib.suppress(AcquireTimeout):
                return lock.acquire(None if left_s == math.inf else left_s)
        raise self._not_acquired()

    def _is_blocked_by_outer_run(self, spec: LockSpec) -> bool:
        """Return whether the runs that wait for this process hold so much of ``spec`` that it can never be acquired."""
        turnstile = spec.turnstile
        host = socket.gethostname()
        # The owner alone proves too little: containers can have the same host name and process ids, and a program
        # that holds the lock need not wait for its children.
        outer = {
            f"{host}:{pid}"
            for pid in waiting_ancestors()
            if {"run", turnstile.name} <= set(map(as_name, command_line(pid)))
        }
        claims = (
            [claim for claim in self._claims(turnstile) if claim.admitted and claim.owner in outer] if outer else []
        )
        if self._client.capabilities.groups:  # only then are the claims of commands marked
            claims = [claim for claim in claims if is_supervised(claim.id)]
        return sum(claim.weight for claim in claims) + spec.weight > turnstile.capacity

    def _is_busy_only_briefly(self) -> bool:
        """Return whether only joining readers are ahead: no writer, and no reader that waits for a permit."""
        assert self._share is not None
        return all(claim.payload == JOINING for claim in self._claims(self._lock.turnstile)) and all(
            claim.admitted for claim in self._claims(self._share.turnstile)
        )

    def _held_back_s(self) -> float:
        """Return for how long a job has to wait because of a recovery delay."""
        if self._lock.on_busy != "skip":
            return 0.0
        return max(core_access.held_back_s(self._client, spec) for spec in (self._lock, self._share) if spec)

    def _held_back(self) -> str:
        return core_access.why_held_back(self._client, self._lock)

    def _not_acquired(self) -> AcquireTimeout:
        holders = self._holders()
        if held_back := self._held_back():
            ahead = f"; ahead of this command: {holders}" if holders else ""
            return AcquireTimeout(f"{self._lock.turnstile.address} was not acquired: it {held_back}{ahead}")
        why = f": held by {holders}" if holders else " in time"
        return AcquireTimeout(f"{self._lock.turnstile.address} was not acquired{why}")

    def _holders(self) -> str:
        """Return the holders for a message, or "" if they are unknown."""
        claims: list[ClaimView] = []
        with contextlib.suppress(HoldfastError):
            for spec in (self._lock, self._share):
                claims += () if spec is None else self._claims(spec.turnstile)
        ours = core_access.own_claim_ids(self._client)
        owners = [
            claim.owner for claim in claims if claim.admitted and claim.payload != JOINING and claim.id not in ours
        ]
        return ", ".join(owners[:3]) + (f" and {len(owners) - 3} more" if len(owners) > 3 else "")

    def _claims(self, turnstile: Turnstile) -> tuple[ClaimView, ...]:
        return core_access.look(self._client, turnstile).claims
