"""Lets a process influence which partitions of a shared workload it gets.

A process can set its weight, which is the relative size of its share. It can also decline particular partitions. Both
preferences are stored on the server, in the same record as the partitions' owners.
"""

from __future__ import annotations

from collections.abc import Callable

from ...errors import LeaseLost, Misuse, shown
from ...model import NEVER_S, Turnstile
from ..session import Session
from .assigner import Assigner, prefer
from .membership import Membership, check_weight
from .worker import Preference

RELEASED_S = 60.0
"""After the application releases a partition's lease, that partition is not assigned to the same
process for this many seconds.
"""


class PreferenceWriter:
    """A writer that tells the server how large a share of the partitions this process wants, and
    which partitions it refuses.

    The server can lose these preferences, for example when the process's lease expires. This
    object then writes them again.
    """

    def __init__(
        self, session: Session, turnstile: Turnstile, ttl_s: float, membership: Membership, assigner: Assigner
    ) -> None:
        self._session = session
        self._turnstile = turnstile
        self._ttl_s = ttl_s
        self._membership = membership
        self._assigner = assigner
        # This maps each partition that this process has declined to the time at which it will
        # accept the partition again.
        self._accept_at: dict[int, float] = {}
        # The partitions that this process is refusing right now, in calls to `decline` that have not returned yet.
        self._declining: set[int] = set()

    @property
    def due_at(self) -> float:
        """The next time at which this process must tell the server which partitions it is willing to own.

        A process can refuse a partition for a limited time, so an update is due when the next refusal expires. If the
        server has lost the process's preferences, an update is due immediately.
        """
        return 0.0 if self._assigner.preference_is_missing else min(list(self._accept_at.values()), default=NEVER_S)

    async def decline(self, partition: int, for_s: float | None, why: str) -> None:
        """Record on the server that ``partition`` must not be assigned to this process for ``for_s`` seconds.

        If ``for_s`` is None, the refusal lasts until this process leaves the group of workers. ``why`` is a reason to
        show in the history of reassignments.
        """
        if for_s is not None and not 0 < for_s < NEVER_S:
            raise Misuse(
                "for_s must be above 0 seconds and finite, or None to decline the partition indefinitely, not "
                f"{shown(for_s)}"
            )
        reason = f"declined partition {partition}" + (f" ({why})" if why else "")
        accept_at = NEVER_S if for_s is None else self._session.runtime.now() + for_s
        self._accept_at[partition] = accept_at
        self._declining.add(partition)
        try:
            await self._write(lambda preference: preference.declining(partition), reason)
        finally:
            self._declining.discard(partition)
            # A very short refusal can expire while `_write` is still running, and `accept_due` then deletes its end
            # time. Restore the end time, or this process would refuse the partition for ever.
            self._accept_at.setdefault(partition, accept_at)

    async def decline_released(self, partition: int) -> None:
        """Keep ``partition`` from being assigned to this process for the next `RELEASED_S` seconds.

        Call this method when the application has released its lease on the partition. The pause stops the partition
        from coming straight back. Do nothing if the application has already refused the partition by calling `decline`.
        """
        if partition not in self._declining and partition not in self._assigner.preference.declined:
            await self.decline(partition, RELEASED_S, "its lease was released")

    async def change_weight(self, weight: int) -> None:
        """Change this process's weight, which determines how large a share of the partitions it gets."""
        check_weight(weight)
        await self._write(lambda preference: preference._replace(weight=weight), f"has weight {weight}")

    async def restore(self) -> None:
        """Write this process's preferences to the server again if they were lost there.

        The preferences say how large a share of the partitions the process wants, and which partitions it refuses. They
        are lost when the process rejoins the group after its lease expired. They are also lost when an older version of
        holdfast reassigns the partitions.
        """
        assigner, member_id = self._assigner, self._membership.id
        has_new_id = not assigner.preference.is_empty and assigner.preference.member != member_id
        if has_new_id or assigner.preference_is_missing:
            await self._write(
                lambda preference: preference, "sent its partition preferences again, because the server had lost them"
            )
            # Mark our preferences as saved, without checking that the server now has them. If another process
            # has the same name as this one, the server may never store them. A check would then make us
            # repeat the write for ever.
            assigner.preference, assigner.preference_is_missing = assigner.preference._replace(member=member_id), False
            assigner.invalidate()

    async def accept_due(self) -> None:
        """Tell the server that this process no longer refuses certain partitions.

        A process can refuse a partition for a limited time. This method withdraws the refusals whose time is up.
        """
        now = self._session.runtime.now()
        if due := [partition for partition, at in list(self._accept_at.items()) if at <= now]:
            why = f"accepts partition {', '.join(map(str, due))} again"
            await self._write(lambda preference: preference.accepting(due), why)
            for partition in due:
                if self._accept_at[partition] <= now:
                    # The application may have called `decline` again during the write above, and set a later time in
                    # `_accept_at`. The `if` keeps us from deleting that new time.
                    del self._accept_at[partition]

    async def _write(self, change: Callable[[Preference], Preference], what: str) -> None:
        """Update this process's preferences on the server: how large a share of the partitions it wants, and
        which partitions it refuses.

        ``change`` takes the old `Preference` and returns the new one. ``what`` describes the change for the history of
        reassignments, for example "declined partition 3".
        """
        member_id, name = self._membership.id, self._membership.worker
        if not member_id:
            raise LeaseLost(
                f"this process is no longer a member of the partition group {self._turnstile.name!r}, so it "
                "cannot change which partitions it gets"
            )
        why = f"{self._session.owner if name == member_id else name} {what}"
        last = self._assigner.preference._replace(member=member_id)
        self._assigner.remember_preference(await prefer(self._session, self._turnstile, self._ttl_s, last, change, why))
