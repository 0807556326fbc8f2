"""Adds job-wide totals and failures to the summary that a process reports when it stops
working on a shared batch job.
"""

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
    """Fill in ``summary`` with the totals of a whole batch job, across all processes that worked on it.

    ``records`` gives access to the job's data on the server. ``state`` and ``counters`` are the job's
    latest state and item counts.

    A failed item no longer counts as a failure if the user has rerun the job without it. The optional
    callback ``is_given(id)`` returns whether an item is still in the input. By default, that
    information is read from the server.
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
                # The summary already lists the maximum number of failures. The only reason to go on would be to count
                # the items in `left_out`, and there are none.
                break
    summary.failed = counters.failed - unlisted + stopped_here
