"""Partitions of the asyncio API: work that is divided into numbered parts, which live members share."""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping
from types import TracebackType
from typing import Any, Self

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
from ..pickling import StaysInProcess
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
        """Become a member of the group of processes that divide these partitions of work among themselves. Return a
        `Share`, which shows the partitions that this member owns.

        The share changes in the background as members join and leave, until you call `Share.leave`. ``payload`` is
        visible to anyone who lists the members.

        ``on_assigned(partition, lease)`` is called after this member has become the owner of a partition.
        ``on_revoked(partition)`` is called before a partition goes to another member, or after its lease was lost.
        Callbacks run in parallel, each in a task of its own, but never two at a time for the same partition. They
        may be coroutine functions.

        The next owner gets a partition when ``on_revoked`` returns, or at the latest after ``revoke_timeout_s`` seconds
        (30 by default). From then on, this member's calls of `PartitionLease.save` for that partition are refused.

        A member with ``weight=2`` gets twice as many partitions as one with ``weight=1``. ``zone`` is a
        label for where the member runs, such as a rack or a region. Partitions that a member gives up go to
        members in the same zone first.

        A ``name`` lets a member keep its partitions across a restart. If it leaves or dies, they stay without an owner
        for ``grace_s`` seconds. It gets them back if it rejoins under the same name within that time.

        Raises `Misuse` if the other members divide the work into a different number of partitions, or if a live member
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
        """Return which process owns each partition now. Partitions that are moving from one
        process to another are left out.

        Raises `Unavailable` if the backend does not answer within ``timeout_s`` seconds. The default is the client's
        request timeout, ``patience_s``.
        """
        return await assigner.owners(self._client.session, self._turnstile, timeout_s)

    async def assignment(self, timeout_s: float | None = None) -> Assignment:
        """Return which process each partition is assigned to. The result also lists recent reassignments,
        with their times and reasons.

        Raises `Unavailable` if the backend does not answer within ``timeout_s`` seconds. The default is the client's
        request timeout, ``patience_s``.
        """
        return await assigner.read(self._client.session, self._turnstile, timeout_s)

    async def rebalance(self) -> Assignment:
        """Divide all partitions among the present members now, and return the new assignment.

        Partitions that are kept for an absent member (see ``grace_s`` of `join`) are given to others.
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
        """Save ``checkpoint``, some bytes that the next owner of the partition can load.

        Raises `StaleToken` or `LeaseLost` if another member owns the partition, and otherwise the same errors as
        `OpenCell.put`.
        """
        async with self._lock:
            await cells.put(self._session, await self._open(), checkpoint, [])

    async def decline(self, for_s: float | None = None, why: str = "") -> None:
        """Give up this partition of the work because this process cannot handle it, so that another process can try.

        This process gets another partition in exchange, and its ``on_revoked`` callback is called as usual. It does
        not get the declined partition again for ``for_s`` seconds. If ``for_s`` is None, that exclusion lasts until
        this process leaves the group.

        If all processes decline a partition, it has no owner, and a warning is logged. It is offered again when
        ``for_s`` has passed, when a new process joins, or when you call `Partitions.rebalance`.

        ``why`` is your reason for declining. It is shown in the history of `Partitions.assignment`.
        """
        await self._share.decline(self.partition, for_s, why)

    def report_load(self, load: float | None) -> None:
        """Report how busy this partition is, so that partitions are divided among processes by
        load rather than by count.

        ``load`` is a non-negative number in any unit, such as records per second, as long as all processes use the same
        one. It applies until this or a later owner reports a new load. Pass None to clear it. A partition with no
        reported load is assumed to have the average load.

        The call returns at once. The latest report is stored in the background every few seconds, unless the lease has
        ended by then. Raises `Misuse` if ``load`` is negative or not finite, and `Unsupported` if there are too many
        partitions for the engine to store their loads.
        """
        self._session.refuse_fork()
        self._share.report_load(self.partition, self._claim_state, load)

    async def _open(self) -> cells.CellOpening:
        """Return the cell (a value that only the lease's holder may write) that stores this partition's checkpoint.

        The first call opens the cell for writing under this lease.
        """
        self._session.refuse_fork()
        if self._opened is None:
            self._opened = await cells.open_cell(
                self._session, self._claim_state.turnstile.address, self._held_claim_state()
            )
        return self._opened


class Share(StaysInProcess):
    """This process's share of the partitions (numbered parts of some work), as returned by `Partitions.join`.

    Leaving an ``async with`` block on this object releases the partitions.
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
        """This process's id in the group of processes that share the partitions, as listed by `Partitions.members`. It
        is an empty string while this process is not in the group.
        """
        return self._share.member_id

    async def wait_change(self, timeout_s: float | None = None) -> bool:
        """Wait until this process gains or loses a partition of the shared work, and return True. Return False if
        ``timeout_s`` seconds pass first.
        """
        return await self._share.wait_change(self._until(timeout_s))

    async def events(self, timeout_s: float | None = None) -> AsyncIterator[PartitionEvent[PartitionLease]]:
        """Yield an event each time this process gains a partition (ASSIGNED) or must give one up (REVOKED).

        This is an alternative to passing callbacks to `Partitions.join`. It starts with an event for each
        partition that the process already owns. After a REVOKED event, the partition goes to its new owner only
        when the caller asks for the next event. The iterator ends after `leave`, or when there has been no event
        for ``timeout_s`` seconds.
        """
        self._share.start_stream()
        while (event := await self._share.read(self._until(timeout_s))) is not None:
            yield event

    async def change_weight(self, weight: int) -> None:
        """Change this member's weight, which decides how many partitions it gets relative to the other members.

        ``weight`` replaces the one that was given to `Partitions.join`. Call this if the members are unevenly loaded.
        """
        await self._share.change_weight(weight)

    async def leave(self) -> None:
        """Give up all partitions that this process owns, and leave the group of processes that share them. Return once
        every ``on_revoked`` callback has returned.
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
