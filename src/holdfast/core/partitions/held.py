"""The partitions that a member holds, and what its application sees of them."""

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Literal

from ..._insides.threads_and_tasks import ThreadOrTask
from ...model import NEVER_S, Signal
from ..claim_state import ClaimState
from ..locks.lease import LeaseBase

if TYPE_CHECKING:
    from concurrent.futures import Future


class StepCall:
    """One call of the step that the application has passed to `Share.run`."""

    def __init__(self) -> None:
        self.has_returned = False
        self.left_running: list[Future[Any]] = []
        """The calls in an executor that the step was awaiting when it was cancelled."""
        self.user = ThreadOrTask(self)
        """Stands for the step among the lease's users. Its thread would not count if a signal handler in that thread
        closed the client.
        """

    def done(self) -> bool:
        """Return whether all the step's work has ended. A `ThreadOrTask` asks this, as it asks a task."""
        return self.has_returned and all(call.done() for call in self.left_running)


@dataclass(slots=True, weakref_slot=True, eq=False)
class HeldPartition[L: LeaseBase]:
    """One ownership of a partition. It is among the watchers of its claim, and calls ``on_ended`` at the claim's end.
    It calls ``on_changed`` at any news of the claim.

    It is "assigning" while the application is told to start, "leaving" once the application is told to stop, and
    "done" when nothing waits for the application any more.
    """

    partition: int
    claim_state: ClaimState
    lease: L
    on_ended: Callable[[HeldPartition[L]], None]
    on_changed: Callable[[], None] = lambda: None

    # The member's loop writes these. At `release_by` the partition moves, even if the application still works on it.
    revoked_at: float = NEVER_S
    release_by: float = NEVER_S
    is_forced: bool = False

    is_being_released: bool = False  # by the application

    # `PartitionCallbacks` writes these.
    phase: Literal["new", "assigning", "owned", "leaving", "done"] = "new"
    is_told_late: bool = False  # its last callback began after it was handed over by force
    must_expire: bool = False  # its `on_revoked` was cancelled, so nobody knows when the work ends

    # `Consumer` writes these.
    step_call: StepCall | None = None  # the latest
    is_refused: bool = False  # a step was refused under this lease, so the partition needs a new one

    @property
    def is_in_step(self) -> bool:
        return self.step_call is not None and not self.step_call.done()

    def is_usable(self, now: float) -> bool:
        """Return whether a step may begin under this lease."""
        has_ended = self.claim_state.ended or self.claim_state.is_over(now)
        return not (has_ended or self.is_revoked or self.is_refused)

    @property
    def is_revoked(self) -> bool:
        """Whether the member's loop has decided to give it up."""
        return self.revoked_at < NEVER_S

    @property
    def unreported_end_at(self) -> float:
        """The earliest time at which the lease may be over without a call of ``on_changed``."""
        validity = self.claim_state.validity
        # The helper process only notes a loss in shared memory, and a release is reported only after its reply.
        may_end_any_time = validity.helper_deadline is not None or self.is_being_released
        return -NEVER_S if may_end_any_time else validity.deadline

    def done(self) -> bool:
        """Return whether the application is done with the partition. A `ThreadOrTask` asks this, as it asks a task."""
        return self.phase == "done" and not self.is_in_step

    def remove_user(self, user: ThreadOrTask) -> None:
        """Note that a thread or task has finished a callback or an event. It counts again if it reads `Share.owned`."""
        self.claim_state.users.discard(user)
        self.on_changed()

    def post(self, signal: Signal) -> None:
        self.on_changed()
        if not self.claim_state.ended:
            return
        try:
            self.claim_state.watchers.remove(self)
        except ValueError:  # another thread has reported the same end
            return
        self.on_ended(self)


class OwnedLeases[L: LeaseBase](dict[int, L]):
    """The leases that have not ended, by partition.

    ``on_revoked`` gets only the number, and may look up the lease by it. So the ownership that the caller is
    ``revoking`` is listed even if it has ended. Other code finds an ended lease only by ``owned[partition]``, until the
    application has handled its end.
    """

    def __init__(self, partitions: Iterable[HeldPartition[L]], now: float, revoking: HeldPartition[L] | None) -> None:
        super().__init__()
        self._ended: dict[int, L] = {}
        self.partitions: dict[int, HeldPartition[L]] = {}
        """The ownerships of the listed leases."""
        self.current_until = NEVER_S
        """Until when this is right unless a partition reports a change."""
        for held in partitions:
            if not held.claim_state.ended and not held.claim_state.is_over(now):
                self[held.partition] = held.lease
                self.partitions[held.partition] = held
                self.current_until = min(self.current_until, held.unreported_end_at)
            elif not held.done():
                self._ended[held.partition] = held.lease
                self.current_until = -NEVER_S  # nothing reports that the application has handled the end
        if revoking is not None and self.get(revoking.partition) is not revoking.lease:
            self[revoking.partition] = revoking.lease
            self.partitions[revoking.partition] = revoking
            self.current_until = -NEVER_S  # other callers must not see this lease

    def __missing__(self, partition: int) -> L:
        return self._ended[partition]


class OwnedCache[L: LeaseBase]:
    """The snapshot that `Share.owned` returns until something changes. A change replaces this whole object."""

    __slots__ = ("_partitions", "leases", "pollers")

    def __init__(self) -> None:
        self._partitions: list[list[HeldPartition[L]]] = []  # if threads race, the first list counts
        self.leases: OwnedLeases[L] | None = None
        self.pollers: set[ThreadOrTask] = set()
        """The threads and tasks that have been counted as users of all the partitions."""

    def partitions_of(self, held: Mapping[int, HeldPartition[L]]) -> list[HeldPartition[L]]:
        """Return the partitions as the first caller has found them in ``held``."""
        # All callers must get the same list, or a snapshot could have a lease that one of `pollers` was not lent.
        if not self._partitions:
            self._partitions.append(list(held.values()))
        return self._partitions[0]

    def current(self, now: float, revoking: HeldPartition[L] | None) -> OwnedLeases[L] | None:
        """Return the snapshot, or None unless it is still right for a caller that is ``revoking`` this partition."""
        leases = self.leases
        if leases is None or now >= leases.current_until:
            return None
        return leases if revoking is None or leases.get(revoking.partition) is revoking.lease else None
