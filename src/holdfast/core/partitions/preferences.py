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
    """Writes one member's weight and declined partitions into the assignment, and keeps them there."""

    def __init__(
        self, session: Session, turnstile: Turnstile, ttl_s: float, membership: Membership, assigner: Assigner
    ) -> None:
        self._session = session
        self._turnstile = turnstile
        self._ttl_s = ttl_s
        self._membership = membership
        self._assigner = assigner
        self._accept_at: dict[int, float] = {}  # when this member tries a partition again that it has declined
        self._declining: set[int] = set()  # the partitions for which `decline` runs at the moment

    @property
    def due_at(self) -> float:
        """When `restore` or `accept_due` has to be called."""
        return 0.0 if self._assigner.preference_is_missing else min(list(self._accept_at.values()), default=NEVER_S)

    async def decline(self, partition: int, for_s: float | None, why: str) -> None:
        """Decline a partition for ``for_s`` seconds or, if that is None, for as long as this process is a member."""
        if for_s is not None and not 0 < for_s < NEVER_S:
            raise Misuse(f"for_s must be above 0 seconds and finite, or None for good, not {shown(for_s)}")
        reason = f"declined partition {partition}" + (f" ({why})" if why else "")
        accept_at = NEVER_S if for_s is None else self._session.runtime.now() + for_s
        self._accept_at[partition] = accept_at
        self._declining.add(partition)
        try:
            await self._write(lambda preference: preference.declining(partition), reason)
        finally:
            self._declining.discard(partition)
            # A short time may have ended before the write, so that `accept_due` had nothing to take back yet.
            self._accept_at.setdefault(partition, accept_at)

    async def decline_released(self, partition: int) -> None:
        """Decline a partition whose lease the user has released, unless the user has declined it already."""
        if partition not in self._declining and partition not in self._assigner.preference.declined:
            await self.decline(partition, RELEASED_S, "its lease was released")

    async def change_weight(self, weight: int) -> None:
        """Replace the weight with which this member joined."""
        check_weight(weight)
        await self._write(lambda preference: preference._replace(weight=weight), f"has weight {weight}")

    async def restore(self) -> None:
        """Write this member's weight and declined partitions again if the assignment has lost them.

        That happens when the member joins again after its lease expired, and when a member of an earlier release of
        holdfast makes an assignment.
        """
        assigner, member_id = self._assigner, self._membership.id
        has_new_id = not assigner.preference.is_empty and assigner.preference.member != member_id
        if has_new_id or assigner.preference_is_missing:
            await self._write(lambda preference: preference, "keeps its weight and the partitions that it declined")
            # Do not ask once more, even if the assignment leaves this member out because another one has its name.
            assigner.preference, assigner.preference_is_missing = assigner.preference._replace(member=member_id), False
            assigner.invalidate()

    async def accept_due(self) -> None:
        """Accept the declined partitions again whose time is over."""
        now = self._session.runtime.now()
        if due := [partition for partition, at in list(self._accept_at.items()) if at <= now]:
            why = f"accepts partition {', '.join(map(str, due))} again"
            await self._write(lambda preference: preference.accepting(due), why)
            for partition in due:
                if self._accept_at[partition] <= now:  # else the user has declined it again meanwhile
                    del self._accept_at[partition]

    async def _write(self, change: Callable[[Preference], Preference], what: str) -> None:
        """Change this member's preference in the assignment. ``what`` follows the member's name in the history."""
        member_id, name = self._membership.id, self._membership.worker
        if not member_id:
            raise LeaseLost(f"this process is no longer a member of partitions {self._turnstile.name}")
        why = f"{self._session.owner if name == member_id else name} {what}"
        last = self._assigner.preference._replace(member=member_id)
        self._assigner.remember_preference(await prefer(self._session, self._turnstile, self._ttl_s, last, change, why))
