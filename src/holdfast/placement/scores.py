"""Computes the scores for rendezvous hashing (Thaler and Ravishankar, 1998). Every node gets a score for a key, and the
node with the lowest score gets the key.

The score is ``-log2(u) / weight`` (Schindelhauer and Schomaker, 2005). Here u is a
pseudo-random number between 0 and 1:

    u = mix(hash of the key ^ XXH64(name of the node)) / 2**64

``mix`` is the finalizer of SplitMix64.

The scores are the same on all machines and in all programming languages. The logarithm is interpolated linearly from a
table, in 64-bit integers. Only the final division uses IEEE doubles. Rounding never causes extra keys to move, because
a node's score does not depend on the other nodes.
"""

from array import array
from collections.abc import Iterator, Mapping
from functools import cache
from heapq import heapify, heappop

from ._kernel import Finder, Table, native, xxh64
from .hashing import MASK
from .node import Node

BITS = 47
"""The number of fractional bits in the fixed-point logarithms from which rendezvous scores are computed.

The logarithms go up to 64, which is stored as 64 * 2**47 = 2**53. A double can hold all integers up to that exactly.
"""
LINES = 10
"""Sets the size of the lookup table for base-2 logarithms. The table divides the range from 1 to
2 into 2**LINES intervals.

Within an interval, the logarithm is interpolated linearly. The result is at most 2e-7 too low.
"""
# Logarithms are interpolated between the entries of a lookup table, using this many fraction bits. More would
# overflow a 64-bit multiplication.
_INTERPOLATION_BITS = BITS - LINES - 11

NATIVE_STEPS = 16
"""How many nodes of a key's order are found in C, each by a pass over all nodes. Python sorts the rest at once."""


@cache
def log2_table() -> tuple[int, ...]:
    """Return the logarithms of evenly spaced values from 1 to 2, in units of ``2**-BITS``."""
    # Floating-point results differ between machines, so this uses only integers.
    scale = 1 << 128
    logs = [0]
    for n in range(1 << LINES, 2 << LINES):
        # ln((n + 1) / n) = 2 * (x + x**3 / 3 + x**5 / 5 + …) where 1 / x = 2 * n + 1
        odd = 1
        power = scale // (2 * n + 1)
        total = 0
        while power:
            total += power // odd
            odd += 2
            power //= (2 * n + 1) ** 2
        logs.append(logs[-1] + 2 * total)
    return tuple((log << BITS) // logs[-1] for log in logs)


def minus_log2(value: int) -> int:
    """Return ``-log2(value / 2**64)`` in units of ``2**-BITS``. It is monotonic, and the same on all machines."""
    table = log2_table()
    value |= 1
    zeros = 64 - value.bit_length()
    value <<= zeros
    # After the leading 1, the first bits select a line of the table, and the next ones a place within that line.
    line = (value >> (63 - LINES)) & ((1 << LINES) - 1)
    rest = (value >> (63 - LINES - _INTERPOLATION_BITS)) & ((1 << _INTERPOLATION_BITS) - 1)
    return ((zeros + 1) << BITS) - table[line] - ((table[line + 1] - table[line]) * rest >> _INTERPOLATION_BITS)


class Scores:
    """Finds the node with the lowest score. If all weights are equal, that is the one with the highest hash."""

    __slots__ = ("_native_table", "_seeds", "_slots", "_weights")

    def __init__(self, by_slot: tuple[str | None, ...], nodes: Mapping[str, Node]) -> None:
        slots = {name: slot for slot, name in enumerate(by_slot) if name is not None}
        names = sorted(slots)
        weights = [nodes[name].weight for name in names]
        self._seeds = [xxh64(name.encode(), 0) for name in names]
        self._slots = [slots[name] for name in names]
        self._weights = weights if len(set(weights)) > 1 else None
        finder = native("best", array("Q", self._seeds), array("I", self._slots), self._weights, log2_table())
        self._native_table = None if finder is None else Table(finder, by_slot, None, None)

    def find(self, key_hash: int) -> int:
        numbers = self._numbers(key_hash)
        if self._weights is None:
            return self._slots[numbers.index(max(numbers))]
        return self._slots[min(self._ranked(numbers))[2]]

    def native(self) -> Finder | None:
        return None if self._native_table is None else self._native_table.finder

    def walk(self, key_hash: int) -> Iterator[int]:
        """Yield all slots in the key's order, best first."""
        found = 0
        for slot in self._walk_in_c(key_hash):
            found += 1
            yield slot
        if found == len(self._slots):
            return
        ranked = self._ranked(self._numbers(key_hash))
        heapify(ranked)
        for _ in range(found):
            heappop(ranked)
        while ranked:
            yield self._slots[heappop(ranked)[2]]

    def _walk_in_c(self, key_hash: int) -> Iterator[int]:
        """Yield the first `NATIVE_STEPS` slots in the key's order, or none if there is no kernel in C."""
        table = self._native_table
        if table is None or table.finder is None:
            return
        slot = table.finder.find(key_hash)
        yield slot
        is_passed = array("I", [0]) * len(table.names)
        for _ in range(min(NATIVE_STEPS, len(self._slots)) - 1):
            is_passed[slot] = 1
            detour = native("detour", table, table.finder, is_passed, None, None)
            assert detour is not None
            slot = detour.find(key_hash)
            yield slot

    def _ranked(self, numbers: list[int]) -> list[tuple[float, int, int]]:
        if self._weights is None:
            return [(0.0, -number, index) for index, number in enumerate(numbers)]
        return [
            (minus_log2(number) / weight, -number, index)
            for index, (number, weight) in enumerate(zip(numbers, self._weights, strict=True))
        ]

    def _numbers(self, key_hash: int) -> list[int]:
        numbers: list[int] = []
        add = numbers.append
        for value in self._seeds:
            # These lines repeat the function `mix`, because a call would double the time.
            value ^= key_hash
            value = ((value ^ value >> 30) * 0xBF58476D1CE4E5B9) & MASK
            value = ((value ^ value >> 27) * 0x94D049BB133111EB) & MASK
            add(value ^ value >> 31)
        return numbers
