"""Describes each process in a group that divides partitions of work among its members.

`Worker` says who the process is. `Preference` says how large a share it wants, and which partitions it refuses.
"""

from collections.abc import Collection
from typing import NamedTuple

NOBODY = 0xFFFF
"""Stands in place of an owner for a partition that has none."""


class Worker(NamedTuple):
    """One of several processes that share a workload. The workload is split into numbered
    partitions, each with one owner.
    """

    # The worker process's permanent name. It stays the same when the worker disconnects and comes back.
    name: str
    # A temporary id, which the worker process gets each time it joins the pool of workers. It is empty while the worker
    # is absent and its work is reserved for its return.
    id: str
    # A human-readable label for the worker process, usually "host:pid". It is shown in status output.
    owner: str = ""
    weight: int = 1
    zone: str = ""
    # When a worker process leaves, its work is reserved for this many seconds in case it comes back.
    grace_s: float = 0.0

    @property
    def called(self) -> str:
        """The name to show for this process: the name that the user chose, or else ``owner``,
        which is usually "host:pid".
        """
        return self.owner if self.name == self.id else self.name


class Preference(NamedTuple):
    """One process's wishes about its share of a workload: how large the share should be, and which
    pieces of work it refuses.
    """

    # The id of the worker process.
    member: str
    # The relative size of the worker's share of the work. None keeps the size that the worker started with.
    weight: int | None = None
    # The numbers of the pieces of work (partitions) that the worker refuses to take.
    declined: tuple[int, ...] = ()

    @property
    def is_empty(self) -> bool:
        """True if these worker settings are all at their defaults: ``weight`` is unset, and the
        ``declined`` list has no entries.
        """
        return self.weight is None and not self.declined

    def declining(self, partition: int) -> Preference:
        return self._replace(declined=tuple(sorted({*self.declined, partition})))

    def accepting(self, partitions: Collection[int]) -> Preference:
        return self._replace(declined=tuple(declined for declined in self.declined if declined not in partitions))
