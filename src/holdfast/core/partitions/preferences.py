"""The weight that one member asks for, and the partitions that it declines. Both are stored in the assignment."""

from __future__ import annotations

from collections.abc import Callable

from ...errors import LeaseLost, Misuse, shown
from ...model import NEVER_S, Turnstile
from ..session import Session
from .assigner import Assigner, prefer
from .membership import Membership, check_weight
from .worker import Preference

RELEASED_S = 60.0
"""For how long a member does not get a partition again whose lease its user has released."""


class PreferenceWriter:
    """A writer that stores one process's preferences about partitions: its weight, and the
    partitions that it declines to own.

    They are stored in the shared assignment of partitions to processes, and are written again if they go missing there.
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
        self._declining: set[int] = set()  # the partitions for which `decline` runs at the moment

    @property
    def due_at(self) -> float:
        """The time at which this process's stored preferences next need updating, by a call to
        `restore` or `accept_due`.

        That is at once if they were lost, and otherwise when the first temporary refusal of a partition expires.
        """
        return 0.0 if self._assigner.preference_is_missing else min(list(self._accept_at.values()), default=NEVER_S)

    async def decline(self, partition: int, for_s: float | None, why: str) -> None:
        """Ask that ``partition`` not be assigned to this process for ``for_s`` seconds. If ``for_s`` is None, this
        lasts for as long as the process stays in the group.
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
            # If `for_s` is short, `accept_due` may have removed this timer before the refusal was even stored. Set the
            # timer again, so that the partition does not stay declined forever.
            self._accept_at.setdefault(partition, accept_at)

    async def decline_released(self, partition: int) -> None:
        """Ask that ``partition`` be assigned to other processes for a while, because the application has released its
        lease. Do nothing if the application has already declined that partition.
        """
        if partition not in self._declining and partition not in self._assigner.preference.declined:
            await self.decline(partition, RELEASED_S, "its lease was released")

    async def change_weight(self, weight: int) -> None:
        """Change this process's weight, which determines how large a share of the partitions it gets."""
        check_weight(weight)
        await self._write(lambda preference: preference._replace(weight=weight), f"has weight {weight}")

    async def restore(self) -> None:
        """Store this process's weight and the partitions that it declined again, if they are missing from the
        stored assignment of partitions.

        That happens when the process rejoins the group after its lease expired, or when a process running an earlier
        release of holdfast reassigns the partitions.
        """
        assigner, member_id = self._assigner, self._membership.id
        has_new_id = not assigner.preference.is_empty and assigner.preference.member != member_id
        if has_new_id or assigner.preference_is_missing:
            await self._write(lambda preference: preference, "keeps its weight and the partitions that it declined")
            # Mark the preferences as stored, so that the write is not repeated. This applies even if the partition
            # assignment omits this process because another one has the same name.
            assigner.preference, assigner.preference_is_missing = assigner.preference._replace(member=member_id), False
            assigner.invalidate()

    async def accept_due(self) -> None:
        """Make this process willing to own partitions again that it declined for a limited
        time, once that time is up.
        """
        now = self._session.runtime.now()
        if due := [partition for partition, at in list(self._accept_at.items()) if at <= now]:
            why = f"accepts partition {', '.join(map(str, due))} again"
            await self._write(lambda preference: preference.accepting(due), why)
            for partition in due:
                if self._accept_at[partition] <= now:
                    # A later time means that the user has declined this partition again during the write.
                    del self._accept_at[partition]

    async def _write(self, change: Callable[[Preference], Preference], what: str) -> None:
        """Apply ``change`` to this process's preferences (its weight and the partitions that it declines), and save
        them in the shared assignment of partitions.

        ``what`` describes the change for the assignment's history, where it appears after the process's name.
        """
        member_id, name = self._membership.id, self._membership.worker
        if not member_id:
            raise LeaseLost(
                f"this process is no longer a member of the group that shares the partitions {self._turnstile.name}"
            )
        why = f"{self._session.owner if name == member_id else name} {what}"
        last = self._assigner.preference._replace(member=member_id)
        self._assigner.remember_preference(await prefer(self._session, self._turnstile, self._ttl_s, last, change, why))
