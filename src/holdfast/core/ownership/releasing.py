"""Decides which acquisition a release undoes, if the call does not say so.

`Lock.release` and a call of ``__exit__`` by hand are anonymous. In some situations, two programs make the very same
calls and mean different acquisitions, so no rule is right for both. The rules here never free a holder for a release
that may be late or repeated, unless that holder is the caller. The docstrings of `Lock` and `Lock.release` list them.
"""

import weakref

from ..._insides import call_stack
from ..._insides.threads_and_tasks import ThreadOrTask
from ..._util import forks
from ...errors import LeaseLost, Misuse
from . import work
from .held_leases import Acquisition, HeldLease, HeldLeases, Holdable


def settle(held: HeldLeases, key: str, name: str) -> Holdable | None:
    """Return the lease that a call of ``release()`` means, or None if that is released. Messages use ``name``.

    Raises `LeaseLost` if it is lost, and `Misuse` if there is none, or if it is not known which one is meant.
    """
    forks.check()
    while True:
        meant = _meant(held, key, name)
        if not isinstance(meant, Acquisition):
            return meant
        if held.count_release(meant):  # or else another release has taken it meanwhile
            break
    lease = meant.lease
    if not meant.is_entry:  # a block's entry stays, so that the block's end sees that it was released
        held.remove(meant)
    if lease is None and meant.loss:
        raise LeaseLost(meant.loss)
    if not meant.is_entry and isinstance(lease, HeldLease):
        held.recent_releases.append((key, meant.acquirer, weakref.ref(lease)))
        held.drop_lease(meant, lease)  # so that a release which never runs leaves the lease to the collector
    return lease


def _meant(held: HeldLeases, key: str, name: str) -> Acquisition | HeldLease:
    """Return the acquisition that is meant, or the lease of one whose release was settled and has never run."""
    caller = held.thread_or_task()
    for newest in held.latest_by(key, caller, 1):
        if newest.awaits_release and work.owns(newest):  # nearly always, however many permits the caller has
            return newest

    own = [acquisition for acquisition in held.acquisitions_by(key, caller) if not acquisition.is_release_counted]
    own_unreleased = [acquisition for acquisition in own if acquisition.awaits_release]
    if len(own_unreleased) == 1:
        return own_unreleased[0]

    # A thread may run several jobs, each in a context of its own. The running job means its own latest.
    of_this_work = next(filter(work.owns, reversed(own_unreleased)), None)
    if of_this_work is not None:
        return of_this_work

    # The caller may have let another task await its `acquire()`, as `asyncio.gather` does.
    unreleased = [acquisition for acquisition in held.acquisitions(key) if acquisition.awaits_release]
    asked_for = [found for found in unreleased if found.asker is caller and found.acquirer.has_ended()]
    if asked_for:
        return asked_for[-1]

    if own_unreleased:  # the caller has acquired them in other contexts
        return _take_one_of(held, own_unreleased[::-1], doubted=own_unreleased, name=name)
    return _meant_by_non_holder(held, key, name, own=own, unreleased=unreleased)


def _meant_by_non_holder(
    held: HeldLeases, key: str, name: str, *, own: list[Acquisition], unreleased: list[Acquisition]
) -> Acquisition | HeldLease:
    """Do as `_meant` does, for a caller whose ``own`` acquisitions are all released.

    The call either repeats the caller's earlier release, or cleans up what an ended thread or task has left among the
    ``unreleased``. If it could be both, it is refused: a repeated release must never free another holder.
    """
    caller = held.thread_or_task()
    others = _releasable_by_anybody(unreleased)
    left_behind = [acquisition for acquisition in others if _is_left_to(caller, acquisition)]
    released_by_lease = [*filter(work.owns, own)]
    if released_by_lease and not left_behind:
        return released_by_lease[-1]  # a second release, after that of the lease, does nothing

    settled = [lease for lock_key, acquirer, lease in [*held.recent_releases] if lock_key == key and acquirer is caller]
    last_settled = settled[-1]() if settled else None
    # If the lease is still held, that call was interrupted, or was never awaited.
    if last_settled is not None and last_settled._is_valid:  # pyright: ignore[reportPrivateUsage]
        return last_settled

    if not left_behind:
        raise Misuse(
            f"this thread or task does not hold {name}; to release a lock that another thread or task holds, "
            "call release() on its lease object"
        )
    if released_by_lease or settled:
        raise Misuse(
            f"this thread or task does not hold {name} any more, and this may be its second release; to release "
            "what an ended thread or task has left, call release() on its lease object, or in a new thread or task"
        )
    return _take_one_of(held, left_behind, doubted=others, name=name)


def _is_left_to(caller: ThreadOrTask, acquisition: Acquisition) -> bool:
    """Return whether no other thread or task that has acquired a lease, or asked for it, can still be running."""
    return all(
        thread_or_task in (caller, caller.thread) or thread_or_task.has_ended()
        for thread_or_task in (acquisition.acquirer, acquisition.asker)
    )


def _take_one_of(held: HeldLeases, candidates: list[Acquisition], doubted: list[Acquisition], name: str) -> Acquisition:
    """Return the first of ``candidates`` for a release that may be meant for any of them.

    Which permit of a semaphore is freed changes nothing for others, while a refusal would leak one. But if one of
    ``doubted`` is lost, the release may be late for that, and must not free a later holder.
    """
    lost = [acquisition for acquisition in doubted if acquisition.is_lost]
    if not lost or len(lost) == len(doubted):
        return candidates[0]
    held.remove(lost[0])  # this call counts as its release, so that the last release finds only one
    raise Misuse(
        f"release() could mean any of {len(doubted)} acquisitions of {name}, and one of them is lost, so nothing "
        "was released; call release() on the lease object"
    )


def entered_by_hand(held: HeldLeases, key: str, manager: object, *, names_lock: bool = True) -> Acquisition:
    """Return the acquisition that a call of ``manager.__exit__`` ends, if no statement or `ExitStack` makes the call.

    If the key ``names_lock``, the caller may also have acquired that lock in another way, or through another object.
    """
    # Nearly every exit comes the way that its entry came, and needs no search among the other holders.
    usual = held.sole(key) or _on_route(held, key)
    block = usual.block if usual is not None and usual.entrant is not None else None
    if block is not None and block.manager is manager and (entry := held.take_entry(block)) is not None:
        return entry
    while True:
        acquisitions = held.acquisitions(key)
        entries = [found for found in acquisitions if found.is_entry and _manager_of(found) is manager]
        exited = _exited(held.thread_or_task(), entries, acquisitions if names_lock else [])
        if exited is None:
            raise Misuse(f"this thread or task is in no `with` block of {manager!r}")
        if exited.block is None:
            return exited
        if (entry := held.take_entry(exited.block)) is not None:  # or else another exit has taken it meanwhile
            return entry


def _on_route(held: HeldLeases, key: str) -> Acquisition | None:
    """Return the acquisition whose entry has come the same way as the running call of ``__exit__``, or None."""
    found = call_stack.on_route(key, held.by_route)
    return None if found is None or found.entrant is None or found.entrant.is_route_stale() else found


def _exited(caller: ThreadOrTask, entries: list[Acquisition], acquisitions: list[Acquisition]) -> Acquisition | None:
    """Return which of a lock object's ``entries``, or else of all ``acquisitions``, an ``__exit__`` by hand ends.

    In doubt this picks one, since a refusal would leave it renewed for ever.
    """
    candidates = _surest_exited(caller, entries, acquisitions)
    of_caller = [entry for entry in candidates if entry.acquirer is caller]
    if of_caller:
        return of_caller[-1]
    # This exit may be late for a lost lease, and must then not free a later holder.
    lost = [entry for entry in candidates if entry.is_lost]
    if lost:
        return lost[0]
    return candidates[-1] if candidates else None


def _surest_exited(
    caller: ThreadOrTask, entries: list[Acquisition], acquisitions: list[Acquisition]
) -> list[Acquisition]:
    """Return the surest kind of candidates for `_exited` of which there are any."""
    known = _known_to_exit(acquisitions or entries)
    # A statement always makes its exit. So if a lost lease may be that of an unread one, this may be its late exit.
    lost = [found for found in known or acquisitions or entries if found.is_entry and found.is_lost]
    if late := [found for found in lost if found.entrant and found.entrant.may_be_exiting_unread()]:
        return late
    # `ExitStack.push` after `acquire()` makes such an exit too.
    acquired = [
        found for found in acquisitions if found.acquirer is caller and found.ends_by_hand and found.awaits_release
    ]
    # A lost one of those counts as much as a block that was entered by hand, since its exit may be the late one.
    anonymous = [entry for entry in entries if entry.ends_by_hand]
    anonymous += [found for found in acquired if found.is_lost and found not in anonymous]
    if surest := known or anonymous or acquired:
        return surest
    # A block of a statement comes last, since its own exit is still to come.
    own_blocks = [entry for entry in entries if entry.acquirer is caller]
    return own_blocks or [entry for entry in entries if entry.entrant is not None]


def _known_to_exit(acquisitions: list[Acquisition]) -> list[Acquisition]:
    """Return the acquisitions whose wrapper or ``with`` statement is making the running call of ``__exit__``."""
    by_entrant = {found.entrant: found for found in acquisitions if found.entrant and found.is_entry}
    return [by_entrant[entrant] for entrant in call_stack.exiting(by_entrant)]


def end_block(entry: Acquisition, name: str) -> Holdable:
    """Return the lease that the end of a block has to release. It is safe to repeat this."""
    if entry.is_release_counted:
        _take_over_later_acquisition(entry, name)
    entry.records.remove(entry)
    lease = entry.lease
    if lease is None:  # it was made by `acquire()`, and has ended
        raise LeaseLost(entry.loss or f"the lease on {name} was released before")
    return lease


def _take_over_later_acquisition(entry: Acquisition, name: str) -> None:
    """Give a block that has released its lock by hand the lease that it has acquired since, for its end to release."""
    held = entry.records
    own = held.acquisitions_by(entry.key, entry.acquirer)
    later = own[own.index(entry) + 1 :] if entry in own else []
    again = next((found for found in reversed(later) if found.block is None and found.awaits_release), None)
    held.remove(entry)
    if again is None:
        raise Misuse(f"this thread or task does not hold {name}: its `with` block has released it already")
    # No call comes between these lines. So an exit that is interrupted and repeated finds the lease in `entry`.
    again.is_release_counted = True
    entry.lease = again.lease
    entry.is_release_counted = entry.lease is None
    held.remove(again)
    if entry.lease is None:
        raise LeaseLost(again.loss)


def _releasable_by_anybody(unreleased: list[Acquisition]) -> list[Acquisition]:
    """Return the acquisitions that a stranger's ``release()`` may mean: not those that a block is known to end."""
    if anonymous := [acquisition for acquisition in unreleased if acquisition.ends_by_hand]:
        return anonymous
    # A program may have dropped its `ExitStack`, or its wrapper.
    stacked = [found for found in unreleased if not found.is_in_statement and not found.has_lease_block]
    return stacked if len(stacked) == 1 else []


def _manager_of(entry: Acquisition) -> object:
    return entry.block and entry.block.manager
