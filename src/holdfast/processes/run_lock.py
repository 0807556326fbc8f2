"""The lock of ``holdfast run``, which one command holds alone, or several share."""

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
"""The payload of a claim on ``lock:NAME`` by a command that will not hold this lock alone."""

JOINING_S = 2.0
"""How long a command that must not wait still waits for others that are joining, which takes milliseconds."""

MOST_HOLDERS = 10_000
UNCOUNTED = 1 << 14
"""How many commands with ``holders=None`` fit beside those that are counted."""


class HeldLock(NamedTuple):
    """A lock acquired by ``holdfast run``: its lease, and the fencing token to pass to the
    command that runs under it.
    """

    lease: Lease
    token: int


class RunLock:
    """The lock that ``holdfast run`` holds while it runs a command. Up to ``holders`` commands can hold it at a
    time; None means no limit.

    It is built from two locks. ``lock:NAME`` is the ordinary exclusive lock that `Client.lock` returns, and it supplies
    all fencing tokens. ``shared:NAME`` can have several holders.

    A command that may run alongside others briefly takes ``lock:NAME``, acquires ``shared:NAME``, and releases
    ``lock:NAME`` again. A command that must run alone keeps ``lock:NAME`` while it waits for the holders of
    ``shared:NAME`` to finish, so no later command can overtake it.

    ``tell`` is called with a message for the user if this command has to wait.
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
                f"the {engine.engine} engine has locks for one holder at a time only: use another engine to share "
                "a lock among several commands"
            )
        ttl_s = lock_options.ttl_of(engine, ttl_s)
        self._client = client
        self._tell = tell
        self._is_alone = holders == 1
        self._lock = lock_options.mutex(engine, name, {"ttl_s": ttl_s, "payload": b"" if self._is_alone else JOINING})
        self._share: LockSpec | None = None
        if engine.weighted:
            whole = lock_options.writer(engine, name, {"ttl_s": ttl_s})
            weight = 1 if holders is None else UNBOUNDED if holders == 1 else (UNBOUNDED - UNCOUNTED) // holders
            self._share = replace(whole, turnstile=replace(whole.turnstile, kind="shared"), weight=weight)

    def acquire(self, timeout_s: float | None) -> HeldLock:
        """Wait for the lock, for at most ``timeout_s`` seconds. Raises `AcquireTimeout`, which names the holders."""
        lock_options.check_timeout(timeout_s)
        until = math.inf if timeout_s is None else monotonic() + timeout_s
        while True:
            held = self._take_alone(until) if self._is_alone else self._join(until)
            if held is not None:
                return held

    def _take_alone(self, until: float) -> HeldLock | None:
        """Acquire the lock in exclusive mode, and wait until all commands that hold it in shared mode have finished.

        Returns None if the lock was lost during that wait.
        """
        share = self._share
        if share is not None and monotonic() >= until and self._claims(share.turnstile):
            # Other commands hold the lock in shared mode, and the timeout has run out. Fail now instead of first
            # taking the exclusive lock. Holding it even briefly could cause another command that does not wait
            # for the lock to fail as well.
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
        """Acquire the lock of ``holdfast run`` in shared mode, waiting at most until the time ``until``.

        This uses two underlying locks: it acquires an exclusive one, then a shared one, and then releases the
        exclusive one. Return None if the exclusive lock was lost midway, because another command may then be
        running with exclusive access.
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
        if monotonic() >= until and spec is self._lock and not self._is_alone and self._others_join():
            until = monotonic() + JOINING_S
        left_s = until - monotonic()
        if left_s > 0:
            if left_s == math.inf and self._started_us():
                raise Misuse(
                    f"{self._lock.turnstile.address} is held by a holdfast run that started this one (an "
                    "ancestor process), so waiting for it would deadlock: use another lock name, or run the "
                    "inner command without holdfast"
                )
            if holders := self._holders():
                self._tell(f"waiting for {self._lock.turnstile.address}, held by {holders}")
            with contextlib.suppress(AcquireTimeout):
                return lock.acquire(None if left_s == math.inf else left_s)
        raise self._not_acquired()

    def _started_us(self) -> bool:
        """Return whether this process is a descendant of the `holdfast run` process that currently holds this lock."""
        turnstile = self._lock.turnstile
        if os.environ.get("HOLDFAST_NAME") != turnstile.name:
            return False
        token, host = os.environ.get("HOLDFAST_TOKEN"), socket.gethostname()
        owners = {claim.owner for claim in self._claims(turnstile) if claim.admitted and str(claim.token) == token}
        # The environment variables alone are no proof, because `holdfast lead` sets them too, possibly to the same
        # values. So also check that the lock's holder is an ancestor of this process.
        return not owners.isdisjoint(f"{host}:{pid}" for pid in ancestors())

    def _others_join(self) -> bool:
        """Return whether the lock is about to become available, because it is taken only by commands that are
        acquiring it in shared mode.

        To get shared access, a command briefly takes the exclusive lock, acquires a second, shared lock, and then
        releases the exclusive one. The result is False if any command is waiting for the shared lock.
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
