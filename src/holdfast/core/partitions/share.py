"""Acquires and releases partitions of a shared workload in the background, so that this process owns
those that are assigned to it.

The stored assignment only says which process should own a partition. Each partition also has an exclusive lock, and
whoever holds that lock does own it. So two processes never own a partition at the same time, even if their information
is outdated. A partition has no owner only while it passes from one process to another.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Generic, TypeVar

from ... import model
from ...errors import HoldfastError, LeaseLost, Misuse, shown
from ...messages import get_logger
from ...model import NEVER_S, Signal, State, Turnstile
from ...runtime import Mailbox
from ..claim_state import ClaimState
from ..locks.lease import LeaseBase
from ..session import Session
from .assigner import Assigner
from .callbacks import HeldPartition, PartitionCallbacks, PartitionEvent
from .loads import LoadReporter
from .membership import MemberInfo, Membership, partition_turnstile
from .preferences import PreferenceWriter

log = get_logger("holdfast.partitions")

L = TypeVar("L", bound=LeaseBase)

ENTER_BATCH = 256
"""The maximum number of partition locks that a process requests from the server at once. Between batches, it checks
again which partitions are assigned to it.
"""

REVOKE_TIMEOUT_S = 30.0
"""How many seconds the application gets to stop working on a partition that this process must give up.

After that, the partition goes to its next owner anyway. The application can then no longer save its progress
(checkpoints) for that partition.
"""


class ShareBase(Generic[L]):
    """The manager of the partitions that one process owns. A partition is a numbered piece of a workload that several
    processes divide among themselves.

    A background loop acquires and releases partitions, so that the process owns those that are assigned to it.
    """

    # Only the background loop in `_run` changes which parts of the workload this process owns. The application's
    # callbacks run in separate threads or tasks.

    def __init__(
        self,
        session: Session,
        turnstile: Turnstile,
        ttl_s: float,
        info: MemberInfo,
        # `make_lease` creates the lease object that the application gets with each partition of the workload.
        make_lease: Callable[[int, ClaimState], L],
        # `on_assigned(partition, lease)` tells the application to start working on a partition of the workload.
        on_assigned: Callable[[int, L], Any] | None,
        # `on_revoked(partition)` tells the application to stop working on a partition of the workload. Unless the lease
        # was lost, the next owner has to wait until the call returns or times out.
        on_revoked: Callable[[int], Any] | None,
        revoke_timeout_s: float = REVOKE_TIMEOUT_S,
    ) -> None:
        if not 0 < revoke_timeout_s < NEVER_S:
            raise Misuse(f"revoke_timeout_s must be a finite number of seconds above 0, not {shown(revoke_timeout_s)}")
        self._session = session
        self._turnstile = turnstile
        self._ttl_s = ttl_s
        self._make_lease = make_lease
        self._revoke_timeout_s = revoke_timeout_s
        self._mailbox = session.runtime.mailbox()
        self._membership = Membership(session, turnstile, ttl_s, info, self._mailbox)
        self._assigner = Assigner(session, turnstile, ttl_s, self._mailbox)
        self._preferences = PreferenceWriter(session, turnstile, ttl_s, self._membership, self._assigner)
        self._loads = LoadReporter(session, turnstile, self._assigner, self._wake)
        # To own a partition of the workload, a process must hold that partition's lock. These are our pending
        # requests for such locks, by request id.
        self._entering: dict[str, tuple[int, ClaimState]] = {}
        # The partitions of the workload that this process owns, by partition number.
        self._held: dict[int, HeldPartition[L]] = {}
        self._callbacks = PartitionCallbacks(session.runtime, turnstile.name, on_assigned, on_revoked, self._wake)
        # True if the application has just started a loop over `events()`. That loop missed the earlier events, so we
        # must send it one for each partition that this process already owns.
        self._stream_began = False
        self._changes = session.runtime.mailbox()
        self._changed = False
        self._leaving: list[Mailbox] = []
        self._stopping = False
        self._stopped = False

    @property
    def owned(self) -> Mapping[int, L]:
        """This process's current share of the workload, as a mapping from partition number to lease."""
        return {held.partition: held.lease for held in list(self._held.values())}

    @property
    def member_id(self) -> str:
        """This process's id in the group of processes that share a workload. It is empty once
        the process starts to leave.
        """
        return "" if self._stopping else self._membership.id

    async def start(self) -> None:
        """Join a group of processes that share a workload, and start to acquire this
        process's share in the background.
        """
        await self._membership.join()
        try:
            await self._membership.check_name_is_free()
            self._session.runtime.spawn(self._run(), "holdfast-partitions")
        except BaseException:
            self._stopping = True
            await self._membership.undo()
            raise

    async def decline(self, partition: int, for_s: float | None, why: str) -> None:
        """Refuse to work on one ``partition`` of the shared workload, so that it goes to another process.

        The refusal lasts ``for_s`` seconds. If that is None, it lasts as long as this process takes part in the work.
        ``why`` is a reason to record with the change.
        """
        self._refuse_stopped()
        try:
            await self._preferences.decline(partition, for_s, why)
        finally:
            self._wake()

    async def change_weight(self, weight: int) -> None:
        """Change how much of the shared workload this process gets. A process with twice the ``weight`` of
        another gets twice as much.
        """
        self._refuse_stopped()
        await self._preferences.change_weight(weight)

    def report_load(self, partition: int, claim_state: ClaimState, load: float | None) -> None:
        """Record ``load``, the application's figure for how busy one partition of the shared workload is. The figure is
        saved later, in the background.
        """
        self._loads.report(partition, claim_state, load)

    def _refuse_stopped(self) -> None:
        if self._stopping:
            raise LeaseLost(
                f"this process is no longer a member of the partition group {self._turnstile.name!r}; call "
                "join() to get partitions again"
            )

    async def wait_change(self, until: float) -> bool:
        """Wait until this process gains or loses a partition of the shared workload, and return True.

        Return False if the deadline ``until`` passes first.
        """
        signal = await self._session.runtime.wait_signal(self._changes, until)
        self._changed = False
        return signal is not None

    async def leave(self) -> None:
        """Leave the group of processes that share the workload, and give up all of this process's partitions.

        The application is told about each partition through its ``on_revoked`` callback. This method returns once all
        those calls have returned.
        """
        if self._session.renewer.closing:  # the client is closed, or this is a forked child, which owns nothing
            return
        mailbox = self._session.runtime.mailbox()
        self._leaving.append(mailbox)
        self._callbacks.leave()
        self._stopping = True
        self._wake()
        while not self._stopped and not self._session.renewer.closing:
            await self._session.runtime.wait_signal(mailbox, self._session.runtime.now() + 1.0)

    def _wake(self) -> None:
        self._mailbox.post(Signal(model.NUDGE))

    # The methods below form the background loop that acquires and releases this process's share of the workload.

    async def _run(self) -> None:
        wake_at = self._session.runtime.now()
        try:
            while not self._stopping and not self._session.renewer.closing:
                try:
                    await self._handle_signals(wake_at)
                    wake_at = await self._reconcile()
                except HoldfastError as error:
                    if not self._session.renewer.closing:
                        log.warning(
                            "cannot update which partitions this process owns in the partition set %s, will "
                            "try again: %s",
                            self._turnstile.name,
                            error,
                        )
                    self._assigner.invalidate()
                    wake_at = self._session.runtime.now() + 0.2 + 0.3 * self._session.runtime.random()
        finally:
            await self._session.runtime.shield(self._hand_over_all(), self._ttl_s)

    async def _handle_signals(self, until: float) -> None:
        runtime = self._session.runtime
        signal = await runtime.wait_signal(self._mailbox, until)
        while signal is not None:
            if signal.key in self._entering:
                await self._handle_admission(signal, *self._entering[signal.key])
            if signal.kind == model.CHANGED:
                self._assigner.on_signal(signal.key)
            signal = await runtime.wait_signal(self._mailbox, runtime.now())

    async def _reconcile(self) -> float:
        """Bring this worker process in line with its assignment: lock the pieces of work that are assigned to
        it, and give up the others.
        """
        # The return value is the time of the next `_reconcile` call. A notification can trigger that call sooner.
        runtime, assigner = self._session.runtime, self._assigner
        if self._stream_began:
            self._stream_began = False
            for held in self._held.values():
                if held.phase == "owned":
                    held.phase = "assigning"
                    self._callbacks.notify(held)
        ended = [held for held in self._held.values() if held.claim_state.ended]
        released = [one.partition for one in ended if one.claim_state.ended == "released" and one.release_by == NEVER_S]
        self._revoke([held.partition for held in ended])
        for partition in released:
            await self._preferences.decline_released(partition)
        await self._hand_over()
        if self._membership.is_lost:
            await self._membership.join()
            assigner.invalidate()
        assigner.member_id = self._membership.id
        await self._preferences.restore()
        if runtime.now() >= assigner.look_at:
            await assigner.look()
        if runtime.now() >= assigner.act_at():
            await assigner.act()
        await self._preferences.accept_due()
        await self._loads.check()
        want = assigner.share
        if assigner.preference_is_missing:
            want = want.difference(assigner.preference.declined)
        self._revoke([partition for partition in self._held if partition not in want])
        for claim_id, (partition, claim_state) in list(self._entering.items()):
            if partition not in want:
                del self._entering[claim_id]
                self._session.undo_later(claim_state)
        missing = sorted(want - {partition for partition, _ in self._entering.values()} - self._held.keys())
        await self._enter(missing[:ENTER_BATCH])
        await self._hand_over()
        if len(missing) > ENTER_BATCH:
            return runtime.now()
        release_by = min((held.release_by for held in self._held.values()), default=NEVER_S)
        write_at = min(self._preferences.due_at, self._loads.due_at)
        return min(assigner.look_at, assigner.act_at(), release_by, write_at, self._callbacks.check_at)

    # A worker process must lock each piece of work (partition) before working on it. The methods
    # below acquire these locks.

    async def _enter(self, partitions: list[int]) -> None:
        if not partitions:
            return
        session = self._session
        claim_states = [
            session.new_claim_state(
                partition_turnstile(self._turnstile.name, partition),
                1,
                self._ttl_s,
                payload=self._membership.worker.encode(),
                mailbox=self._mailbox,
            )
            for partition in partitions
        ]
        try:
            statuses = await session.enter_many(claim_states)
        except BaseException:
            for claim_state in claim_states:
                session.undo_later(claim_state)
            raise
        for partition, claim_state, status in zip(partitions, claim_states, statuses, strict=True):
            if status.state is State.ADMITTED:
                self._own(partition, claim_state)
            elif status.state is State.WAITING:
                self._entering[claim_state.claim.id] = partition, claim_state
            else:
                claim_state.report("gave_up")

    async def _handle_admission(self, signal: Signal, partition: int, claim_state: ClaimState) -> None:
        state = State.ADMITTED
        is_late = self._session.runtime.now() + self._ttl_s / 3 >= claim_state.deadline
        # By the time we handle a "lock granted" notification, the lease may already have expired. When in doubt, check
        # with the server by renewing the lease.
        if signal.kind != model.ADMITTED or is_late or claim_state.unknown:
            try:
                state = (await self._session.renew_one(claim_state)).state
            except HoldfastError:
                # The server call failed, so we do not know whether we got the lock. Notifications are delivered only
                # for lock requests in `claim_states`. If ours is not there, cancel it rather than wait for ever.
                if signal.key not in self._session.claim_states:
                    del self._entering[signal.key]
                    self._session.undo_later(claim_state)
                raise
        if state is not State.WAITING:
            del self._entering[signal.key]
        if state is State.ADMITTED:
            self._own(partition, claim_state)
        elif state is not State.WAITING:
            claim_state.report("gave_up")

    def _own(self, partition: int, claim_state: ClaimState) -> None:
        self._session.mark_held(claim_state)
        if claim_state.ended:
            return
        held = self._held[partition] = HeldPartition(
            partition, claim_state, self._make_lease(partition, claim_state), "assigning"
        )
        self._assigner.transfers.arrived(partition)
        self._callbacks.notify(held)
        self._report_change()

    # The methods below give up parts of this process's share of the workload.

    def _revoke(self, partitions: Sequence[int]) -> None:
        """Tell the application to stop working on the given ``partitions`` of the shared workload.

        Each is released once the application has finished with it, or after a timeout.
        """
        for partition in partitions:
            held = self._held[partition]
            if held.release_by == NEVER_S:
                held.release_by = self._session.runtime.now() + self._revoke_timeout_s
            if held.phase == "owned":
                held.phase = "leaving"
                self._callbacks.notify(held)

    async def _hand_over(self) -> None:
        """Pass the partitions of the workload that this process must give up to their next owners, by
        releasing each partition's lock.

        A lock is released only once the application has finished with the partition, or has run out of time.
        """
        going: list[HeldPartition[L]] = []
        for held in self._callbacks.take_finished():
            if self._held.get(held.partition) is not held:
                continue
            if held.phase == "assigning":
                held.phase = "owned"
                if held.release_by < NEVER_S:
                    self._revoke([held.partition])
            elif held.phase == "leaving":
                going.append(held)
        now = self._session.runtime.now()
        for held in self._held.values():
            if now >= held.release_by and held not in going:
                log.error(
                    "partition %d of %s is handed over to its next owner by force, because the application "
                    "did not give it up within %g s; this process can no longer save its progress on it",
                    held.partition,
                    self._turnstile.name,
                    self._revoke_timeout_s,
                )
                self._callbacks.forget(held)
                going.append(held)
        for held in going:
            del self._held[held.partition]
        if going:
            await self._session.release_many([held.claim_state for held in going])
            self._report_change()

    async def _hand_over_all(self) -> None:
        closing = self._session.renewer.closing
        if not closing:
            for _, claim_state in self._entering.values():
                self._session.undo_later(claim_state)
            self._revoke(list(self._held))
            await self._hand_over()
            if self._held:
                await self._membership.retire()
        while self._held:
            self._revoke(list(self._held))
            await self._hand_over()
            if self._held:
                if self._session.renewer.closing:
                    break
                await self._session.runtime.wait_signal(self._mailbox, self._session.runtime.now() + 1.0)
        try:
            if not closing:
                await self._membership.leave()
                await self._assigner.stop()
        except HoldfastError as error:
            log.info(
                "could not leave the partition set %s; this process's membership ends when its lease expires: %s",
                self._turnstile.name,
                error,
            )
        for _, claim_state in self._entering.values():
            claim_state.report("gave_up")
        self._stopped = True
        self._callbacks.close()
        for mailbox in self._leaving:
            mailbox.post(Signal(model.NUDGE))

    def _report_change(self) -> None:
        if not self._changed:
            self._changed = True
            self._changes.post(Signal(model.NUDGE))

    # The following methods let the user read gained and lost partitions as a stream of events
    # instead of through callbacks.

    def start_stream(self) -> None:
        """Start a stream of events that tells the application when this process gains or loses a
        partition of the shared workload.

        Raises `Misuse` if the application has registered callbacks for that instead.
        """
        if self._callbacks.start_stream():
            self._stream_began = True
            self._wake()

    async def read(self, until: float) -> PartitionEvent[L] | None:
        """Wait until this process is given a partition of the shared workload, or must give one up. Return that event,
        or None if the deadline ``until`` passes first.
        """
        # Asking for the next event means that the application has handled the previous one. If that event said "stop
        # working on this partition", another process can now take over.
        return await self._callbacks.read(until)
