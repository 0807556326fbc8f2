"""Partitions of the asyncio API: work that is divided into numbered parts, which live members share."""

from collections.abc import AsyncIterator, Awaitable, Callable, Mapping
from contextlib import AbstractAsyncContextManager
from datetime import timedelta
from typing import Any, Self, override

from .._util.clock import in_seconds
from .._util.pickling import StaysInProcess
from ..core import cell as cells
from ..core.claim_state import ClaimState
from ..core.locks import lease as leases
from ..core.partitions import assigner, membership
from ..core.partitions.assignment import Assignment
from ..core.partitions.background import BackgroundMember
from ..core.partitions.callbacks import PartitionEvent
from ..core.partitions.consumer import check_step
from ..core.partitions.membership import Participant
from ..core.partitions.share import ShareBase
from ..errors import LeaseLost, StaleToken
from ..model import Turnstile
from .lease import Lease
from .lifetime import AsyncClientBase
from .running import RunningBlock
from .tasks import new_lock


class Partitions:
    """Work that is split into numbered partitions, and divided among live processes. Made by `Client.partitions`.

    Each process calls `join`, and then passes its work to `Share.run`. `running` does both in the background.

    A process that has joined is a *member*. Each partition has at most one owner at a time. When a member joins, it
    takes an even share from the other members, and no other partitions move. An owner can save its progress as a
    *checkpoint*, from which the partition's next owner continues: see `PartitionLease`.

    To change ``count``, you must stop all members, and holdfast does not redistribute the checkpoints. So choose at
    least as many partitions as you will ever have processes.

    Any process can read a checkpoint. For partition 0 of ``log``, read the cell ``hf.cell("partition:log/0")``.
    """

    __slots__ = ("__dict__", "_client", "_ttl_s", "_turnstile")

    def __init__(self, client: AsyncClientBase, turnstile: Turnstile, ttl_s: float) -> None:
        self._client = client
        self._turnstile = turnstile
        self._ttl_s = ttl_s

    async def join(
        self,
        payload: bytes = b"",
        on_assigned: Callable[[int, PartitionLease], Any] | None = None,
        on_revoked: Callable[[int], Any] | None = None,
        *,
        name: str | None = None,
        weight: int = 1,
        zone: str = "",
        grace_s: float | timedelta = 0.0,
        revoke_timeout_s: float | timedelta | None = None,
    ) -> Share:
        """Become a member, and return a `Share`, which shows the partitions that this process owns.

        The share changes in the background as members come and go, until you call `Share.leave`. Work on the partitions
        with `Share.run`, with callbacks, or with `Share.events`, but in only one of these ways. You can also write your
        own loop over `Share.owned`.

        - ``payload`` is your own data, visible to anyone who lists the members.
        - ``weight`` sets this member's share: weight 2 gets twice as many partitions as weight 1.
        - ``zone`` says where this member runs, such as a rack or a region. Partitions that it gives up go to members in
          the same zone first.
        - ``name`` and ``grace_s`` let a member keep its partitions across a restart. After it leaves or dies, they stay
          without an owner for ``grace_s`` seconds. It gets them back if it rejoins under the same ``name`` in that
          time.

        **Callbacks.** ``on_assigned(partition, lease)`` is called after this member gains a partition.
        ``on_revoked(partition)`` is called before it gives a partition up, or after it has lost the partition's lease.
        Each callback runs in its own task, but never two at once for the same partition. Their exceptions are logged.
        Callbacks may be coroutine functions.

        Every ``on_assigned`` is followed by an ``on_revoked``, unless the process ends or a client of ``holdfast.aio``
        is closed first. ``on_revoked`` waits for ``on_assigned`` to return, and so may come after `Share.leave` has
        returned. A partition that is lost before its ``on_assigned`` has begun gets neither callback.

        The next owner waits until ``on_revoked`` has returned, by default without a limit, and a warning is logged
        every 30 seconds. ``revoke_timeout_s`` sets a limit, which counts from the revocation. The partition then moves
        **even if this process still works on it**, an error is logged, and `PartitionLease.save` is refused.

        **Outages.** A member that cannot reach the engine loses each partition when its lease ends, and is told at
        once. The next owner may begin 1 % of ``ttl_s`` later. An ``on_assigned`` or a loop over events that is waiting
        in `PartitionLease.load` or `PartitionLease.save` delays the notification. A callback that you register with the
        lease's ``on_lost`` is not delayed.

        **Crash loops.** Each restart is a new member, and each dead member keeps its share until its lease ends. To
        avoid that, pass a stable ``name``, such as the pod's. This call then waits until the dead process's lease has
        expired.

        Raises `Misuse` if the other members use a different number of partitions, or if a live member already has this
        ``name``. Until a dead member's lease has expired, a restart can raise `Misuse` too, if it has changed ``count``
        or cut ``ttl_s`` to less than half.
        """
        session = self._client.session
        info = membership.member_info(name, weight, zone, in_seconds(grace_s), payload)
        share = ShareBase(
            session,
            self._turnstile,
            self._ttl_s,
            info,
            make_lease=PartitionLease,
            on_assigned=on_assigned,
            on_revoked=on_revoked,
            revoke_timeout_s=in_seconds(revoke_timeout_s),
        )
        await share.start()
        return Share(share)

    def running(self, step: Callable[[PartitionLease], Awaitable[object]]) -> AbstractAsyncContextManager[None]:
        """Join, and call ``step`` as `Share.run` does, but in the background, during an ``async with`` block.

        Entering the block works during an outage, too. A failure to join is logged and retried, also if the other
        members use a different number of partitions. Entering raises `Misuse` if the engine is a Redis that may evict
        keys.

        No error of a step ends the loop. An error that would end `Share.run` is logged, at most once in 30 seconds for
        each partition. The member keeps that partition, and retries it after a pause that grows to 30 seconds. The
        other partitions go on meanwhile. To let another member try, call `PartitionLease.decline`.

        The end of the block lets the current step finish, and then leaves. It waits for the step without a timeout,
        unless that wait is interrupted. A forked child does not inherit the loop.

        The member has the defaults of `join`. For a name, weight or zone, use `join` and `Share.run`.
        """
        check_step(step, on_tasks=True)
        info = membership.member_info(None, 1, "", 0.0, b"")

        def new_member() -> BackgroundMember[PartitionLease]:
            session = self._client.session

            def new_share() -> ShareBase[PartitionLease]:
                return ShareBase(
                    session, self._turnstile, self._ttl_s, info, PartitionLease, on_assigned=None, on_revoked=None
                )

            return BackgroundMember(session, self._turnstile.name, new_share, step, on_tasks=True)

        return RunningBlock(new_member)

    async def members(self, timeout_s: float | timedelta | None = None) -> list[Participant]:
        """Return the live members, in the order in which they joined.

        Raises `Unavailable` if the engine does not answer within ``timeout_s`` seconds, by default the client's
        ``patience_s``.
        """
        return await assigner.members(self._client.session, self._turnstile, in_seconds(timeout_s))

    async def owners(self, timeout_s: float | timedelta | None = None) -> dict[int, str]:
        """Return which member owns each partition. Partitions that are moving between members are left out.

        Raises `Unavailable` if the engine does not answer within ``timeout_s`` seconds. The default is the client's
        request timeout, ``patience_s``.
        """
        return await assigner.owners(self._client.session, self._turnstile, in_seconds(timeout_s))

    async def assignment(self, timeout_s: float | timedelta | None = None) -> Assignment:
        """Return which member should own each partition. The result also lists recent reassignments, with their times
        and reasons.

        Raises `Unavailable` if the engine does not answer within ``timeout_s`` seconds. The default is the client's
        request timeout, ``patience_s``.
        """
        return await assigner.read(self._client.session, self._turnstile, in_seconds(timeout_s))

    async def rebalance(self) -> Assignment:
        """Redistribute the partitions among the members that are running now, and return the new assignment.

        A member that is restarting may have partitions reserved for it; see ``grace_s`` in `join`. This call gives
        those to others too.
        """
        return await assigner.rebalance(self._client.session, self._turnstile, self._ttl_s)


class PartitionLease(Lease):
    """A process's lease on one partition, a numbered part of the work that several processes share.

    The process can save its progress on that partition as a checkpoint. The partition's next owner can load the
    checkpoint and continue from there.

    If the owner dies before it has saved its checkpoint, the next owner repeats that batch. Releasing the lease
    declines the partition for 60 seconds; see `decline`.
    """

    __slots__ = ("_lock", "_opened", "_share", "partition")

    _outlasts_own_timeouts = False  # asyncio only

    def __init__(self, share: ShareBase[PartitionLease], partition: int, claim_state: ClaimState) -> None:
        super().__init__(share.session, claim_state)
        self._share = share
        self.partition = partition
        self._opened: cells.CellOpening | None = None
        self._lock = new_lock(share.session)

    @property
    @override
    def is_held(self) -> bool:
        """Whether to go on working on the partition. It is False once the partition is revoked or lost.

        You can still finish your batch on a revoked partition. Until ``on_revoked`` has returned, or you ask for the
        next event, the lease is renewed, `save` and `ensure_held` work, `Share.owned` lists the partition, and
        `on_lost` is not called. So a worker must check this property or `wait_lost` to learn that it should stop.
        """
        return super().is_held and not self._is_dismissed()

    @override
    async def wait_lost(self, timeout_s: float | timedelta | None = None) -> bool:
        """Wait until the partition is revoked or lost, and return True.

        Return False after `release`, or if ``timeout_s`` seconds pass first. By default there is no timeout.
        """
        return await leases.wait_lost(self._session, self._claim_state, in_seconds(timeout_s), self._is_dismissed)

    @override
    def _let_go(self) -> bool:
        self._share.note_release(self.partition, self._claim_state)
        return super()._let_go()

    def _is_dismissed(self) -> bool:
        return self._share.is_dismissed(self._claim_state)

    async def load(self) -> bytes | None:
        """Return the progress (checkpoint) that was last saved for this partition of the work, or
        None if none was ever saved.

        Raises `StaleToken` or `LeaseLost` if another process now owns the partition.
        """
        async with self._lock:
            return (await self._open()).value

    async def save(self, checkpoint: bytes) -> None:
        """Save this member's progress on the partition. A member that takes it over can load ``checkpoint`` and resume.

        Raises `StaleToken` or `LeaseLost` if another member now owns the partition. If the engine does not answer,
        raises `Unavailable` or `OutcomeUnknown`, like `OpenCell.put`.

        Raises `LeaseLost` if the engine has lost an earlier checkpoint. The partition is then revoked and assigned
        again, and `load` returns the checkpoint that has survived.
        """
        async with self._lock:
            try:
                await cells.put(self._session, await self._open(), checkpoint, [])
            except LeaseLost, StaleToken:
                self._share.saves.note_refused()
                raise
        self._share.saves.note_saved()

    async def decline(self, for_s: float | timedelta | None = None, why: str = "") -> None:
        """Give up a partition that this member cannot handle, so that another member can try it.

        This member gets a different partition instead. The ``on_revoked`` callback that you passed to `Partitions.join`
        is called for the declined one.

        ``for_s`` is for how many seconds this member refuses the partition. With None, it refuses until it leaves and
        joins again. ``why`` is your reason, for the history in `Partitions.assignment`.

        If all members decline a partition, it has no owner, and a warning is logged. It is offered again after
        ``for_s`` seconds, when a new member joins, or when you call `Partitions.rebalance`.
        """
        await self._share.decline(self.partition, in_seconds(for_s), why)

    def report_load(self, load: float | None) -> None:
        """Report the load of this partition. The partitions are then divided among the members by load, not by count.

        ``load`` may be in any unit, such as records per second, but all members must use the same one. It applies until
        this or a later owner reports again, so report an average over about a minute. None clears it. A partition
        without a report is assumed to have the average load, so report idle partitions too.

        This is a plain method in both APIs, and returns at once. The member stores the loads of its partitions every
        few seconds, if they have changed by more than a tenth in all.

        Partitions move once the load has been uneven by 25 % in three checks in a row, at least 5 seconds apart. These
        moves ignore zones. Partitions are never split or swapped, so a small set may stay unbalanced.

        Raises `Misuse` if ``load`` is negative or not finite. Raises `Unsupported` if there are too many partitions for
        the engine to store their loads.
        """
        self._share.report_load(self.partition, self._claim_state, load)

    async def _open(self) -> cells.CellOpening:
        """Return the opening of the checkpoint's cell. Only the first call sends a request, or one after a drop."""
        self._session.refuse_fork()
        if self._opened is None or self._opened.is_dropped:
            self._opened = await cells.open_cell(
                self._session, self._claim_state.turnstile.address, self._held_claim_state()
            )
        return self._opened


class Share(StaysInProcess):
    """The partitions that one member currently owns.

    `Partitions.join` returns this object. Leaving an ``async with`` block on it releases the partitions.

    **Shutdown.** Stop your work and leave before you close the client, so that the partitions move at once. A client
    that closes lets a partition's lease expire if a step or callback for it is unfinished. Without ``on_revoked``, it
    does the same if other code that is still running has seen the partition in `owned`.

    SIGTERM ends the process without calling ``on_revoked``, and the partitions move when their leases expire. With
    ``connect(handle_sigterm=True)``, SIGTERM normally leaves the block instead. That interrupts a step, so with `run`,
    call `stop` from a signal handler.

    With ``holdfast.aio``, remember that a cancellation stops no thread:

    - A step, callback or loop over `owned` that is cancelled in ``to_thread``, ``run_in_executor`` or
      ``sync_to_async`` keeps its partition until that thread has ended. If its own timeout has abandoned the thread,
      **the thread can keep running beside the next owner**.
    - ``asyncio.gather`` raises the first error while its other calls go on. If that error ends a step, **those calls
      can keep running beside the retry or the next owner**. Use a ``TaskGroup``, which cancels and awaits them.
    - If ``on_revoked`` ends with a cancellation, the partition's lease is left to expire. If it returns, the partition
      moves at once. So catch ``CancelledError`` there only if the work has left no thread running.
    """

    __slots__ = ("__dict__", "_share")

    def __init__(self, share: ShareBase[PartitionLease]) -> None:
        self._share = share

    @property
    def owned(self) -> Mapping[int, PartitionLease]:
        """A mapping from the number of each partition that this process currently owns to
        its lease on that partition. A partition is no longer listed once its lease has ended, except to the code that
        handles its own ``on_revoked`` or ``REVOKED`` event.

        The mapping is a read-only snapshot. Reading it again costs the same with any number of partitions, except for
        each caller's first read, after a change, and with ``renewer="process"``.

        **Iterating keeps the partitions**, so that none moves in the middle of your batch. They stay with this member
        until the same task iterates afresh, calls `wait_change`, `run` or `leave`, asks for an event, or ends. A
        revoked partition is kept for at most ``revoke_timeout_s``, or else 30 seconds. It then moves **even if you
        still work on it**, and a warning is logged. Work that you pass to another task must end within your round.

        An iteration skips revoked partitions, except while their ``on_revoked`` or ``REVOKED`` event is pending. So it
        may yield fewer than ``len`` counts, or none although ``if share.owned`` was true.

        ``list``, ``sorted`` and ``dict`` iterate too. So inside a loop over such a copy, do not iterate over `owned`
        again. ``len``, ``in``, ``owned[partition]`` and printing the mapping keep nothing, and neither does an
        iteration in a step of `run`.
        """
        return self._share.owned

    @property
    def member_id(self) -> str:
        """This process's id in `Partitions.members`. It is an empty string while this process is not a member."""
        return self._share.member_id

    async def run(self, step: Callable[[PartitionLease], Awaitable[object]]) -> None:
        """Call ``step(lease)`` for each owned partition in turn, until `stop` or `leave` is called.

        A step processes one batch, saves its checkpoint, and returns true if it has found work. After a round in which
        no step has found any, the loop pauses for 0.1 seconds. Keep steps short, because a step that waits for new
        records holds up the other partitions.

        A partition is handed over only between its steps. A running step keeps only its own partition, and for at most
        ``revoke_timeout_s`` if you have passed that. A step is not interrupted when its lease is lost, so a long step
        should check `PartitionLease.is_held`.

        The loop survives two kinds of failures, and logs each kind at most once in 30 seconds:

        - If a step raises `Unavailable` or `OutcomeUnknown`, the loop goes on with the next partition. To have an error
          of your own database or queue retried, raise `Unavailable` from it.
        - If a step raises `LeaseLost` or `StaleToken`, or catches a refusal of its lease's token, the member gives up
          the lease. The partition's next step gets a new lease.

        A partition whose step keeps failing is retried after a pause that grows to 2 seconds. If the failures are slow,
        retries come less often, so that they take about a tenth of the time in which other partitions have work.

        Any other error of a step is logged and raised. The member then gives up its partitions and leaves the group in
        the background, as it also does if this call is interrupted or cancelled. Another call joins again.

        Raises `Misuse`, and changes nothing, if the member uses callbacks or `events`, if it is already in `run`, or if
        the client is closed.
        """
        await self._share.consume(step, on_tasks=True)

    def stop(self) -> None:
        """Begin to leave, and return at once. `run` returns when its current step has finished.

        Call this from a signal handler, a step, or any other code. `leave` then waits for the handover.
        """
        self._share.stop()

    async def wait_change(self, timeout_s: float | timedelta | None = None) -> bool:
        """Wait until this member gains or loses a partition, and return True. Return False after ``timeout_s``."""
        return await self._share.wait_change(in_seconds(timeout_s))

    async def events(self, timeout_s: float | timedelta | None = None) -> AsyncIterator[PartitionEvent[PartitionLease]]:
        """Yield an event each time this member gains a partition (ASSIGNED), or must give one up (REVOKED). The first
        events report the partitions that it already owns.

        After a REVOKED event, stop working on that partition before you ask for the next event. Asking hands the
        partition to its new owner.

        The iterator ends after `leave`, or after ``timeout_s`` seconds without an event. You can use it instead of
        passing callbacks to `Partitions.join`.
        """
        self._share.start_stream()
        timeout_s = in_seconds(timeout_s)
        while (event := await self._share.read(timeout_s)) is not None:
            yield event

    async def change_weight(self, weight: int) -> None:
        """Change how much of the work this process gets. For example, weight 2 gets twice as much as weight 1.

        ``weight`` replaces the value given to `Partitions.join`. Call this if the members are unevenly loaded.
        """
        await self._share.change_weight(weight)

    async def leave(self) -> None:
        """Stop being a member, and give up all partitions that this process owns.

        This waits until all calls of ``on_revoked`` have returned, but for at most 30 seconds. Unfinished partitions
        then stay held until their callbacks end or the client is closed. If you passed ``revoke_timeout_s`` to
        `Partitions.join`, this waits for at most that long instead, and all partitions then move.

        This also ends `run`, and waits for the current step as for a callback. It returns at once if it is called from
        a step, from a ``Task`` that a step of ``holdfast.aio`` has started, or from a signal handler that has
        interrupted `run`. It also waits for other tasks that have iterated over `owned`.

        It does not wait for the caller's own loop over `owned`. So **a signal handler that may interrupt such a loop
        must call `stop` instead**, or the rest of the batch runs beside the next owner.
        """
        await self._share.leave()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, kind: object, error: object, trace: object) -> None:
        await self.leave()
