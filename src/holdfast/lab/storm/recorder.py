"""Records when a worker process of a fault-injection test acquires and loses locks, using the event
hooks of its holdfast client.

A process must never seem to hold a lock for longer than it really did. Therefore:

* An acquisition is recorded only after the process has learned of it.
* The loss of a lock is recorded before the process reacts to it.
* A release is recorded before it is sent to the server.
* If a lease expired while the process was paused, the loss is recorded with the time of expiry.
"""

from __future__ import annotations

import contextlib
import itertools
from collections.abc import Generator
from typing import Any

from ...clock import now
from ...core.claim_state import ClaimState
from ...core.locks.lease import LeaseBase, claim_state_of
from ...core.session import Session
from ...errors import HoldfastError, LeaseLost, StaleToken, Unavailable
from ...hooks import Event
from ...hooks.event import ENDS
from ..history import Writer

WHY = {"released": "released", "handed_over": "released", "lost": "told"}
"""Maps each client event that ends a lease to the reason that is written to the test's log. The reason "told" means
that the holder was told it had lost the lock.
"""

INTERNAL_KINDS = ("assign", "partitions")
"""The kinds of locks that holdfast uses internally to assign partitions. Tests do not record them.

The test's hook is called only after such a lock has been released. In the test's log, the lock would seem to be
held for longer than it was.
"""


class Recorder:
    """A client's event hook that writes to a test's log when the client requests, acquires and loses locks.

    The client must have at most one request per lock at a time.
    """

    def __init__(self, write: Writer) -> None:
        self.write = write
        self.session: Session | None = None
        # Maps the name of each lock that this client is waiting for to the request's id in the test's event log.
        self._asks: dict[str, str] = {}
        # The locks that this client holds now, by lock request id. Each value is a pair: the id to use in log entries,
        # and the state of the lease.
        self._held: dict[str, tuple[str, ClaimState]] = {}
        self._numbers = itertools.count(1)

    def new_id(self) -> str:
        """Return a unique id for a request in the test's event log."""
        return f"{self.write.who}.{next(self._numbers)}"

    def ask(self, key: str, weight: int = 1) -> None:
        """Write an event to the test's log, saying that this client requests the lock ``key``.

        ``weight`` is the number of permits requested, as for a semaphore.
        """
        self._asks[key] = id = self.new_id()
        self.write("ask", key=key, id=id, **({} if weight == 1 else {"weight": weight}))

    def gave_up(self, key: str, why: str) -> None:
        """Record that this client could not acquire a lock, and why."""
        if (id := self._asks.pop(key, None)) is not None:
            self.write("gave_up", key=key, id=id, why=why)

    def __call__(self, event: Event) -> None:
        """Write a lock event, such as an acquisition or a loss, to the history file that is checked after the test.

        The holdfast client calls this hook for each of its events.
        """
        key = event.turnstile.address
        # Leave holdfast's internal locks out of the test's event log. Also leave out requests that take no permits,
        # such as joining a group. They cannot violate mutual exclusion.
        if event.turnstile.kind in INTERNAL_KINDS or not event.claim.weight:
            return
        if event.kind == "waiting" and key in self._asks:
            self.write("queued", key=key, id=self._asks[key], token=event.token)
        elif event.kind == "held":
            self._record_own(key, event)
        elif event.kind == "renewed" and event.claim.id in self._held:
            id, claim_state = self._held[event.claim.id]
            self.write("kept", key=key, id=id, until=claim_state.deadline)
        elif event.kind == "detached":
            self._record_kept_to_the_end(event.claim.id)
        elif event.kind in ENDS:
            self._record_lost(event.claim.id, WHY[event.kind])

    def returned(self, lease: LeaseBase, since: float) -> None:
        """Record it if ``lease`` has ended, which an acquire call that began at ``since`` has just returned."""
        assert self.session is not None
        if not lease.is_held and not self.session.renewer.closing:
            claim_state = claim_state_of(self.session, lease)
            key, claim = claim_state.turnstile.address, claim_state.claim.id
            self.write("ended", key=key, claim=claim, since=since, until=claim_state.deadline, why=claim_state.why)

    @contextlib.contextmanager
    def member_of(self, key: str) -> Generator[None]:
        """Record that this process belongs in the group ``key`` during a ``with`` block."""
        self.write("joined", key=key)
        try:
            yield
        finally:
            self.write("parted", key=key)

    def releasing(self, lease: LeaseBase) -> None:
        """Write to the test's history file that this client is about to release the lock that
        it holds through ``lease``.
        """
        assert self.session is not None
        self._record_lost(claim_state_of(self.session, lease).claim.id, "released")

    def releasing_key(self, key: str) -> None:
        """Write to a fault-injection test's event log that this client is releasing the lock named ``key``. Call this
        just before the actual release.
        """
        for claim_id, (_, claim_state) in list(self._held.items()):
            if claim_state.turnstile.address == key:
                self._record_lost(claim_id, "released")

    def _record_lost(self, claim_id: str, why: str) -> None:
        """Record that this client no longer holds a lock."""
        # If the lease has already expired, the event is recorded with the time of expiry instead of the current time.
        if (held := self._held.pop(claim_id, None)) is not None:
            id, claim_state = held
            at = now()
            over = claim_state.deadline <= at
            self.write(
                "lost",
                at=min(at, claim_state.deadline),
                key=claim_state.turnstile.address,
                id=id,
                token=claim_state.token,
                why="deadline" if over else why,
            )

    def _record_kept_to_the_end(self, claim_id: str) -> None:
        """Record now that a detached lease, such as a permit of a rate limit, lasts until its deadline."""
        if (held := self._held.pop(claim_id, None)) is not None:
            id, claim_state = held
            self.write("lost", at=claim_state.deadline, key=claim_state.turnstile.address, id=id, why="deadline")

    def _record_own(self, key: str, event: Event) -> None:
        """Write an ``own`` event to the test's history, to record that this client has acquired the lock ``key``."""
        assert self.session is not None
        claim_state, at = self.session.claim_states.get(event.claim.id), now()
        if claim_state is None or at >= claim_state.deadline:  # the lease is over already
            self.gave_up(key, "over")
            return
        if key not in self._asks:
            # The code that checks the test log expects a request before every acquisition. Some locks are assigned
            # without a request, such as those of partitions, so log one now.
            self.ask(key)
        id = self._asks.pop(key)
        self._held[event.claim.id] = id, claim_state
        weight = {} if event.claim.weight <= 1 else {"weight": event.claim.weight}
        self.write(
            "own", at=at, key=key, id=id, token=event.token, claim=event.claim.id, until=claim_state.deadline, **weight
        )

    @contextlib.contextmanager
    def call(self, op: str, key: str, **given: Any) -> Generator[dict[str, Any]]:
        """Record one operation on a stored value in the test's history, with its outcome. The caller performs the
        operation inside the ``with`` block.

        ``op`` is the kind of operation, such as "put", and ``key`` is the name of the value. The caller can add results
        to the yielded dictionary, and they are recorded too.
        """
        id = self.new_id()
        result: dict[str, Any] = {"id": id}
        self.write("call", op=op, key=key, id=id, **given)
        try:
            yield result
        except HoldfastError as trouble:
            # Only holdfast's own errors go into the test's event log. After any other exception, the operation has no
            # logged result, as if the process had died.
            self.write(outcome(op, trouble), id=id, why=type(trouble).__name__)
            raise
        self.write("done", **result)


def outcome(op: str, trouble: HoldfastError) -> str:
    """Classify the error ``trouble`` that the operation ``op`` raised, so that its outcome can be
    recorded in a test's history.
    """
    # "refused" means that the server rejected a stale lock holder. "failed" means that another error kept the operation
    # from taking effect. "unknown" means that it may have succeeded despite the error.
    if isinstance(trouble, StaleToken):
        return "unknown" if trouble.maybe_written else "refused"
    if isinstance(trouble, LeaseLost):
        return "failed"
    return "failed" if isinstance(trouble, Unavailable) and op != "open" else "unknown"
