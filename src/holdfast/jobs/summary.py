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
    """Fill in ``summary`` with the totals of the whole batch job, across all processes that worked on it.

    A failed item that has since been removed from the input does not count as a failure. ``is_given(id)`` returns
    whether an item is still in the input. If ``is_given`` is None, the job's stored ``records`` are consulted instead.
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
                # The summary's list of failures is full. The remaining items would matter only if some had been removed
                # from the input, and none were, so stop here.
                break
    summary.failed = counters.failed - unlisted + stopped_here
