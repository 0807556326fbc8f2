"""Keeps partitions for the threads and tasks that iterate over `Share.owned`, so that none moves during a batch.

A *reader* keeps each partition that an iteration has given it. The end of the iteration says nothing about the work,
since ``for lease in list(share.owned.values())`` has finished iterating before its first batch begins. So the reader
keeps the partitions until it shows that its round is over: it iterates afresh, waits for the share, or ends.

A task that is cancelled does so while a thread that it awaited may still work on its batch. It keeps the partitions
until that thread has ended.
"""

from collections.abc import Callable, ItemsView, Iterable, Iterator, KeysView, Mapping, ValuesView
from typing import Any, override

from ..._insides import executor_calls
from ..._insides.threads_and_tasks import ThreadOrTask
from ..locks.lease import LeaseBase
from .held import HeldPartition, OwnedLeases

KEEP_S = 30.0
"""How long readers keep a revoked partition, unless ``revoke_timeout_s`` is given. A reader may never come back."""

POLL_S = 0.1
"""How often a member checks whether the readers of a revoked partition have ended. No signal tells of that."""


class _KeptPartitions[L: LeaseBase]:
    """The partitions that one thread or task keeps."""

    def __init__(self) -> None:
        self.kept: set[HeldPartition[L]] = set()
        self.current: dict[object, HeldPartition[L]] = {}
        """The partition at which each unfinished iteration stands."""
        self.watch: executor_calls.CallWatch | None = None
        self.is_round_over = False
        """Whether the partitions are kept only for the threads that a cancellation has left running."""

    def has_running_threads(self) -> bool:
        return self.watch is not None and bool(self.watch.cut_off())

    def is_at_work(self, thread_or_task: ThreadOrTask) -> bool:
        return not (self.is_round_over or thread_or_task.has_ended()) or self.has_running_threads()


class Readers[L: LeaseBase]:
    """The readers of one member. Any thread or signal handler may use this, so it takes no mutex.

    ``may_begin`` says whether the application may begin a batch on a partition.
    """

    def __init__(
        self,
        thread_or_task: Callable[[], ThreadOrTask],
        may_begin: Callable[[HeldPartition[L]], bool],
        wake_member: Callable[[], None],
    ) -> None:
        self._thread_or_task = thread_or_task
        self._may_begin = may_begin
        self._wake_member = wake_member
        self._readers: dict[ThreadOrTask, _KeptPartitions[L]] = {}
        self.exempt: set[ThreadOrTask] = set()
        """The threads and tasks whose iterations keep nothing: the caller of `Share.run`, since a step keeps only its
        own partition, and the member's loop, which calls hooks and must not wait for itself.
        """

    def iterate(self, partitions: Iterable[HeldPartition[L]]) -> Iterator[int]:
        """Yield the numbers of the ``partitions`` on which a batch may begin, and keep them for the caller."""
        thread_or_task = self._thread_or_task()
        reader = _KeptPartitions[L]() if thread_or_task in self.exempt else self._reader_of(thread_or_task)
        reader.is_round_over = False
        if not reader.has_running_threads():
            # An iteration inside a loop's body, as for a log line, must not hand over the partition of its batch.
            self._keep_only(reader, set(reader.current.values()))
            reader.watch = executor_calls.watch(thread_or_task)
        iteration = object()
        try:
            for held in partitions:
                if self._try_keep(reader, held):
                    reader.current[iteration] = held
                    yield held.partition
        finally:
            reader.current.pop(iteration, None)

    def end_round(self) -> None:
        """Let all partitions move that the calling thread or task has kept."""
        reader = self._readers.get(self._thread_or_task())
        if reader is not None:
            reader.current.clear()
            reader.is_round_over = True
            if not reader.has_running_threads():
                self._keep_only(reader, set())

    def kept_among(self, partitions: Iterable[HeldPartition[L]]) -> set[HeldPartition[L]]:
        """Return those of ``partitions`` that a reader keeps. A lease that has ended is not worth keeping."""
        readers = [
            reader for thread_or_task, reader in list(self._readers.items()) if reader.is_at_work(thread_or_task)
        ]
        return {
            held for held in partitions if not held.claim_state.ended and any(held in reader.kept for reader in readers)
        }

    def _reader_of(self, thread_or_task: ThreadOrTask) -> _KeptPartitions[L]:
        if thread_or_task not in self._readers:  # a server may iterate in a new thread or task for each request
            for other, reader in list(self._readers.items()):
                if other.has_ended() and not reader.has_running_threads():
                    self._readers.pop(other, None)
            self._readers.setdefault(thread_or_task, _KeptPartitions())
        return self._readers[thread_or_task]

    def _try_keep(self, reader: _KeptPartitions[L], held: HeldPartition[L]) -> bool:
        """Keep a partition and return True, unless no batch may begin on it."""
        # Without this first check, a busy loop would keep a revoked partition for a moment in each of its rounds.
        if not self._may_begin(held):
            return False
        # This keeps the partition, and then reads whether it is revoked. The member's loop revokes it, and then reads
        # whether it is kept. So either the partition stays, or the iteration skips it.
        reader.kept.add(held)
        return self._may_begin(held)

    def _keep_only(self, reader: _KeptPartitions[L], kept: set[HeldPartition[L]]) -> None:
        before = reader.kept
        reader.kept = kept
        if any(held.is_revoked for held in before - kept):
            self._wake_member()


class OwnedView[L: LeaseBase](Mapping[int, L]):
    """The snapshot that `Share.owned` returns. Iterating makes the caller a reader, and nothing else does."""

    __slots__ = ("_leases", "_readers")

    def __init__(self, leases: OwnedLeases[L], readers: Readers[L]) -> None:
        self._leases = leases
        self._readers = readers

    @override
    def __iter__(self) -> Iterator[int]:
        return self._readers.iterate(self._leases.partitions.values())

    def __reversed__(self) -> Iterator[int]:
        return self._readers.iterate(reversed(self._leases.partitions.values()))

    @override
    def __len__(self) -> int:
        return len(self._leases)

    @override
    def __getitem__(self, partition: int) -> L:
        return self._leases[partition]

    # `Mapping` would build these two on `__getitem__`, which also finds a lease that has ended.
    @override
    def __contains__(self, partition: object) -> bool:
        return partition in self._leases

    @override
    def get(self, partition: int, default: Any = None, /) -> Any:
        return self._leases.get(partition, default)

    # The views of a dict can be reversed, but those of `Mapping` cannot.
    @override
    def keys(self) -> KeysView[int]:
        return _OwnedKeys(self)

    @override
    def values(self) -> ValuesView[L]:
        return _OwnedValues(self)

    @override
    def items(self) -> ItemsView[int, L]:
        return _OwnedItems(self)

    @override
    def __eq__(self, other: object) -> bool:
        return self._leases == other

    __hash__ = None  # type: ignore[assignment]

    @override
    def __repr__(self) -> str:
        return repr(self._leases)

    def copy(self) -> dict[int, L]:
        return dict(self)

    def __or__(self, other: Mapping[int, L]) -> dict[int, L]:
        return {**self, **other}

    def __ror__(self, other: Mapping[int, L]) -> dict[int, L]:
        return {**other, **self}


class _OwnedKeys(KeysView[int]):
    _mapping: OwnedView[LeaseBase]

    def __reversed__(self) -> Iterator[int]:
        return reversed(self._mapping)


class _OwnedValues[L: LeaseBase](ValuesView[L]):
    _mapping: OwnedView[L]

    def __reversed__(self) -> Iterator[L]:
        return (self._mapping[partition] for partition in reversed(self._mapping))


class _OwnedItems[L: LeaseBase](ItemsView[int, L]):
    _mapping: OwnedView[L]

    def __reversed__(self) -> Iterator[tuple[int, L]]:
        return ((partition, self._mapping[partition]) for partition in reversed(self._mapping))
