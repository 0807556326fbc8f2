"""Finds the lists of a job that were cut short, and decides whether a whole list makes up for them.

Lists are compared by their items alone. One machine can bring different lists, and many machines the same one.
"""

from __future__ import annotations

from collections.abc import Collection

from ..._util.numbers import count
from .job_input import JobInput
from .open_lists import OpenList, OpenLists
from .records import JobRecords
from .results import dead_items
from .state import JobState


def completed_lists(records: JobRecords, state: JobState, whole: JobInput | None) -> OpenLists:
    """Return the open lists that lack nothing. ``whole`` is this process's list, if it is published to its end."""
    lists = records.open_lists(state)
    if not lists:
        return {}
    published = records.count(state).fingerprint
    completed = {key: noted for key, noted in lists.items() if noted.has_ended and noted.read == published}
    if whole is None or completed == lists:
        return completed
    # Users correct a list by removing the items that failed.
    failed = {*records.notes(state).failed, *(item.id for item, _ in dead_items(records))}
    removed = {id for id in failed if not whole.has(id)}
    has_all_published = whole.fingerprint.plus(map(bytes.fromhex, removed)) == published
    return completed | {
        key: noted
        for key, noted in lists.items()
        if _begins_with(whole, noted) or (has_all_published and _contains(whole, removed, noted))
    }


def _begins_with(whole: JobInput, noted: OpenList) -> bool:
    """Return whether the first items of ``whole`` are those that were read of ``noted``, in any order."""
    return whole.has(noted.last) and whole.fingerprint_of_first(noted.read.items) == noted.read


def _contains(whole: JobInput, removed: Collection[str], noted: OpenList) -> bool:
    """Return whether ``whole``, which has all published items but ``removed``, repeats the pipe ``noted``.

    A second run of a program such as find may print more items, or print them in another order.
    """
    if noted.has_ended or noted.read.items > len(whole) + len(removed):
        return False
    # The pipe may have been cut before any of its items was published.
    kept = [id for id in (noted.first, noted.last) if id not in removed]
    return bool(kept) and all(map(whole.has, kept))


def cut_lists(records: JobRecords, state: JobState) -> OpenLists:
    """Return the lists that were cut short. While a process publishes, none is known to be."""
    lists = records.open_lists(state)
    if not lists or records.publishers().members():
        return {}
    completed = completed_lists(records, state, None)
    # Read again, since a publisher may have deleted its note and left between the first two reads.
    return {key: noted for key, noted in records.open_lists(state).items() if key in lists and key not in completed}


def explain(cut: OpenLists) -> str:
    """Say which lists were cut short, and what to do."""
    oldest, *others = cut.values()
    more = f", and so {'was' if len(others) == 1 else 'were'} {count(len(others), 'other list')}" if others else ""
    return (
        f"items may be missing: the list of process {oldest.owner}, which had read "
        f"{count(oldest.read.items, 'item')}, was cut short{more}; to complete the job, run it with the same list "
        "again; to do without the missing items, or if the list has changed since, run it with --accept-incomplete"
    )
