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

WHY = {"released": "released", "handed_over": "released", "lost": "told", "detached": "released"}
"""Maps each client event that ends a lease to the reason that is written to the test's log. The reason "told" means
that the holder was told it had lost the lock.
"""

INTERNAL_KINDS = ("assign", "partitions")
"""The kinds of locks that holdfast uses internally to assign partitions. Tests do not record them.

The test's hook is called only after such a lock has been released. In the test's log, the lock would seem to be
held for longer than it was.
"""


class Recorder:
    """Records when one client requests, holds and loses locks."""

    # This object is installed as a client's hook, and is called with each lease event. It tracks only one request per
    # lock, so the client must not request a lock again until its previous request for that lock has ended.

    def __init__(self, write: Writer) -> None:
        self.write = write
        self.session: Session | None = None
        # For each lock that is being acquired, this maps its key to the id under which the request was recorded.
        self._asks: dict[str, str] = {}
        # These are the locks that the client holds now, by the id of its entry in each lock's queue. Each value is a
        # pair: the id used for this acquisition in the recorded events, and the lease's state.
        self._held: dict[str, tuple[str, ClaimState]] = {}
        self._numbers = itertools.count(1)

    def new_id(self) -> str:
        """Return an id that no other recorded event has."""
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
        # Skip holdfast's internal locks. Also skip group memberships: they take no permits (their weight is 0), so they
        # cannot violate mutual exclusion.
        if event.turnstile.kind in INTERNAL_KINDS or not event.claim.weight:
            return
        if event.kind == "waiting" and key in self._asks:
            self.write("queued", key=key, id=self._asks[key], token=event.token)
        elif event.kind == "held":
            self._record_own(key, event)
        elif event.kind == "renewed" and event.claim.id in self._held:
            id, claim_state = self._held[event.claim.id]
            self.write("kept", key=key, id=id, until=claim_state.deadline)
        elif event.kind in ENDS:
            self._record_lost(event.claim.id, WHY[event.kind])

    def releasing(self, lease: LeaseBase) -> None:
        """Write to the test's history file that this client is about to release the lock that
        it holds through ``lease``.
        """
        assert self.session is not None
        self._record_lost(claim_state_of(self.session, lease).claim.id, "released")

    def releasing_key(self, key: str) -> None:
        """Record in the test's history that this client is releasing its lock on the partition ``key``. Call this just
        before the actual release.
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

    def _record_own(self, key: str, event: Event) -> None:
        """Write an ``own`` event to the test's history, to record that this client has acquired the lock ``key``."""
        assert self.session is not None
        claim_state, at = self.session.claim_states.get(event.claim.id), now()
        if claim_state is None or at >= claim_state.deadline:  # the lease is over already
            self.gave_up(key, "over")
            return
        if key not in self._asks:
            # The test's checkers expect a recorded request before each acquisition. A process is given partitions
            # without asking for them, so record the missing request now.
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
            self.write(outcome(op, trouble), id=id, why=type(trouble).__name__)
            raise
        # This line is reached only on success. An exception other than `HoldfastError` leaves the operation without a
        # recorded outcome, as if the process had died.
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
