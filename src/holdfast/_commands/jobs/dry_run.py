"""The commands that a job would run, for ``holdfast each --dry-run``."""

from collections import deque
from collections.abc import Iterable, Iterator

from ...errors import Misuse
from .command import JobCommand
from .items import JobItem, take_batch
from .job_input import JobInput
from .origin import RunOrigin
from .publishing import read_block
from .records import JobRecords, default_partitions
from .report import JobSettings
from .state import JobCounters, JobState


def planned_commands(
    records: JobRecords, command: JobCommand, settings: JobSettings, given: JobInput
) -> Iterator[list[bytes]]:
    """Yield the command lines that one process alone would run, and change nothing.

    ``given`` must be complete. Raises `Misuse` if an item is refused, or if ``settings`` do not fit the job.
    """
    for items in _planned_items(records, command, settings, given):
        waiting = deque(items)
        while waiting:
            batch = [item.line for item in take_batch(waiting, command.batch, command.room)]
            try:
                yield command.arguments(batch)
            except Misuse as wrong:
                raise Misuse(f"{batch[0].decode(errors='surrogateescape')!r}: {wrong}") from wrong


def _planned_items(
    records: JobRecords, command: JobCommand, settings: JobSettings, given: JobInput
) -> Iterator[Iterable[JobItem]]:
    """Yield the pending items in groups. As in a real run, no batch mixes groups."""
    state = records.state()
    job = None if state is None else records.count(state)
    is_finished = job is not None and job.items > 0 and not job.unfinished
    starts_again = settings.again and bool(given) and is_finished
    if state is None or job is None or starts_again:
        if command.batch == 1:
            yield from ([item] for item in given.in_order())
            return
        default = default_partitions(given, command.batch)
        if state is not None and not records.is_reduced(state):
            default = state.partitions
        partitions = settings.partitions or default
        yield from (given.items_except((), partition, partitions) for partition in range(partitions))
        return
    records.check_partitions(state, settings.partitions)
    if not settings.accepts_changes:
        origin = RunOrigin.here(command.digest, has_input=bool(given))
        records.check_origin(state, origin)
        records.check_running(state, origin)
    for partition in range(state.partitions):
        yield _pending_items(records, state, job, given, partition=partition, retry_dead=settings.retry_dead)


def _pending_items(
    records: JobRecords, state: JobState, job: JobCounters, given: JobInput, *, partition: int, retry_dead: bool
) -> Iterator[JobItem]:
    """Yield a partition's pending items, with ``retry_dead`` its dead letters too, and then the new ones."""
    known: list[bytes] = []
    counters = job.counters[partition]
    skips_dead = counters.dead(state.retrials) > 0 and not retry_dead
    for number in range(1, job.published[partition].blocks + 1):
        items = read_block(records, state, partition, number)[1]
        known += [bytes.fromhex(item.id) for item in items]
        if number > counters.finished_blocks or (retry_dead and counters.failed):
            keys = [item.id for item in items] + ["!" + item.id for item in items if skips_dead]
            found = records.outcome_cell(state, partition).read(keys).entries
            yield from (item for item in items if item.id not in found and "!" + item.id not in found)
    yield from given.items_except(known, partition, state.partitions)
