"""Which of a client's acquisitions surround the running code. This matters only if a lock is asked for while held.

A reentrant lock may share such an acquisition. For any other lock, a wait for it would never end.
"""

from collections.abc import Sequence

from ..._insides import call_stack, other_stacks
from ..._insides.threads_and_tasks import ThreadOrTask
from . import work
from .held_leases import Acquisition, HeldLeases, Holdable


def _near(held: HeldLeases, key: str) -> list[Acquisition]:
    """Return the acquisitions that may be the running work's, the oldest first."""
    thread_or_task = held.thread_or_task()
    moved: Sequence[Acquisition] = ()
    if held.movable:  # a generator may have been resumed here, with a block that it began in another thread or task
        moved = [found for found in [*held.movable] if found.key == key and found.acquirer is not thread_or_task]
    # A thread that has a lock, and runs an event loop under it, stands still meanwhile.
    outer = (
        held.acquisitions_by(key, thread_or_task.thread)
        if held.stops_thread and thread_or_task.thread is not thread_or_task
        else ()
    )
    return [*filter(_encloses_caller, moved), *outer, *held.acquisitions_by(key, thread_or_task)]


def may_hold(held: HeldLeases, key: str, thread_or_task: ThreadOrTask) -> bool:
    """Return False only if `callers_lease`, `stuck` and `HeldLeases.lent` would find nothing. This is far cheaper."""
    holders = held.by_key.get(key)
    if holders is None:
        return False
    shares_thread = held.stops_thread and thread_or_task.thread.has_tasks
    return thread_or_task in holders or shares_thread or bool(held.movable)


def most_held(held: HeldLeases, key: str) -> int:
    """Return an upper bound of how many acquisitions `stuck` would find, without looking at each."""
    holders = held.by_key.get(key, {})
    thread_or_task = held.thread_or_task()
    if held.stops_thread and thread_or_task.thread.has_tasks:
        return sum(map(len, [*holders.values()]))
    return len(holders.get(thread_or_task, ())) + len(held.movable)


def callers_lease(held: HeldLeases, key: str) -> Holdable | None:
    """Return the held lease of the running work, which a reentrant lock may share, or None."""
    near = [found for found in _near(held, key) if found.is_held and not found.has_lease_block]
    for found in reversed(near):
        # Only the innermost holder's thread or task gets in. So of the tasks of a thread, one is inside at a time.
        is_innermost = found.unreleased_ids[-1:] == [found.lease_id]
        if not is_innermost:
            continue
        for other in reversed(near):
            is_twin = other.unreleased_ids is found.unreleased_ids and other.acquirer is found.acquirer
            if is_twin and _is_callers(held, other):
                return found.lease
    return None


def _is_callers(held: HeldLeases, found: Acquisition) -> bool:
    """Return whether an acquisition is the running work's, and not that of another job of the same thread."""
    if _encloses_caller(found):
        return True
    if not work.owns(found):
        return False
    if not held.stops_thread:  # each job has a task of its own
        return True
    # Hosts run many jobs in one thread and one context, which only the call stack tells apart.
    if (origin := found.origin) is not None:
        return not origin.seems_other_work()
    return found.is_in_statement or not call_stack.is_in_job()


def stuck(held: HeldLeases, key: str, *, for_ever: bool) -> list[Acquisition]:
    """Return the acquisitions that will not be released while the running code waits, perhaps ``for_ever``."""
    # The caller borrows what a block has left to its transaction, and does not wait for it.
    near = [acquisition for acquisition in _near(held, key) if acquisition.is_held and acquisition.lent_by != "block"]
    # The statements around the caller cannot end while it waits.
    stuck = [acquisition for acquisition in near if acquisition.is_in_statement and _is_callers(held, acquisition)]
    caller = held.thread_or_task()
    if held.stops_thread and caller.thread.has_tasks:
        # A blocking wait stops all tasks of its thread, so their statements cannot end either.
        of_thread = _held_in(held, caller.thread, key)
        near += of_thread
        of_other_tasks = [found for found in of_thread if found.acquirer not in (caller, caller.thread)]
        stuck += [found for found in of_other_tasks if found.is_in_statement]
    # Without another thread, nobody can have been given a lease, so nothing is released at all.
    if near and for_ever and held.stops_thread and other_stacks.is_only_thread():
        stuck = near
    one_per_claim = {id(acquisition.unreleased_ids): acquisition for acquisition in stuck}
    return [*one_per_claim.values()]


def _held_in(held: HeldLeases, thread: ThreadOrTask, key: str) -> list[Acquisition]:
    """Return the held acquisitions of a lock by a thread and by all its tasks."""
    return [found for found in held.acquisitions(key) if found.acquirer.thread is thread and found.is_held]


def may_have_moved(held: HeldLeases, stuck: list[Acquisition], *, for_ever: bool) -> bool:
    """Return whether other code may end one of these blocks, such as a worker that resumes its generator."""
    if for_ever and held.stops_thread and other_stacks.is_only_thread():
        return False
    sites = [acquisition.block.site if acquisition.block else None for acquisition in stuck]
    if any(call_stack.may_end_elsewhere(site, stops_loop=held.stops_thread) for site in sites):
        return True
    # Another thread may have released one of the leases meanwhile.
    return not all(acquisition.is_held for acquisition in stuck)


def _encloses_caller(acquisition: Acquisition) -> bool:
    block = acquisition.block
    origin = acquisition.origin
    return block is not None and block.entry is not None and origin is not None and origin.encloses_caller()
