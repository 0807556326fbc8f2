"""Takes partitions away from a member's application, and releases them for their next owners."""

from collections.abc import Callable, Sequence
from contextvars import Context

from ..._runtime.interface import Mailbox
from ..._util.contexts import in_context
from ..._util.messages import get_logger
from ...model import NEVER_S
from .. import batches
from ..claim_state import ClaimState
from ..locks.lease import LeaseBase
from ..renewal.log_lines import some_of
from ..session import Session
from . import readers
from .callbacks import PartitionCallbacks
from .held import HeldPartition
from .readers import Readers

log = get_logger("holdfast.partitions")

SLOW_REVOKE_S = 30.0
"""A member warns at this interval while its application does not give up a partition."""


class Revocations[L: LeaseBase]:
    """The hand-over of one member's partitions. Only that member's loop uses this.

    Unless the lease was lost, the next owner waits until ``on_revoked`` returns or ``timeout_s`` has passed. Under
    `ShareBase.consume`, it waits for the running step instead. It also waits for the `Readers` of `ShareBase.owned`.

    A partition that is handed over is removed from ``held``, and then ``on_removed`` is called.
    """

    def __init__(
        self,
        session: Session,
        name: str,
        *,
        held: dict[int, HeldPartition[L]],
        callbacks: PartitionCallbacks[L],
        owned_readers: Readers[L],
        timeout_s: float | None,
        context: Context,
        is_leaving: Callable[[], bool],
        on_removed: Callable[[], None],
    ) -> None:
        self._session = session
        self._name = name
        self._held = held
        self._callbacks = callbacks
        self._readers = owned_readers
        self._timeout_s = timeout_s
        self._context = context  # for log lines
        self._is_leaving = is_leaving
        self._on_removed = on_removed
        self._keep_s = timeout_s or readers.KEEP_S  # how long readers may keep a revoked partition
        self._check_readers_at = NEVER_S
        self._warned_at = -NEVER_S  # the time of the last warning about overdue partitions

    def due_at(self) -> float:
        """Return when to call `hand_over` again, unless a signal comes first."""
        return min(self._hand_over_at(), self._warn_at())

    def _hand_over_at(self) -> float:
        """Return the next time at which a revoked partition may be free to move without a signal."""
        release_by = min((held.release_by for held in self._held.values()), default=NEVER_S)
        return min(release_by, self._check_readers_at)

    def revoke(self, partitions: Sequence[int]) -> None:
        """Tell the application to give up ``partitions``, and start their timeouts."""
        now = self._session.runtime.now
        revoked = [self._held[partition] for partition in partitions if not self._held[partition].is_revoked]
        for held in revoked:
            held.revoked_at = now()
            held.release_by = NEVER_S if self._timeout_s is None else now() + self._timeout_s
        self._callbacks.advance(revoked)

    async def hand_over(self) -> None:
        """Release the revoked partitions whose application has finished or run out of time."""
        self._callbacks.advance()
        now = self._session.runtime.now()
        revoked = [held for held in self._held.values() if held.is_revoked]
        # Call `done` only once for each partition. A second call could disagree with the first, because a consumer
        # marks a partition as in a step for a moment before it sees that the partition is revoked.
        busy = {held for held in revoked if not held.done()}
        # Ask the readers after the calls of `done`, because a reader may take up a partition until it is done.
        kept = self._readers.kept_among(revoked)
        awaiting_readers = {held for held in kept if now < held.revoked_at + self._keep_s}
        self._check_readers_at = now + readers.POLL_S if awaiting_readers else NEVER_S
        unfinished = busy | awaiting_readers
        going = [held for held in revoked if held not in unfinished or now >= held.release_by]
        if self._session.lifecycle.closing:  # the client ends the leases, since it knows which are still in use
            going = [held for held in going if held.claim_state.ended]
        for held in going:
            del self._held[held.partition]
            self._on_removed()
            if held in busy:
                self._log_forced(held.partition)
                held.is_forced = True
        self._warn_of_readers([held for held in going if held in kept and held not in busy])
        if now >= self._warn_at():
            self._warn_of_overdue(now)
        if going:
            self._callbacks.advance(going)
            self._leave_to_expire([held.claim_state for held in going if held.must_expire])
            finished = [held.claim_state for held in going if not held.must_expire]
            await batches.release_many(self._session, finished, reports_first=True)

    async def revoke_all(self) -> None:
        """Revoke all partitions, and release those that are finished already."""
        self.revoke(list(self._held))
        await self.hand_over()

    async def hand_over_all(self, mailbox: Mailbox) -> None:
        """Revoke all partitions, and return once they are released or the client closes. ``mailbox`` is the loop's."""
        runtime = self._session.runtime
        while self._held:
            await self.revoke_all()
            if not self._held or self._session.lifecycle.closing:
                break
            # No signal comes when a timeout ends or the client begins to close, so this also polls.
            await runtime.wait_signal(mailbox, min(self._hand_over_at(), runtime.now() + 1.0))

    def _leave_to_expire(self, claim_states: list[ClaimState]) -> None:
        """End these leases without releasing them, since the work under them may go on."""
        registry = self._session.registry
        for claim_state in claim_states:
            registry.carry_out(claim_state, registry.withhold(claim_state, "its on_revoked was cancelled"))

    def _awaited(self) -> list[HeldPartition[L]]:
        """Return the revoked partitions that a next owner waits for. If this member is leaving, there may be none."""
        revoked = [held for held in self._held.values() if held.is_revoked]
        return [held for held in revoked if held.claim_state.footprint.wanted] if self._is_leaving() else revoked

    def _warn_at(self) -> float:
        """Return when to warn next about partitions that the application does not give up."""
        first_revoked_at = min((held.revoked_at for held in self._awaited()), default=NEVER_S)
        return max(first_revoked_at, self._warned_at) + SLOW_REVOKE_S

    def _warn_of_overdue(self, now: float) -> None:
        self._warned_at = now
        overdue = [held for held in self._awaited() if now >= held.revoked_at + SLOW_REVOKE_S]
        addresses = some_of([held.claim_state.turnstile.address for held in overdue])
        waited_s = now - min((held.revoked_at for held in overdue), default=now)
        message = "the next owner of %s has waited for %.0f s, because this process has not finished its work there"
        in_context(self._context, log.warning, message, addresses, waited_s)

    def _warn_of_readers(self, taken: list[HeldPartition[L]]) -> None:
        """Warn that the partitions ``taken`` move although readers still keep them."""
        if taken:
            message = (
                "stopped waiting for a loop over share.owned after %g s, and handed over %s; if a batch can take that "
                "long, raise revoke_timeout_s; to list the partitions without keeping them, use owners()"
            )
            addresses = some_of([held.claim_state.turnstile.address for held in taken])
            in_context(self._context, log.warning, message, self._keep_s, addresses)

    def _log_forced(self, partition: int) -> None:
        message = (
            "partition %d of %s is handed over to its next owner by force, because the application "
            "did not give it up within %g s; this process can no longer save its progress on it"
        )
        in_context(self._context, log.error, message, partition, self._name, self._timeout_s)
