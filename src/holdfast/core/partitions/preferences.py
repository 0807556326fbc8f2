"""A member's preference: its weight, and the partitions that it declines. Both are stored in the assignment."""

from collections.abc import Callable, Iterable

from ...errors import LeaseLost, Misuse, shown
from ...model import NEVER_S, Turnstile
from ..session import Session
from .assigner import Assigner, AssignmentBusy, reassign
from .assignment import Assignment
from .membership import Membership, check_weight
from .worker import Preference

RELEASED_S = 60.0
"""How long a partition is declined after the application has released its lease."""


class PreferenceWriter:
    """Stores one member's preference, and restores it after the member has dropped out and joined again.

    The application calls `decline` and `change_weight`, which wait for the assignment's lock. The member's loop calls
    the other methods, which raise `AssignmentBusy` instead, and must then be called again.
    """

    def __init__(
        self, session: Session, turnstile: Turnstile, ttl_s: float, membership: Membership, assigner: Assigner
    ) -> None:
        self._session = session
        self._turnstile = turnstile
        self._ttl_s = ttl_s
        self._membership = membership
        self._assigner = assigner
        # When each declined partition is accepted again.
        self._accept_at: dict[int, float] = {}
        # The partitions whose decline is being written, once for each call.
        self._declining: list[int] = []
        # The partitions that the application has released, and that `decline_released` has yet to decline.
        self._released: set[int] = set()

    @property
    def due_at(self) -> float:
        """When the preference must next be written: when a decline ends, or at once if the assignment lacks it."""
        if self._released or self._is_lost:
            return 0.0
        return min(list(self._accept_at.values()), default=NEVER_S)  # a copy, since another thread may decline

    @property
    def unstored_declines(self) -> set[int]:
        """The partitions that the member does not want, although the assignment may not know that."""
        return self._released.union(self._assigner.preference.declined if self._is_lost else ())

    @property
    def _is_lost(self) -> bool:
        """Whether the assignment lacks the preference, or has it only for this member's earlier id."""
        preference = self._assigner.preference
        has_new_id = not preference.is_empty and preference.member != self._membership.id
        return has_new_id or self._assigner.preference_is_missing

    async def decline(self, partition: int, for_s: float | None, why: str, *, waits: bool = True) -> None:
        """Decline a partition for ``for_s`` seconds or, if that is None, until this member leaves."""
        if for_s is not None and not 0 < for_s < NEVER_S:
            raise Misuse(
                "cannot decline the partition: for_s must be above 0 seconds and finite, or None for no time "
                f"limit, not {shown(for_s)}"
            )
        reason = f"declined partition {partition}" + (f" ({why})" if why else "")
        accept_at = NEVER_S if for_s is None else self._session.runtime.now() + for_s
        self._accept_at[partition] = accept_at
        self._declining.append(partition)
        try:
            await self._write(lambda preference: preference.declining(partition), reason, waits=waits)
        finally:
            self._declining.remove(partition)
            # On another thread, `accept_due` may have deleted the time just set, and the decline would then never end.
            self._accept_at.setdefault(partition, accept_at)

    def note_released(self, partitions: Iterable[int]) -> None:
        self._released.update(partitions)

    async def decline_released(self) -> None:
        """Decline the partitions that the application has released, or this member would get them straight back."""
        for partition in sorted(self._released):
            if partition in self._declining:
                raise AssignmentBusy  # with the application's own decline, whose time must not be replaced
            if partition not in self._assigner.preference.declined:
                await self.decline(partition, RELEASED_S, "its lease was released", waits=False)
            self._released.remove(partition)
            self._assigner.invalidate()

    async def change_weight(self, weight: int) -> None:
        check_weight(weight)
        await self._write(lambda preference: preference._replace(weight=weight), f"has weight {weight}", waits=True)

    async def restore(self) -> None:
        """Write the preference again if the assignment has lost it, as when the lease has expired."""
        assigner = self._assigner
        member_id = self._membership.id
        if self._is_lost:
            what = "sent its partition preferences again, because the server had lost them"
            await self._write(lambda preference: preference, what, waits=False)
            # Do not check that it was kept. Of two members with one name only one's is, and the other would write for
            # ever.
            assigner.preference = assigner.preference._replace(member=member_id)
            assigner.preference_is_missing = False
            assigner.invalidate()

    async def accept_due(self) -> None:
        """Accept the declined partitions whose time is up."""
        now = self._session.runtime.now()
        due = [partition for partition, at in list(self._accept_at.items()) if at <= now]

        def accepting(preference: Preference) -> Preference:
            # The application may have declined a partition again, and stored that, before this write got the lock.
            # A decline sets its time before it asks for the lock, so it is either seen here or stored after this write.
            if any(self._accept_at[partition] > now for partition in due):
                raise AssignmentBusy
            # A decline that is still being written may be stored after this write, and needs its time in order to end.
            if any(partition in self._declining for partition in due):
                raise AssignmentBusy
            return preference.accepting(due)

        if due:
            why = f"accepts partition {', '.join(map(str, due))} again"
            await self._write(accepting, why, waits=False)
            for partition in due:
                if self._accept_at[partition] <= now:
                    # The `if` checks again, because the application may have extended the time during the write.
                    del self._accept_at[partition]

    async def _write(self, change: Callable[[Preference], Preference], what: str, *, waits: bool) -> None:
        """Apply ``change`` to the stored preference, or to the last known one if the assignment has none.

        ``what``, such as "declined partition 3", goes into the history.
        """
        member_id = self._membership.id
        name = self._membership.worker
        assigner = self._assigner
        if not member_id:
            raise LeaseLost(
                f"this process is no longer a member of the partition group {self._turnstile.name!r}, so it "
                "cannot change which partitions it gets"
            )
        why = f"{self._session.owner if name == member_id else name} {what}"
        last = assigner.preference._replace(member=member_id)
        is_applied = False  # without live members no assignment is made, and the last one has outdated preferences

        def preferring(known: Assignment) -> Assignment:
            nonlocal is_applied
            is_applied = True
            return known.preferring(change(known.stored_preference(member_id) or last))

        assignment = await reassign(self._session, self._turnstile, self._ttl_s, preferring, why, waits=waits)
        is_stored = is_applied and assignment.stored_preference(member_id) is not None
        if self._membership.id not in (member_id, ""):
            # This process has joined again meanwhile, and the old id counts no more.
            await self._write(change, what, waits=waits)
        elif is_stored and assigner.member_id == member_id:
            assigner.remember_preference(assignment)
        else:
            # The membership has expired, before the write or since, and the assignment keeps nothing for it. `restore`
            # sends this after rejoining.
            assigner.keep_preference(change(assigner.preference._replace(member=member_id)), assignment.epoch)
