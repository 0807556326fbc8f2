"""Reads and writes the data that a batch job keeps on the server: its state, its input items and their outcomes.

The data is kept in *cells* (`Cell` objects). A cell is like a small hash map: it has one main value, and any number of
key-value entries. Only a lock's holder may write it.

A job has one cell for its state. Its items are split into partitions, and each partition has two more cells. The table
lists the cells by name. JOB is the job's name, and P the partition's number. G is a number that rises whenever a
finished job is rerun from scratch.

    each2:job:JOB        The job's state. Written under the lock each:job:JOB.
                         main value     a `JobState`
                         entry "notes"  a `JobNotes`
    each2:in:G:P:JOB     The input items, in numbered blocks. Written under the lock each:in:JOB.
                         main value     a `PublishedInput`
                         entry "N"      the items of block number N
    each2:done:G:P:JOB   The outcomes. Written only by the partition's owner, under its lease.
                         main value     a `PartitionCounters`
                         entry "ID"     the item with this id is completed
                         entry "!ID"    the item with this id has failed
                         entry "#N"     some items of block number N have failed

A read asks only for the entries of one block of items, so replies stay small even for a huge job. The job's
name comes last so that two jobs can never share a cell. The 2 in the cells' names is the version of this
layout; lock names have no version.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace

from ..core.locks.options import ttl_of
from ..core.partitions.membership import member_turnstile
from ..errors import Misuse
from ..model import Change, check_name
from ..runtimes.threads import drive
from ..sync import Cell, Client, Group, Lock, Partitions, Share
from .notes import JobNotes
from .state import JobCounters, JobState, PartitionCounters, PublishedInput

PARTITIONS = 64
MAX_PARTITIONS = 16_384

NOTES = "notes"
"""The key under which a batch job's `JobNotes` are stored on the server, next to the job's state."""


class JobRecords:
    """The stored data of one job: its state, its members, its items and their outcomes."""

    def __init__(self, client: Client, job: str, ttl_s: float | None = None) -> None:
        check_name(job, "job's name")
        check_name(f"each2:done:{1 << 40}:{1 << 16}:{job}", "job name with its prefix")
        self.client = client
        self.job = job
        self.ttl_s = ttl_of(client.capabilities, ttl_s)

    # The following methods read and change the stored state of the job as a whole.

    def state(self) -> JobState | None:
        """Read the batch job's shared state from the engine. Return None if the job does not exist."""
        value = self._job_cell().read([]).value
        return None if value is None else JobState.load(value)

    def existing_state(self) -> JobState:
        """Return the present state of the job. Raises `Misuse` if the engine has no such job."""
        state = self.state()
        if state is None:
            raise Misuse(f"there is no job {self.job!r} on this engine: check its name, --engine and --namespace")
        return state

    def enter(
        self,
        partitions: int | None,
        join: Callable[[JobState], Share],
        *,
        has_input: bool = False,
        again: bool = False,
        retry_dead: bool = False,
        command: str = "",
    ) -> tuple[JobState, Share]:
        """Join the batch job as a worker process, and create the job if it does not exist.

        The job's items are split into partitions, and each worker takes some of them. ``partitions`` is how many there
        should be. Raises `Misuse` if the job exists with a different number.

        The callback ``join(state)`` must add this process to the group of workers. This method returns the job's state
        and the callback's result.

        Pass ``again=True`` to start a finished job over, if it has no workers. Pass a hash of this process's command as
        ``command=``. It is stored if this call starts the job.
        """
        with self.lock("job") as lease:
            opened = self._job_cell().open(lease)
            stored = None if opened.value is None else JobState.load(opened.value)
            state = stored or JobState(partitions or PARTITIONS)
            if state.old is not None:
                # The process that restarted the job may have died before it deleted the records of the
                # previous run, so delete them now.
                self._delete_generation(*state.old)
                state = replace(state, old=None)
            others = self.members(state).members()
            if stored is not None and again and not others and self._is_finished(state):
                state = replace(
                    state,
                    partitions=partitions or state.partitions,
                    generation=state.generation + 1,
                    old=(state.generation, state.partitions),
                )
            self.check_partitions(state, partitions)
            if not others or state.stop:
                state = replace(state, session=state.session + 1, stop="")
            state = replace(state, inputs=state.inputs + has_input, retrials=state.retrials + retry_dead)
            begins = stored is None or state.generation != stored.generation
            notes = [Change(NOTES, JobNotes(state.generation, command).dump())] if begins else []
            opened.put(state.dump(), notes)
            if state.old is not None:
                self._delete_generation(*state.old)
            return state, join(state)

    def check_partitions(self, state: JobState, partitions: int | None) -> None:
        """Raise `Misuse` if the requested number of ``partitions`` differs from the number that the existing job
        has. None is always accepted.
        """
        if partitions is not None and partitions != state.partitions:
            raise Misuse(
                f"job {self.job!r} has {state.partitions} partitions, not {partitions}, and this number "
                f"cannot be changed: give --partitions {state.partitions}, or leave it out"
            )

    def stop(self, session: int, why: str) -> None:
        """Tell all processes that are working on the batch job to stop, and store the reason ``why``.

        Each run of the job has a number, and ``session`` says which run to stop. If a newer run has already
        begun, this call does nothing.
        """
        with self.lock("job") as lease:
            opened = self._job_cell().open(lease)
            if opened.value is not None:
                state = JobState.load(opened.value)
                if state.session == session and not state.stop:
                    opened.put(replace(state, stop=why).dump())

    def notes(self, state: JobState) -> JobNotes:
        """Read a batch job's `JobNotes` from the server: a hash of the job's command, and the failed
        items that made the job stop.

        The result is empty if the job was restarted from scratch after they were saved. The job's current
        ``state`` is needed to detect that.
        """
        return JobNotes.load(self._job_cell().read([NOTES]).entries.get(NOTES), state)

    def change_notes(self, state: JobState, change: Callable[[JobNotes], JobNotes]) -> None:
        """Update the notes stored with a batch job, which hold its failed items and a hash of its command.

        The function ``change`` takes the current `JobNotes` and returns the new ones. ``state`` is the job's state as
        the caller last read it. If the job has been restarted from scratch since then, nothing is changed.
        """
        with self.lock("job") as lease:
            opened = self._job_cell().open(lease)
            if opened.value is not None and JobState.load(opened.value).generation == state.generation:
                notes = JobNotes.load(opened.entries([NOTES]).get(NOTES), state)
                opened.set(NOTES, change(notes).dump())

    def members(self, state: JobState) -> Partitions:
        """Return the group of processes that work on this batch job.

        The group is a `Partitions` object, which divides the job's partitions among the processes that join it.
        """
        return self.client.partitions(self._group_name, state.partitions, self.ttl_s)

    @property
    def _group_name(self) -> str:
        return f"each:{self.job}"

    def publishers(self) -> Group:
        """Return the `Group` of the processes that are still adding input items to this job.

        The job cannot be finished while this group has members.
        """
        return self.client.group(f"each:publishing:{self.job}")

    def delete_unused(self) -> int:
        """Delete the job with all its records, and return how many items it had.

        Raises `Misuse` if the job does not exist, or if any process is still working on it.
        """
        with self.lock("job"):
            state = self.existing_state()
            members = len(self.members(state).members()) or len(self.publishers().members())
            if members:
                raise Misuse(f"job {self.job!r} is running in {members} processes: end them before you delete it")
            items = sum(published.fingerprint.items for _, published in self.published(state))
            self.delete()
            return items

    def delete(self) -> None:
        """Delete all data of this job from the engine. No process may be working on the job any more."""
        state = self.state()
        if state is not None:
            for generation, partitions in [(state.generation, state.partitions), *([state.old] if state.old else [])]:
                self._delete_generation(generation, partitions)
            session = self.client.session
            # The job's worker processes form a group that divides the work among them. Delete that
            # group's data from the server too.
            group = member_turnstile(session.engine.capabilities, self._group_name, state.partitions, self.ttl_s)
            drive(session.call(session.engine.drop(group.address)))
            self._job_cell().drop()

    # The following methods read the progress of the partitions into which the job's items are divided.

    def count(self, state: JobState, known: JobCounters | None = None) -> JobCounters:
        """Read how many items each partition of a batch job has, and how many of them are completed or have failed.

        ``state`` is the job's state, which says which run of the job to count. ``known`` is the result of an earlier
        call, if any. Partitions that were finished in that result are not read again.
        """
        numbers = None if known is None else known.unfinished
        counters = dict(enumerate(known.counters)) if known is not None else {}
        published = dict(enumerate(known.published)) if known is not None else {}
        # Read the counts of finished items before the counts of all items. Items may be added between the two reads, so
        # the opposite order could make an unfinished job look finished.
        counters |= {p: PartitionCounters.load(value) for p, value in self._values(self._outcome_name, state, numbers)}
        published |= dict(self.published(state, numbers))
        return JobCounters(tuple(published.values()), tuple(counters.values()), state.retrials)

    def published(
        self, state: JobState, partitions: Sequence[int] | None = None
    ) -> Iterator[tuple[int, PublishedInput]]:
        """Read how many input items have been published, that is, uploaded, to each partition of a batch job.

        Return pairs of a partition number and a `PublishedInput`, which has the count and a hash of the
        items. ``state`` is the job's state, which says which run of the job to read. If ``partitions`` is
        None, all partitions are read.
        """
        return ((p, PublishedInput.load(value)) for p, value in self._values(self._input_name, state, partitions))

    def _values(
        self, name: Callable[[JobState, int], str], state: JobState, partitions: Sequence[int] | None
    ) -> Iterator[tuple[int, bytes | None]]:
        numbers = range(state.partitions) if partitions is None else partitions
        session = self.client.session
        found = drive(session.call_many([session.engine.read(name(state, p), []) for p in numbers]))
        return ((p, one.value) for p, one in zip(numbers, found, strict=True))

    def _is_finished(self, state: JobState) -> bool:
        counters = self.count(state)
        return counters.items > 0 and not counters.unfinished

    # The following methods give access to the locks and cells (stored values) that make up a job.

    def lock(self, what: str) -> Lock:
        """Return one of the batch job's two locks.

        ``lock("job")`` protects the job's state. ``lock("in")`` is held while adding input items.
        """
        return self.client.lock(f"each:{what}:{self.job}", ttl_s=self.ttl_s)

    def input_cell(self, state: JobState, partition: int) -> Cell:
        """Return a handle for reading and writing the input items that the server stores for one
        ``partition`` of a batch job.

        The items are stored in blocks, one key-value entry per block. ``state`` is the job's state, which says
        which run of the job is meant.
        """
        return self.client.cell(self._input_name(state, partition))

    def outcome_cell(self, state: JobState, partition: int) -> Cell:
        """Return the `Cell`, a key-value record on the server, that stores the results for one
        ``partition`` of a batch job.

        The record has an entry for each completed or failed item. A job that is rerun from scratch gets new records,
        and the job's ``state`` selects the current one.
        """
        return self.client.cell(self._outcome_name(state, partition))

    def _job_cell(self) -> Cell:
        return self.client.cell(f"each2:job:{self.job}")

    def _input_name(self, state: JobState, partition: int) -> str:
        return f"each2:in:{state.generation}:{partition}:{self.job}"

    def _outcome_name(self, state: JobState, partition: int) -> str:
        return f"each2:done:{state.generation}:{partition}:{self.job}"

    def _delete_generation(self, generation: int, partitions: int) -> None:
        state = JobState(partitions, generation)
        session = self.client.session
        names = [name(state, p) for p in range(partitions) for name in (self._input_name, self._outcome_name)]
        drive(session.call_many([session.engine.drop(name) for name in names]))
