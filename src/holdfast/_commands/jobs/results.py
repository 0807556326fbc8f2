"""The recorded results of a job, for users."""

import json
from collections.abc import Callable, Iterator
from typing import Any

from .items import JobItem
from .publishing import read_block
from .records import JobRecords
from .report import LISTED, JobSummary
from .state import JobCounters, JobState


def completions(records: JobRecords) -> Iterator[dict[str, Any]]:
    """Yield each completed item with its output and its member. ``cut`` says whether the output was truncated.

    Raises `Misuse` if the job does not exist.
    """
    state = records.existing_state()
    for partition, counters in enumerate(records.count(state).counters):
        for number in range(1, (counters.begun_blocks if counters.done else 0) + 1):
            items = read_block(records, state, partition, number)[1]
            found = records.outcome_cell(state, partition).read([item.id for item in items]).entries
            for item in items:
                if item.id in found:
                    yield {**item.to_dict(), "code": 0, "out": None, "cut": False, **json.loads(found[item.id])}


def dead_letters(records: JobRecords) -> Iterator[dict[str, Any]]:
    """Yield each item that failed on every try, with its exit code and member. Raises `Misuse` if there is no job."""
    return ({**item.to_dict(), **record} for item, record in dead_items(records))


def dead_items(records: JobRecords) -> Iterator[tuple[JobItem, dict[str, Any]]]:
    """Yield each item that failed on every try, with the record of its failure."""
    state = records.existing_state()
    job = records.count(state)
    for partition, counters in enumerate(job.counters):
        if counters.begun_blocks and job.incomplete(partition):
            cell = records.outcome_cell(state, partition)
            block_keys = cell.read([f"#{number}" for number in range(1, counters.begun_blocks + 1)]).entries
            for block_key in block_keys:
                items = read_block(records, state, partition, int(block_key[1:]))[1]
                found = cell.read(["!" + item.id for item in items]).entries
                for item in items:
                    record = json.loads(found.get("!" + item.id, b"null"))
                    if record is not None:
                        del record["retrial"]
                        yield item, record


def summarize(
    summary: JobSummary,
    records: JobRecords,
    state: JobState,
    counters: JobCounters,
    is_given: Callable[[str], bool] | None = None,
) -> None:
    """Fill in ``summary``. Failed items count only if ``is_given(id)``, or without that, if the job's notes say so."""
    summary.items = counters.items
    summary.dead = counters.failed
    summary.done_by_others = max(0, counters.done - summary.done_before - summary.done)
    summary.generation = state.generation
    summary.session = state.session
    stopped_here = len(summary.failures)
    unlisted = 0
    if counters.failed:
        left_out = records.notes(state).left_out(state)
        for item, record in dead_items(records):
            is_left_out = item.id in left_out if is_given is None else not is_given(item.id)
            if is_left_out:
                unlisted += 1
            elif len(summary.failures) < LISTED:
                summary.failures.append({**item.to_dict(), **record})
            elif is_given is None and not left_out:
                # The list is full, and no item is left out that would have to be counted.
                break
    summary.failed = counters.failed - unlisted + stopped_here
