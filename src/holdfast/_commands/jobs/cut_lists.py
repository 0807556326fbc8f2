"""Finds the lists of a job that were cut short, and decides whether a whole list makes up for them.

Lists are compared by their items alone. One machine can bring different lists, and many machines the same one.
"""

from collections.abc import Collection, Iterable, Mapping

from ..._util.numbers import count
from .job_input import JobInput
from .open_lists import OpenList, OpenLists
from .records import JobRecords
from .results import dead_items
from .state import JobState

type Leftovers = Mapping[tuple[str, OpenList], Collection[str]]
"""The ids of the items by which the repeat of each open pipe is recognized, by the pipe's key and note.

A command may remove each file that it has done, so a repeat need not have the items that are done. A pipe's leftovers
are its failed items, and its last item if that is not done. Its first item counts only if it has failed, because a
list that has the first item may still end long before the cut.
"""


def read_leftovers(records: JobRecords) -> Leftovers:
    """Read the job's leftovers. Call it before this process joins, since its workers may soon have done them."""
    state = records.state()
    if state is None:
        return {}
    pipes = {key: noted for key, noted in records.open_lists(state).items() if noted.first and not noted.has_ended}
    if not pipes:
        return {}
    notes = records.notes(state)
    published = records.count(state).fingerprint
    done = records.done_among(state, {noted.last for noted in pipes.values()})
    leftovers: dict[tuple[str, OpenList], set[str]] = {}
    for key, noted in pipes.items():
        ids = {id for id in (noted.first, noted.last) if id in notes.failed}
        if noted.last not in done:
            ids.add(noted.last)
        ids.update(id for list_key, id in notes.failed_in_lists if list_key == key)
        if noted.read == published:  # The job has no other items, so each failed item is from this pipe.
            ids.update(_failed_ids(records, state))
        leftovers[key, noted] = ids
    return leftovers


def completed_lists(records: JobRecords, state: JobState, whole: JobInput | None, leftovers: Leftovers) -> OpenLists:
    """Return the open lists that lack nothing. ``whole`` is this process's list, if it is published to its end."""
    lists = records.open_lists(state)
    if not lists:
        return {}
    published = records.count(state).fingerprint
    completed = {key: noted for key, noted in lists.items() if noted.has_ended and noted.read == published}
    if whole is None or completed == lists:
        return completed
    # Users correct a list by removing the items that failed.
    removed = {id for id in _failed_ids(records, state) if not whole.has(id)}
    has_all_published = whole.fingerprint.plus(map(bytes.fromhex, removed)) == published
    # A leftover may have been done since it was read, as when a process was killed just after its command had ended.
    expected = {id for (_, noted), ids in leftovers.items() for id in (noted.first, *ids)}
    may_be_missing = removed | records.done_among(state, (id for id in expected if not whole.has(id)))
    for key, noted in lists.items():
        # A second run of a program such as find may print more items, or print them in another order.
        may_be_repeated = not noted.has_ended and noted.read.items <= published.items
        # The first and last item are compared too, since the pipe may have been cut before any item was published.
        has_all_items = has_all_published and _has_all_kept(whole, (noted.first, noted.last), removed)
        accounts_for_first = whole.has(noted.first) or noted.first in may_be_missing
        has_leftovers = accounts_for_first and _has_all_kept(whole, leftovers.get((key, noted), ()), may_be_missing)
        is_repeat = may_be_repeated and (has_all_items or has_leftovers)
        if is_repeat or _begins_with(whole, noted):
            completed[key] = noted
    return completed


def _failed_ids(records: JobRecords, state: JobState) -> set[str]:
    return {*records.notes(state).failed, *(item.id for item, _ in dead_items(records))}


def _begins_with(whole: JobInput, noted: OpenList) -> bool:
    """Return whether the first items of ``whole`` are those that were read of ``noted``, in any order."""
    return whole.has(noted.last) and whole.fingerprint_of_first(noted.read.items) == noted.read


def _has_all_kept(whole: JobInput, ids: Iterable[str], removed: Collection[str]) -> bool:
    """Return whether ``whole`` has all ``ids`` that are not ``removed``.

    If all are removed, return False: nothing then shows that ``whole`` is related to them.
    """
    kept = [id for id in ids if id not in removed]
    return bool(kept) and all(map(whole.has, kept))


def cut_lists(records: JobRecords, state: JobState) -> OpenLists:
    """Return the lists that were cut short. While a process publishes, none is known to be."""
    lists = records.open_lists(state)
    if not lists or records.publishers().members():
        return {}
    completed = completed_lists(records, state, None, {})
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
