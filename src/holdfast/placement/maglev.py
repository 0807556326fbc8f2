"""Maglev hashing (Eisenbud et al., "Maglev: a fast and reliable software network load balancer", 2016): a large table.

A key belongs to the node in the table's entry ``hash % size``. To fill the table, the nodes take turns, sorted by name.
At its turn a node gets the next free entry in its own permutation of the table. The permutation starts at ``XXH64(name)
% size``, and its steps are ``XXH64(name, seed 1) % (size - 1) + 1``. Nodes of lower weight skip some turns. All this is
as in Envoy.
"""

import math
from array import array
from collections.abc import Iterable, Iterator, Mapping
from heapq import heapreplace
from itertools import cycle, islice
from typing import ClassVar, override

from ..errors import Misuse, shown
from ._kernel import Finder, fill, native, xxh64
from .base import Placement
from .hashing import DEFAULT_HASH, is_whole
from .node import Node

MAX_SIZE = 1 << 26


class MaglevEntries:
    """Maglev's table. A hash modulo its size is the index of the entry that has the slot."""

    __slots__ = ("_entries", "_size")

    def __init__(self, entries: array[int]) -> None:
        self._entries = entries
        self._size = len(entries)

    def find(self, key_hash: int) -> int:
        return self._entries[key_hash % self._size]

    def native(self) -> Finder | None:
        return native("entries", self._entries)


class Maglev(Placement):
    """Assigns keys to nodes by Maglev hashing. A lookup reads one entry of a large table, however many nodes there are.

    When nodes change, some keys also move between other nodes. So the algorithm suits connections and caches, but not
    data that has to be copied.

    ``table_size`` must be a prime number. For even shares, it should be at least a hundred times the number of nodes.

    Each change of nodes refills the table, which is slow for a very large table. In `get_nodes`, each node after a
    key's first costs a pass over all nodes. With more than a few thousand nodes, or without the C extension, use
    `HashRing` for replicas.
    """

    algorithm: ClassVar[str] = "maglev"
    minimal: ClassVar[bool] = False
    options: ClassVar[tuple[str, ...]] = ("table_size",)

    def __init__(
        self,
        nodes: Iterable[str] | Mapping[str, float | Node] = (),
        *,
        table_size: int = 65537,
        hash: str = DEFAULT_HASH,
    ) -> None:
        if not is_whole(table_size) or not 2 <= table_size <= MAX_SIZE or not is_prime(table_size):
            raise Misuse(
                f"table_size must be a prime from 2 to {MAX_SIZE}, such as 65537 or 655373, not {shown(table_size)}"
            )
        self._table_size = table_size
        super().__init__(nodes, hash=hash)

    @property
    def table_size(self) -> int:
        """The number of entries in the table that Maglev hashing uses to map key hashes to nodes."""
        return self._table_size

    @override
    def _finder(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Finder:
        size = self._table_size
        if len(nodes) > size:
            enough = next(filter(is_prime, range(min(100 * len(nodes), MAX_SIZE - 1000), MAX_SIZE)))
            raise Misuse(
                f"a Maglev hash table of size {size} is too small for {len(nodes)} nodes: give table_size={enough}"
            )
        slots = {name: slot for slot, name in enumerate(names) if name is not None}
        order = sorted(slots)
        shares = dict(zip(nodes, self._shares(nodes), strict=True))
        return MaglevEntries(_filled(size, order, [slots[name] for name in order], [shares[name] for name in order]))

    @override
    def _shares(self, nodes: Mapping[str, Node]) -> list[float]:
        _, exponent = math.frexp(max((node.weight for node in nodes.values()), default=1.0))
        # The sum of very large weights could overflow, so scale them down.
        weights = [math.ldexp(node.weight, -exponent) for node in nodes.values()]
        total = math.fsum(weights)
        return [weight / total for weight in weights]


def _filled(size: int, order: list[str], slots: list[int], shares: list[float]) -> array[int]:
    """Build the table. The lists have an item for each node: its name, its slot and its share of all weight."""
    at = array("I", [xxh64(name.encode(), 0) % size for name in order])
    steps = array("I", [xxh64(name.encode(), 1) % (size - 1) + 1 for name in order])
    are_equal = min(shares) == max(shares)
    entries = fill(size, at, steps, array("I", slots), None if are_equal else shares)
    if entries is None:  # there is no kernel in C
        turns = cycle(range(len(shares))) if are_equal else _turns(shares, size)
        entries = array("I", _fill(size, list(at), list(steps), slots, turns))
    return entries


def _turns(shares: list[float], size: int) -> Iterator[int]:
    """Yield the index of the node whose turn it is. The heaviest has a turn in each round, and the others skip some."""
    largest = max(shares)
    due = [(1, index) for index in range(len(shares))]  # a heap of each node's next round
    reached = [0.0] * len(shares)
    while True:
        this_round, index = due[0]
        yield index
        target = reached[index] + largest
        share = shares[index]
        reached[index] = target
        next_round = size + 1 if target > size * share else max(this_round, math.ceil(target / share) - 2) + 1
        while next_round * share < target and next_round <= size:
            next_round += 1
        heapreplace(due, (next_round, index))


def _fill(size: int, at: list[int], steps: list[int], slots: list[int], turns: Iterator[int]) -> list[int]:
    free = -1
    entries = [free] * size
    for turn in islice(turns, size):
        place = at[turn]
        step = steps[turn]
        while entries[place] != free:
            place += step
            if place >= size:
                place -= size
        entries[place] = slots[turn]
        at[turn] = place
    return entries


def is_prime(number: int) -> bool:
    return number > 1 and all(number % divisor for divisor in range(2, math.isqrt(number) + 1))
