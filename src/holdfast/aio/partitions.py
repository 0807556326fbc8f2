"""Partitions of the asyncio API: work that is divided into numbered parts, which live members share."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from types import TracebackType
from typing import Any, Self

from .._util.pickling import StaysInProcess
from ..core import cell as cells
from ..core.claim_state import ClaimState
from ..core.partitions import assigner, membership
from ..core.partitions import share as sharing
from ..core.partitions.assignment import Assignment
from ..core.partitions.callbacks import PartitionEvent
from ..core.partitions.membership import Participant
from ..core.partitions.share import REVOKE_TIMEOUT_S
from ..core.session import Session
from ..model import NEVER_S, Turnstile
from .lease import Lease
from .lifetime import AsyncClientBase
from .tasks import new_lock


class Partitions:
    """A workload split into numbered partitions, which are shared out among the live processes that have joined it (its
    members). Made by `Client.partitions`.

    Each partition has at most one owner at a time.
    """

    __slots__ = ("_client", "_ttl_s", "_turnstile")

    def __init__(self, client: AsyncClientBase, turnstile: Turnstile, ttl_s: float) -> None:
        self._client, self._turnstile, self._ttl_s = client, turnstile, ttl_s

    async def join(
        self,
        payload: bytes = b"",
        on_assigned: Callable[[int, PartitionLease], Any] | None = None,
        on_revoked: Callable[[int], Any] | None = None,
        *,
        name: str | None = None,
        weight: int = 1,
        zone: str = "",
        grace_s: float = 0.0,
        revoke_timeout_s: float = REVOKE_TIMEOUT_S,
    ) -> Share:
        """Join the processes that share some work, such as reading a queue with many shards. The work is split into
        numbered partitions, each owned by one process.

        Return a `Share`, which shows the partitions that this process owns. It changes in the background as processes
        come and go, until you call `Share.leave`.

        ``payload`` is your own data, visible to anyone who lists the processes.

        ``on_assigned(partition, lease)`` is called after this process gains a partition. ``on_revoked(partition)`` is
        called before it gives one up, or after it has lost the lease on one. Callbacks may be coroutine functions. Each
        callback runs in its own task, but never two at once for the same partition.

        ``revoke_timeout_s`` limits how long the next owner waits for ``on_revoked`` to return; the default is 30
        seconds. Once the partition has moved, this process's `PartitionLease.save` calls for it are refused.

        ``weight`` is this process's relative capacity: weight 2 gets twice as many partitions as weight 1.

        ``zone`` says where this process runs, such as a rack or a region. Partitions that it gives up go to
        processes in the same zone first.

        ``name`` and ``grace_s`` let a process keep its partitions across a restart. After it leaves or dies, they stay
        without an owner for ``grace_s`` seconds. It gets them back if it rejoins under the same ``name`` in that time.

        Raises `Misuse` if the other processes use a different number of partitions, or if a live process
        already has this ``name``.
        """
        session = self._client.session

        def new_lease(partition: int, claim_state: ClaimState) -> PartitionLease:
            return PartitionLease(session, partition, claim_state, share)

        share = sharing.ShareBase[PartitionLease](
            session,
            self._turnstile,
            self._ttl_s,
            membership.member_info(name, weight, zone, grace_s, payload),
            new_lease,
            on_assigned,
            on_revoked,
            revoke_timeout_s,
        )
        await share.start()
        return Share(session, share)

    async def members(self, timeout_s: float | None = None) -> list[Participant]:
        """Return the live members, in the order in which they joined.

        Raises `Unavailable` if the engine does not answer within ``timeout_s`` seconds, by default the client's
        ``patience_s``.
        """
        return await assigner.members(self._client.session, self._turnstile, timeout_s)

    async def owners(self, timeout_s: float | None = None) -> dict[int, str]:
        """Return which worker process owns each numbered part (partition) of the work. Parts that are moving
        between workers are left out.

        Raises `Unavailable` if the engine does not answer within ``timeout_s`` seconds. The default is the client's
        request timeout, ``patience_s``.
        """
        return await assigner.owners(self._client.session, self._turnstile, timeout_s)

    async def assignment(self, timeout_s: float | None = None) -> Assignment:
        """Return which worker process should own each numbered part (partition) of the work. The result also lists
        recent reassignments, with their times and reasons.

        Raises `Unavailable` if the engine does not answer within ``timeout_s`` seconds. The default is the client's
        request timeout, ``patience_s``.
        """
        return await assigner.read(self._client.session, self._turnstile, timeout_s)

    async def rebalance(self) -> Assignment:
        """Redistribute the work among the worker processes that are running now. Return the new assignment of its
        numbered parts (partitions) to workers.

        A worker that is restarting may have parts reserved for it; see ``grace_s`` in `join`. This call gives
        those parts to others too.
        """
        return await assigner.rebalance(self._client.session, self._turnstile, self._ttl_s)


class PartitionLease(Lease):
    """A process's lease on one partition, a numbered part of the work that several processes share.

    The process can save its progress on that partition as a checkpoint. The partition's next owner can load the
    checkpoint and continue from there.
    """

    __slots__ = ("_lock", "_opened", "_share", "partition")

    def __init__(
        self,
        session: Session,
        partition: int,
        claim_state: ClaimState,
        share: sharing.ShareBase[PartitionLease],
    ) -> None:
        super().__init__(session, claim_state)
        self._share = share
        self.partition = partition
        self._opened: cells.CellOpening | None = None
        self._lock = new_lock(session)

    async def load(self) -> bytes | None:
        """Return the progress (checkpoint) that was last saved for this partition of the work, or
        None if none was ever saved.

        Raises `StaleToken` or `LeaseLost` if another process now owns the partition.
        """
        async with self._lock:
            return (await self._open()).value

    async def save(self, checkpoint: bytes) -> None:
        """Save this worker's progress on its part of the work (its partition). A worker that takes over the part can
        load ``checkpoint`` and resume from there.

        Raises `StaleToken` or `LeaseLost` if another worker now owns the part. If the server does not answer, raises
        `Unavailable` or `OutcomeUnknown`, like `OpenCell.put`.
        """
        async with self._lock:
            await cells.put(self._session, await self._open(), checkpoint, [])

    async def decline(self, for_s: float | None = None, why: str = "") -> None:
        """Give up a part of the work (a partition) that this worker cannot handle, so that another worker can try it.

        This worker gets a different part instead. The ``on_revoked`` callback that you passed to `Partitions.join` is
        called for the declined part.

        ``for_s`` is for how many seconds this worker refuses the part. With None, it refuses until it leaves and joins
        again. ``why`` is your reason, for the history in `Partitions.assignment`.

        If all workers decline a part, it has no owner, and a warning is logged. It is offered again after ``for_s``
        seconds, when a new worker joins, or when you call `Partitions.rebalance`.
        """
        await self._share.decline(self.partition, for_s, why)

    def report_load(self, load: float | None) -> None:
        """Report the load of this part of the work (partition). The parts are then divided among worker processes by
        load rather than by count.

        ``load`` may be in any unit, such as records per second, but all workers must use the same one. It
        applies until this or a later owner reports again. None clears it. A part without a report is
        assumed to have the average load.

        The call returns at once. The latest report is sent to the server every few seconds, provided that this
        worker still owns the part.

        Raises `Misuse` if ``load`` is negative or not finite. Raises `Unsupported` if there are too many parts for the
        server to store their loads.
        """
        self._session.refuse_fork()
        self._share.report_load(self.partition, self._claim_state, load)

    async def _open(self) -> cells.CellOpening:
        """Return a handle for reading and writing this partition's checkpoint, the progress that its
        owner saves on the server.

        Only the first call contacts the server.
        """
        self._session.refuse_fork()
        if self._opened is None:
            self._opened = await cells.open_cell(
                self._session, self._claim_state.turnstile.address, self._held_claim_state()
            )
        return self._opened


class Share(StaysInProcess):
    """The partitions that one worker process currently owns. A partition is one numbered piece of the work,
    such as one shard of a queue.

    `Partitions.join` returns this object. Leaving an ``async with`` block on it releases the partitions.
    """

    __slots__ = ("_session", "_share")

    def __init__(self, session: Session, share: sharing.ShareBase[PartitionLease]) -> None:
        self._session, self._share = session, share

    @property
    def owned(self) -> Mapping[int, PartitionLease]:
        """A mapping from the number of each partition that this process currently owns to
        its lease on that partition.
        """
        return self._share.owned

    @property
    def member_id(self) -> str:
        """This process's id among the workers that share the work, as listed by `Partitions.members`. It is an empty
        string while this process is not one of them.
        """
        return self._share.member_id

    async def wait_change(self, timeout_s: float | None = None) -> bool:
        """Wait until this worker gains or loses a partition, such as a shard of a queue, and return True. Return False
        if ``timeout_s`` seconds pass first.
        """
        return await self._share.wait_change(self._until(timeout_s))

    async def events(self, timeout_s: float | None = None) -> AsyncIterator[PartitionEvent[PartitionLease]]:
        """Yield an event each time this worker gains a part of the work (ASSIGNED), or must give one up (REVOKED). The
        first events report the parts that it already owns.

        After a REVOKED event, stop working on that part before you ask for the next event. Asking hands
        the part to its new owner.

        The iterator ends after `leave`, or after ``timeout_s`` seconds without an event. You can use it instead of
        passing callbacks to `Partitions.join`.
        """
        self._share.start_stream()
        while (event := await self._share.read(self._until(timeout_s))) is not None:
            yield event

    async def change_weight(self, weight: int) -> None:
        """Change how much of the work this process gets, relative to the other workers. For example, weight 2 gets
        twice as much as weight 1.

        ``weight`` replaces the value given to `Partitions.join`. Call this if the workers are unevenly loaded.
        """
        await self._share.change_weight(weight)

    async def leave(self) -> None:
        """Stop being a worker, and give up all parts of the work (partitions) that this process owns.

        If you passed an ``on_revoked`` callback to `Partitions.join`, this waits until all its calls have returned.
        """
        await self._share.leave()

    def _until(self, timeout_s: float | None) -> float:
        return NEVER_S if timeout_s is None else self._session.runtime.now() + timeout_s

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        await self.leave()
