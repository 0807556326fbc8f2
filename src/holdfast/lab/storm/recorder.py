"""Records in the history when a member of a storm acquires and loses locks.

A process must never seem to hold a lock for longer than it really did. Therefore:

* An acquisition is recorded only after the process has learned of it.
* The loss of a lock is recorded before the process reacts to it.
* A release is recorded before it is sent.
* If a lease expired while the process was paused, the loss is recorded with the time of expiry.
"""

import contextlib
import itertools
from collections.abc import Callable, Generator
from typing import Any

from ..._util.clock import now
from ...core.claim_state import ClaimState
from ...core.locks.lease import LeaseBase, claim_state_of
from ...core.session import Session
from ...errors import HoldfastError, LeaseLost, StaleToken, Unavailable
from ...hooks import Event
from ...hooks.event import ENDS
from ..history import Writer

WHY = {"released": "released", "handed_over": "released", "lost": "told"}
"""The ``why`` of a ``lost`` event, by the client's event that ends the lease."""

INTERNAL_KINDS = ("assign", "partitions")
"""These are not recorded: the hook is called only after their release, so they would seem to be held for too long."""


class Recorder:
    """An event hook that writes the history. The client must have at most one claim per lock at a time."""

    def __init__(self, write: Writer) -> None:
        self.write = write
        self.session: Session | None = None
        # The id of the pending `ask`, by key.
        self._asks: dict[str, str] = {}
        # (id in the history, claim state), by the claim's id.
        self._held: dict[str, tuple[str, ClaimState]] = {}
        self._numbers = itertools.count(1)

    def new_id(self) -> str:
        return f"{self.write.who}.{next(self._numbers)}"

    def ask(self, key: str, weight: int = 1) -> None:
        self._asks[key] = id = self.new_id()
        self.write("ask", key=key, id=id, **({} if weight == 1 else {"weight": weight}))

    def gave_up(self, key: str, why: str) -> None:
        """Record that this client could not acquire a lock, and why."""
        if (id := self._asks.pop(key, None)) is not None:
            self.write("gave_up", key=key, id=id, why=why)

    def __call__(self, event: Event) -> None:
        key = event.turnstile.address
        # Claims without weight, such as a group's members, cannot violate mutual exclusion.
        if event.turnstile.kind in INTERNAL_KINDS or not event.claim.weight:
            return
        if event.kind == "waiting" and key in self._asks:
            self.write("queued", key=key, id=self._asks[key], token=event.token)
        elif event.kind == "held":
            self._record_own(key, event)
        elif event.kind == "renewed" and event.claim.id in self._held:
            id, claim_state = self._held[event.claim.id]
            self.write("kept", key=key, id=id, until=claim_state.validity.deadline)
        elif event.kind == "detached":
            self._record_kept_to_the_end(event.claim.id)
        elif event.kind in ENDS:
            self._record_lost(event.claim.id, WHY[event.kind])

    def returned(self, lease: LeaseBase, since: float) -> None:
        """Record it if ``lease`` has ended, which an acquire call that began at ``since`` has just returned."""
        assert self.session is not None
        if not lease.is_held and not self.session.lifecycle.closing:
            claim_state = claim_state_of(self.session, lease)
            key = claim_state.turnstile.address
            claim = claim_state.claim.id
            self.write(
                "ended", key=key, claim=claim, since=since, until=claim_state.validity.deadline, why=claim_state.why
            )

    def awaits(self, lease: LeaseBase, by: str) -> Callable[[], None]:
        """Return what the program calls when it is told ``by`` a callback to stop, or stops by itself.

        The first call records a ``told``, if the lease is lost by then.
        """
        assert self.session is not None
        claim_state = claim_state_of(self.session, lease)
        began = now()
        lost_at: list[float] = []
        calls = itertools.count()

        def record() -> None:
            if not next(calls) and lease.state == "LOST":
                at = now()
                ended_at = min(at, claim_state.validity.deadline, *lost_at)
                self.write("told", at=at, key=claim_state.turnstile.address, since=max(began, ended_at), by=by)

        # An evicted lease ends before its deadline.
        claim_state.on_lost.append(lambda: lost_at.append(now()))
        return record

    @contextlib.contextmanager
    def member_of(self, key: str) -> Generator[None]:
        """Record that this process belongs in the group ``key`` during a ``with`` block."""
        self.write("joined", key=key)
        try:
            yield
        finally:
            self.write("parted", key=key)

    def releasing(self, lease: LeaseBase) -> None:
        """Record that ``lease`` is about to be released."""
        assert self.session is not None
        self._record_lost(claim_state_of(self.session, lease).claim.id, "released")

    def releasing_key(self, key: str) -> None:
        """Record that the lock ``key`` is about to be released."""
        for claim_id, (_, claim_state) in list(self._held.items()):
            if claim_state.turnstile.address == key:
                self._record_lost(claim_id, "released")

    def _record_lost(self, claim_id: str, why: str) -> None:
        """Record the end of a lease, at its deadline if that has passed."""
        if (held := self._held.pop(claim_id, None)) is not None:
            id, claim_state = held
            at = now()
            over = claim_state.validity.deadline <= at
            self.write(
                "lost",
                at=min(at, claim_state.validity.deadline),
                key=claim_state.turnstile.address,
                id=id,
                token=claim_state.holder_token,
                why="deadline" if over else why,
            )

    def _record_kept_to_the_end(self, claim_id: str) -> None:
        """Record now that a detached lease, such as a permit of a rate limit, lasts until its deadline."""
        if (held := self._held.pop(claim_id, None)) is not None:
            id, claim_state = held
            self.write(
                "lost", at=claim_state.validity.deadline, key=claim_state.turnstile.address, id=id, why="deadline"
            )

    def _record_own(self, key: str, event: Event) -> None:
        assert self.session is not None
        claim_state = self.session.claim_states.get(event.claim.id)
        at = now()
        if claim_state is None or at >= claim_state.validity.deadline:  # the lease is over already
            self.gave_up(key, "over")
            return
        if key not in self._asks:
            # The checkers expect an `ask` before every `own`, and partitions come without one.
            self.ask(key)
        id = self._asks.pop(key)
        self._held[event.claim.id] = id, claim_state
        weight = {} if event.claim.weight <= 1 else {"weight": event.claim.weight}
        lease = {"until": claim_state.validity.deadline, "ttl_s": claim_state.claim.ttl_s}
        self.write("own", at=at, key=key, id=id, token=event.token, claim=event.claim.id, **lease, **weight)

    @contextlib.contextmanager
    def call(self, op: str, key: str, **given: Any) -> Generator[dict[str, Any]]:
        """Record the operation in the ``with`` block and its outcome. Results added to the dict are recorded too."""
        id = self.new_id()
        result: dict[str, Any] = {"id": id}
        self.write("call", op=op, key=key, id=id, **given)
        try:
            yield result
        except HoldfastError as trouble:
            # After any other exception the operation has no outcome, as if the process had died.
            self.write(outcome(op, trouble), id=id, why=type(trouble).__name__)
            raise
        self.write("done", **result)


def outcome(op: str, trouble: HoldfastError) -> str:
    """Return the outcome, as `history` defines it, of an operation that raised ``trouble``."""
    if isinstance(trouble, StaleToken):
        return "unknown" if trouble.maybe_written else "refused"
    if isinstance(trouble, LeaseLost):
        return "failed"
    return "failed" if isinstance(trouble, Unavailable) and op != "open" else "unknown"
