"""A member that can own partitions, and what it has asked for."""

from __future__ import annotations

from collections.abc import Collection
from typing import NamedTuple

NOBODY = 0xFFFF
"""Stands in place of an owner for a partition that has none."""


class Worker(NamedTuple):
    """A process that can own partitions."""

    # `name` stays the same when the process leaves the group and rejoins it. `id` is new for each join, and empty
    # while the process is away. Its partitions stay reserved for `grace_s` seconds after it has left. `owner`
    # identifies the process in status output.

    name: str
    id: str
    owner: str = ""
    weight: int = 1
    zone: str = ""
    grace_s: float = 0.0

    @property
    def called(self) -> str:
        """The display name of this process: its configured name if it has one, and otherwise ``owner``."""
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
        """Whether this process accepts the default distribution of partitions: it has neither requested a weight for
        its share nor declined any partition.
        """
        return self.weight is None and not self.declined

    def declining(self, partition: int) -> Preference:
        return self._replace(declined=tuple(sorted({*self.declined, partition})))

    def accepting(self, partitions: Collection[int]) -> Preference:
        return self._replace(declined=tuple(one for one in self.declined if one not in partitions))
