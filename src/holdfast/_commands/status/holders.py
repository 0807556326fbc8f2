"""Tells holders from waiters where an admitted claim is not a holder.

A party at a barrier is admitted while it waits. And `holdfast run` takes the mutex ``lock:NAME`` first, and keeps it
while it waits for ``shared:NAME``. Those two queues are then shown as one lock.
"""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

from ...model import UNBOUNDED, ClaimView, Snapshot, Turnstile
from ..core_access import is_supervised

MUTEX = "lock"
SHARED = "shared"
BARRIER = "barrier"


@dataclass(frozen=True, slots=True, kw_only=True)
class LinkedLock(Snapshot):
    """The snapshot of ``mutex`` or of ``shared``, while the run that has the mutex has a claim in both."""

    mutex: Snapshot
    shared: Snapshot

    def joined(self) -> Snapshot:
        """Return the shared lock, with the mutex's waiters behind its own."""
        (passing,) = self.mutex.admitted
        # That run's wait began in the mutex's queue.
        claims = [
            claim._replace(age_s=passing.age_s) if not claim.admitted and _is_same_client(claim, passing) else claim
            for claim in self.shared.claims
        ]
        return Snapshot(SHARED, self.name, self.shared.capacity, (*claims, *self.mutex.waiting))


def other_halves(snapshots: Sequence[Snapshot]) -> list[Turnstile]:
    """Return the turnstiles that `link` needs besides ``snapshots``."""
    wanted: list[Turnstile] = []
    for lock in snapshots:
        if lock.kind == SHARED:
            wanted.append(Turnstile(MUTEX, lock.name, 1))
        elif lock.kind == MUTEX and any(is_supervised(claim.id) for claim in lock.admitted):
            wanted.append(Turnstile(SHARED, lock.name, 1))
    known = {(lock.kind, lock.name) for lock in snapshots}
    return [turnstile for turnstile in wanted if (turnstile.kind, turnstile.name) not in known]


def link(snapshots: Sequence[Snapshot], others: Sequence[Snapshot] = ()) -> list[Snapshot]:
    """Return ``snapshots``, with a `LinkedLock` for each that is one. Its other half may be among the ``others``."""
    known = {(lock.kind, lock.name): lock for lock in (*snapshots, *others)}

    def linked(lock: Snapshot) -> Snapshot:
        mutex = known.get((MUTEX, lock.name))
        shared = known.get((SHARED, lock.name))
        if lock.kind not in (MUTEX, SHARED) or mutex is None or shared is None or len(mutex.admitted) != 1:
            return lock
        (holder,) = mutex.admitted
        if not any(_is_same_client(holder, claim) for claim in shared.claims):
            return lock  # a program's own lock of this name does not wait for the shared one
        return LinkedLock(lock.kind, lock.name, lock.capacity, lock.claims, mutex=mutex, shared=shared)

    return [linked(lock) for lock in snapshots]


def _is_same_client(first: ClaimView, second: ClaimView) -> bool:
    """Compare the ids without their counts. Two containers can have the same owner."""
    return first.id.rpartition(".")[0] == second.id.rpartition(".")[0]


def is_waiting(lock: Snapshot, claim: ClaimView) -> bool:
    is_only_queue = lock.kind == BARRIER or (lock.kind == MUTEX and isinstance(lock, LinkedLock))
    return is_only_queue or not claim.admitted


def as_shown(locks: Iterable[Snapshot]) -> list[Snapshot]:
    """Return the locks for a table: linked ones are joined, and only holders are admitted."""
    shown: dict[tuple[str, str], Snapshot] = {}
    for stored in locks:
        lock = stored.joined() if isinstance(stored, LinkedLock) else stored
        claims = tuple(claim._replace(admitted=not is_waiting(lock, claim)) for claim in lock.claims)
        shown[lock.kind, lock.name] = Snapshot(lock.kind, lock.name, lock.capacity, claims)
    return list(shown.values())


def limit_of(lock: Snapshot) -> int | None:
    """Return the N of `holdfast run -n N`, if all holders of a shared lock have given the same."""
    weights = {claim.weight for claim in lock.admitted} if lock.kind == SHARED else set[int]()
    if len(weights) != 1:
        return None
    (weight,) = weights
    # `--shared` takes one permit, and an exclusive run all of them.
    return UNBOUNDED // weight if 1 < weight < UNBOUNDED else None
