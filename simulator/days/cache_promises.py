"""Says which value a cache must return, from the day's writes and events alone. It never looks into a node.

* **Read-back.** A write is *calm* if one list is in use, and nothing has happened for `CALM_S`. Every process reads a
  calm write, until the next event on the key's servers.
* **Survival.** If both of the key's nodes took a calm write, it is still read after any events on one of them, and
  after an edit that keeps the other one. This ends when no server is left that the last repair has filled.
* **Repair.** Once all servers have been up for `REPAIR_S` beside a process with ``keep=True``, each write that a node
  has kept counts as a calm one on both nodes. So a deleted value does not return, even if that node fails next.

A process with ``keep=False`` may skip a node until its own calls have shown that the node is back. Its calls on that
node's keys are not calm until then. No other read is judged, except that its value must have been written to that key.
"""

from collections.abc import Callable, Collection
from dataclasses import dataclass, field

CALM_S = 5.0
"""After this long, a client asks a node again that had failed."""


@dataclass
class Write:
    """The latest write of a key. A ``value`` of None is a deletion."""

    value: bytes | None
    keepers: set[str] = field(default_factory=set[str])
    """The nodes that have the write."""
    is_on_each_keeper: bool = True
    """If not, the write is only known to be on one of them."""
    undisturbed: set[str] = field(default_factory=set[str])
    """The nodes that have had the write ever since, and have always answered."""
    missed_by: set[str] = field(default_factory=set[str])
    """The nodes that were away, and may answer with an older value until the repair."""

    def lose(self, servers: Collection[str]) -> None:
        if not self.is_on_each_keeper and not self.keepers.isdisjoint(servers):
            self.keepers.clear()
        self.keepers.difference_update(servers)
        self.undisturbed.difference_update(servers)


class Promises:
    """The latest write of each key, and what has happened to its nodes since."""

    def __init__(self) -> None:
        self._writes: dict[str, Write] = {}
        self._emptied: set[str] = set()  # the servers that were added or have lost data since the last repair

    def written(self, key: str, value: bytes | None, nodes: set[str], away: Collection[str], *, is_calm: bool) -> None:
        keepers = nodes.difference(away)
        undisturbed = set(keepers) if is_calm else set[str]()
        self._writes[key] = Write(value, keepers, is_calm, undisturbed, missed_by=nodes - keepers)

    def forget(self, key: str) -> None:
        """Promise nothing about a key, as after a write that has failed."""
        self._writes.pop(key, None)

    def forget_all(self) -> None:
        self._writes.clear()

    def due(self, key: str, nodes: set[str], away: Collection[str]) -> Write | None:
        """Return the write that a read from ``nodes`` must find, or None if nothing is promised."""
        write = self._writes.get(key)
        if write is None or write.undisturbed.isdisjoint(nodes) or write.missed_by.difference(away):
            return None
        return write

    def interrupted(self, servers: Collection[str]) -> None:
        for write in self._writes.values():
            write.undisturbed.difference_update(servers)

    def lost(self, servers: Collection[str], listed: Collection[str]) -> None:
        self._emptied.update(servers)
        if self._emptied.issuperset(listed):
            self.forget_all()  # no node may be left to fill the others, and then the cache is founded anew
        for write in self._writes.values():
            write.lose(servers)

    def evicted(self, servers: Collection[str], nodes_of: Callable[[str], set[str]]) -> None:
        """Note an eviction. It shows in no marker, and no repair undoes it, so one node's is enough for a miss."""
        self._writes = {key: write for key, write in self._writes.items() if nodes_of(key).isdisjoint(servers)}

    def added(self, servers: Collection[str]) -> None:
        self._emptied.update(servers)

    def moved(self, nodes_of: Callable[[str], set[str]]) -> None:
        for key, write in self._writes.items():
            write.lose(write.keepers - nodes_of(key))

    def repaired(self, nodes_of: Callable[[str], set[str]]) -> None:
        self._emptied.clear()
        kept = {key: write.value for key, write in self._writes.items() if write.keepers}
        self._writes = {}
        for key, value in kept.items():
            self.written(key, value, nodes_of(key), (), is_calm=True)
