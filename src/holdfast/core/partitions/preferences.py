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
    """Tells the server how much of a shared workload this process wants, and which parts it refuses.

    These preferences are lost when the process drops out of its group, for example because its lease expired. This
    object writes them again after it rejoins.
    """

    def __init__(
        self, session: Session, turnstile: Turnstile, ttl_s: float, membership: Membership, assigner: Assigner
    ) -> None:
        self._session = session
        self._turnstile = turnstile
        self._ttl_s = ttl_s
        self._membership = membership
        self._assigner = assigner
        # The application can refuse to work on a partition of the shared workload for a while. This maps each refused
        # partition to the time at which the refusal ends.
        self._accept_at: dict[int, float] = {}
        # A worker can ask the server not to give it certain partitions of a job. This set holds the partition numbers
        # for which such a request is in flight.
        self._declining: set[int] = set()

    @property
    def due_at(self) -> float:
        """The time at which this worker's list of declined partitions, or its weight, must next be sent to the server.

        For example, a partition declined for a minute comes off the list when the minute ends. The value is 0, meaning
        at once, if the server has lost these settings.
        """
        return 0.0 if self._assigner.preference_is_missing else min(list(self._accept_at.values()), default=NEVER_S)

    async def decline(self, partition: int, for_s: float | None, why: str) -> None:
        """Tell the server not to give this process one ``partition`` of the shared workload for
        the next ``for_s`` seconds.

        If ``for_s`` is None, this lasts until the process leaves its group of workers. ``why`` is a reason
        to record with the change.
        """
        if for_s is not None and not 0 < for_s < NEVER_S:
            raise Misuse(
                "cannot decline the partition: for_s must be above 0 seconds and finite, or None for no time "
                f"limit, not {shown(for_s)}"
            )
        reason = f"declined partition {partition}" + (f" ({why})" if why else "")
        accept_at = NEVER_S if for_s is None else self._session.runtime.now() + for_s
        self._accept_at[partition] = accept_at
        self._declining.add(partition)
        try:
            await self._write(lambda preference: preference.declining(partition), reason)
        finally:
            self._declining.discard(partition)
            # This worker refuses the partition only until `accept_at`. A background task may have deleted that deadline
            # while we awaited `_write`. Put it back, or the refusal would never end.
            self._accept_at.setdefault(partition, accept_at)

    async def decline_released(self, partition: int) -> None:
        """Decline a ``partition`` of the workload for `RELEASED_S` seconds, unless it is already declined.

        Call this when the application releases the partition. Otherwise this process would get it straight back.
        """
        if partition not in self._declining and partition not in self._assigner.preference.declined:
            await self.decline(partition, RELEASED_S, "its lease was released")

    async def change_weight(self, weight: int) -> None:
        """Change this process's weight, the relative size of its share of a workload that several processes divide."""
        check_weight(weight)
        await self._write(lambda preference: preference._replace(weight=weight), f"has weight {weight}")

    async def restore(self) -> None:
        """Resend this worker process's preferences, such as how much work it wants, if the server has lost them.

        They are lost when the process's lease expires, or when an older version of holdfast redistributes the work.
        """
        assigner, member_id = self._assigner, self._membership.id
        has_new_id = not assigner.preference.is_empty and assigner.preference.member != member_id
        if has_new_id or assigner.preference_is_missing:
            await self._write(
                lambda preference: preference, "sent its partition preferences again, because the server had lost them"
            )
            # Mark this worker's settings as saved, without checking that the server kept them. If two workers
            # have the same name, the server keeps the settings of only one. With a check, the other worker would
            # resend its settings for ever.
            assigner.preference, assigner.preference_is_missing = assigner.preference._replace(member=member_id), False
            assigner.invalidate()

    async def accept_due(self) -> None:
        """Tell the server that this worker is available again for partitions that it had temporarily declined.

        For example, a partition that was declined for 60 seconds is accepted again once 60 seconds have passed.
        """
        now = self._session.runtime.now()
        if due := [partition for partition, at in list(self._accept_at.items()) if at <= now]:
            why = f"accepts partition {', '.join(map(str, due))} again"
            await self._write(lambda preference: preference.accepting(due), why)
            for partition in due:
                if self._accept_at[partition] <= now:
                    # The `if` checks the deadline a second time, because the application may have extended it
                    # during the write to the server.
                    del self._accept_at[partition]

    async def _write(self, change: Callable[[Preference], Preference], what: str) -> None:
        """Change this worker's load-balancing settings on the server: its weight, and the partitions that it declines.

        ``change`` takes the old settings and returns the new ones. ``what`` is a description to record with the change,
        for example "declined partition 3".
        """
        member_id, name, assigner = self._membership.id, self._membership.worker, self._assigner
        if not member_id:
            raise LeaseLost(
                f"this process is no longer a member of the partition group {self._turnstile.name!r}, so it "
                "cannot change which partitions it gets"
            )
        why = f"{self._session.owner if name == member_id else name} {what}"
        last = assigner.preference._replace(member=member_id)
        assignment = await prefer(self._session, self._turnstile, self._ttl_s, last, change, why)
        stored = assignment.stored_preference(member_id)
        if self._membership.id not in (member_id, ""):
            await self._write(change, what)  # this process has joined again meanwhile, and the old id counts no more
        elif stored is not None and change(stored) == stored:
            assigner.remember_preference(assignment)
        else:
            # The membership has expired, and the assignment keeps nothing for it. `restore` sends this after rejoining.
            assigner.keep_preference(change(assigner.preference._replace(member=member_id)), assignment.epoch)
