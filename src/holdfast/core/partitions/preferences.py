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
        """The next time at which this process must update its stored preferences about partitions.

        If the preferences have gone missing from storage, `restore` is due at once. Otherwise `accept_due` is due when
        the process is next willing to take a partition that it had temporarily declined.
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
            # `_accept_at` holds the time at which to stop declining each partition. If `for_s` is very short,
            # that entry may have expired and been removed during the write above. Restore it, or the partition
            # would stay declined forever.
            self._accept_at.setdefault(partition, accept_at)

    async def decline_released(self, partition: int) -> None:
        """Handle the application's release of the lease on ``partition``: ask that the partition not be assigned
        to this process for a while.

        Do nothing if the application has already asked not to be given that partition.
        """
        if partition not in self._declining and partition not in self._assigner.preference.declined:
            await self.decline(partition, RELEASED_S, "its lease was released")

    async def change_weight(self, weight: int) -> None:
        """Change this process's weight, which determines how large a share of the partitions it gets."""
        check_weight(weight)
        await self._write(lambda preference: preference._replace(weight=weight), f"has weight {weight}")

    async def restore(self) -> None:
        """Write this process's preferences to the shared assignment of partitions again, if they have been lost. The
        preferences are its weight and the partitions that it declines to own.

        They are lost when the process rejoins the group after its lease expired, or when an earlier release of
        holdfast reassigns the partitions.
        """
        assigner, member_id = self._assigner, self._membership.id
        has_new_id = not assigner.preference.is_empty and assigner.preference.member != member_id
        if has_new_id or assigner.preference_is_missing:
            await self._write(lambda preference: preference, "keeps its weight and the partitions that it declined")
            # Mark this process's preferences as stored, so that the write is not repeated. Do so even if this process
            # was left out of the assignment of partitions because another process has the same name.
            assigner.preference, assigner.preference_is_missing = assigner.preference._replace(member=member_id), False
            assigner.invalidate()

    async def accept_due(self) -> None:
        """Withdraw this process's temporary refusals to own partitions, where their time is up. Those partitions can
        then be assigned to it again.
        """
        now = self._session.runtime.now()
        if due := [partition for partition, at in list(self._accept_at.items()) if at <= now]:
            why = f"accepts partition {', '.join(map(str, due))} again"
            await self._write(lambda preference: preference.accepting(due), why)
            for partition in due:
                if self._accept_at[partition] <= now:
                    # The period for which this partition was declined is over, so remove its timer. A timer that lies
                    # in the future is kept: it means that the user has just declined the partition again.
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
