"""Describes each process in a group that divides partitions of work among its members.

`Worker` says who the process is. `Preference` says how large a share it wants, and which partitions it refuses.
"""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

NOBODY = 0xFFFF
"""Stands in place of an owner for a partition that has none."""


class Worker(NamedTuple):
    """One process in a group that splits its work into numbered partitions, and assigns each to one process."""

    # A stable name that identifies the process, even after it leaves the group and rejoins.
    name: str
    # An id that is new each time the process joins the group. It is empty if the process has left, but its partitions
    # are still reserved for it.
    id: str
    # A label for this worker in status output, such as its host name and process id.
    owner: str = ""
    weight: int = 1
    zone: str = ""
    # How many seconds the partitions of a process stay reserved for it after it has left the group.
    grace_s: float = 0.0

    @property
    def called(self) -> str:
        """The name to show for this process: the name that the user chose, or else ``owner``,
        which is usually "host:pid".
        """
        return self.owner if self.name == self.id else self.name


class Preference(NamedTuple):
    """One process's preferences about the partitions assigned to it: the relative size of its share, and the
    partitions that it refuses to own.
    """

    # `member` is the id of the process. `weight`, unless it is None, replaces the weight that the process gave when it
    # joined. `declined` lists the partitions that it cannot handle.

    member: str
    weight: int | None = None
    declined: tuple[int, ...] = ()

    @property
    def is_empty(self) -> bool:
        """Whether a process has left its preferences for partitions at their defaults: it has set no ``weight``,
        and refuses no partitions.
        """
        return self.weight is None and not self.declined

    def declining(self, partition: int) -> Preference:
        return self._replace(declined=tuple(sorted({*self.declined, partition})))

    def accepting(self, partitions: Collection[int]) -> Preference:
        return self._replace(declined=tuple(one for one in self.declined if one not in partitions))
