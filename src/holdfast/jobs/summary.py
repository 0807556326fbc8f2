"""Completing the summary of a job that a member reports at its end."""

from __future__ import annotations

from collections.abc import Callable

from .records import JobRecords
from .report import LISTED, JobSummary
from .results import dead_items
from .state import JobCounters, JobState


def summarize(
    summary: JobSummary,
    records: JobRecords,
    state: JobState,
    counters: JobCounters,
    is_given: Callable[[str], bool] | None = None,
) -> None:
    """Fill in ``summary`` with the totals of the whole job, across all processes that worked on it.

    Items on the dead-letter list do not count as failures if they are no longer in the input. ``is_given(id)`` says
    whether an item is in the input. If it is None, that is looked up in the job's stored records.
    """
    summary.items = counters.items
    summary.dead = counters.failed
    summary.done_by_others = max(0, counters.done - summary.done_before - summary.done)
    summary.generation, summary.session = state.generation, state.session
    stopped_here, unlisted = len(summary.failures), 0
    if counters.failed:
        left_out = records.notes(state).left_out(state)
        for one, record in dead_items(records):
            if one.id in left_out if is_given is None else not is_given(one.id):
                unlisted += 1
            elif len(summary.failures) < LISTED:
                summary.failures.append({**one.to_dict(), **record})
            elif is_given is None and not left_out:
                # Stop early: the summary has no room for more failures, and no item was removed from the input, so the
                # remaining items cannot change the count either.
                break
    summary.failed = counters.failed - unlisted + stopped_here
