"""The speed-critical code of consistent hashing, in plain Python. `_kernel.c` implements the same in C.

Python imports the compiled module of this name if there is one, and this file otherwise. The same tests run on both.

Code that need not be fast has no C version. It is in `base`, `view` and the module of each algorithm.
"""

from array import array
from bisect import bisect_left
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from itertools import accumulate
from sys import byteorder
from typing import Any, Protocol, Self, cast

from ..errors import Misuse
from .hashing import MASK, Hasher, Key, key_bytes, xxh64

__all__ = [
    "NAME",
    "Finder",
    "Lookup",
    "Ring",
    "Table",
    "fill",
    "hash_key",
    "mix",
    "native",
    "own_methods",
    "points_of",
    "xxh64",
]

NAME = "python"


def hash_key(key: Key) -> int:
    """Return the XXH64 hash of a key."""
    if type(key) is str:  # text is the usual case, for which this is faster
        try:
            return xxh64(key.encode())
        except UnicodeEncodeError:
            pass  # `key_bytes` below raises a clearer error for this text
    return xxh64(key_bytes(key))


def mix(value: int) -> int:
    """Return the finalizer of SplitMix64. Each bit depends on all bits of ``value``, and no two values collide."""
    value = ((value ^ value >> 30) * 0xBF58476D1CE4E5B9) & MASK
    value = ((value ^ value >> 27) * 0x94D049BB133111EB) & MASK
    return value ^ value >> 31


def points_of(raw: bytes, start: int, stop: int) -> array[int]:
    """Return a node's points from ``start`` to ``stop - 1``: the XXH64 of its name and i as 4 little-endian bytes."""
    return array("Q", (xxh64(raw + number.to_bytes(4, "little")) for number in range(start, stop)))


class Finder(Protocol):
    """The core of an algorithm, which maps a key's hash to the slot of a node."""

    def find(self, key_hash: int) -> int:
        """Return the slot of the node for this hash."""
        ...


class Ring:
    """Points on a circle of 64-bit hashes. A key belongs to the owner of the first point at or after its hash."""

    __slots__ = ("guide", "owners", "points", "shift")

    def __init__(self, points: Iterable[int], owners: Iterable[int], names: Sequence[str | None]) -> None:
        # Equal points are ordered by the nodes' names, so that the order in which these were given does not matter.
        pairs = sorted(zip(points, owners, strict=True), key=lambda pair: (pair[0], names[pair[1]]))
        self._fill([point for point, _ in pairs], [owner for _, owner in pairs])

    def _fill(self, points: list[int], owners: list[int]) -> None:
        if not points:
            raise ValueError("a hash ring must have at least one point: add a node to it")
        bits = max(1, min(20, (len(points) - 1).bit_length()))
        self.points = points
        # After the last point, the ring begins again. So hashes beyond it belong to the owner of the first point.
        self.owners = owners + owners[:1]
        self.shift = 64 - bits
        # For the top bits of a hash, `guide` has the index in `points` at which the search starts.
        counts = [0] * ((1 << bits) + 1)
        for point in points:
            counts[(point >> self.shift) + 1] += 1
        self.guide = list(accumulate(counts))

    def find(self, key_hash: int) -> int:
        top = key_hash >> self.shift
        return self.owners[bisect_left(self.points, key_hash, self.guide[top], self.guide[top + 1])]

    def walk(self, key_hash: int) -> Iterator[int]:
        """Yield each slot once, in the order of the ring from ``key_hash`` on."""
        at = bisect_left(self.points, key_hash)
        size = len(self.points)
        seen: set[int] = set()
        for step in range(size):
            owner = self.owners[(at + step) % size]
            if owner not in seen:
                seen.add(owner)
                yield owner

    def changed(self, slot: int, added: Iterable[int], removed: Iterable[int], names: Sequence[str | None]) -> Self:
        """Return a copy in which the node in ``slot`` has gained and lost these points. Ties go by ``names``."""
        points = list(self.points)
        owners = self.owners[:-1]
        for point in removed:
            at = bisect_left(points, point)
            while points[at : at + 1] == [point] and owners[at] != slot:
                at += 1
            if points[at : at + 1] == [point]:
                del points[at], owners[at]
        for point in added:
            at = bisect_left(points, point)
            while points[at : at + 1] == [point] and cast(str, names[owners[at]]) < cast(str, names[slot]):
                at += 1
            points.insert(at, point)
            owners.insert(at, slot)
        ring = object.__new__(type(self))
        ring._fill(points, owners)
        return ring


@cache
def _warn_once() -> None:
    import logging

    logging.getLogger("holdfast.placement").warning(
        "the C extension for consistent hashing is missing: it could not be built when holdfast was "
        "installed. Keys map to the same nodes without it, but lookups are ten times slower, or a hundred "
        "times if the package xxhash is missing too"
    )


class Table:
    """All that a lookup needs: ``finder`` turns a key's hash into a slot, and ``names[slot]`` is its node."""

    __slots__ = ("finder", "hash", "hasher", "names", "state")

    is_native = False
    """Whether a detour around excluded nodes can run in C."""

    def __init__(self, finder: Finder | None, names: tuple[str | None, ...], hasher: Hasher | None, state: Any) -> None:
        _warn_once()
        self.finder = finder
        self.names = names
        self.hasher = hasher
        # The nodes' weights and zones.
        self.state = state
        self.hash: Callable[[Key], int] = hash_key if hasher is None else lambda key: hasher(key_bytes(key))

    def rank_by(self, detour: Finder | None) -> None:
        """Do nothing. The C version keeps the first ``detour`` that it gets, and finds replicas with it."""


class Lookup:
    """Distributes keys over nodes, and finds the node of a key."""

    # Another thread may replace the table, so each lookup reads this attribute only once.
    _table: Table

    def get_node(self, key: Key, *, exclude: Iterable[str] = ()) -> str:
        """Return the node to which ``key`` belongs. To skip some nodes, pass their names as ``exclude=``."""
        if exclude:
            return self._first_but(key, exclude)
        table = self._table
        if table.finder is None:
            raise self._refuse_empty()
        name = table.names[table.finder.find(table.hash(key))]
        assert name is not None
        return name

    def get_nodes(self, key: Key, n: int, *, exclude: Iterable[str] = (), allow_fewer: bool = False) -> list[str]:
        """Return the ``n`` distinct nodes that store the replicas of ``key``, with the primary first.

        Increasing ``n`` only appends nodes to the list. With most algorithms, adding or removing a node moves at most
        one replica of each key.

        The nodes are spread evenly over as many zones (such as data centers) as possible. A node without a zone counts
        as a zone of its own. Give zones similar sizes: if ``n`` is at least the number of zones, a zone's only node
        gets a replica of every key.

        ``exclude`` names nodes to skip, such as those that are down. Other nodes take their places, and the key's
        remaining nodes stay the same. Unknown names in ``exclude`` are ignored.

        Raises `Misuse` if fewer than ``n`` nodes are left. With ``allow_fewer``, it returns the nodes that are left,
        perhaps none.
        """
        return self._first_nodes(key, n, exclude, allow_fewer)

    def locate(self, keys: Iterable[Key], *, exclude: Iterable[str] = ()) -> list[str]:
        """Return the node to which each key belongs.

        All keys are looked up in the same set of nodes, even if another thread adds or removes nodes meanwhile.
        ``keys`` may also be a buffer of integers, such as a numpy array. ``exclude`` names nodes to skip, as in
        `get_node`.
        """
        table = self._table_but(exclude) if exclude else self._table
        names = table.names
        return [names[slot] for slot in self._slots(table, keys)]  # type: ignore[misc]

    def locate_slots(self, keys: Iterable[Key], *, exclude: Iterable[str] = ()) -> memoryview:
        """Return the slot of each key's node, as unsigned 32-bit integers that numpy can use without copying."""
        table = self._table_but(exclude) if exclude else self._table
        return memoryview(array("I", self._slots(table, keys)))

    def _slots(self, table: Table, keys: Iterable[Key]) -> Iterator[int]:
        if isinstance(keys, str | bytes):
            raise Misuse(
                f"locate() takes a collection of keys, not a single string; to look up one key, use get_node({keys!r})"
            )
        if table.finder is None:
            raise self._refuse_empty()
        return map(table.finder.find, map(table.hash, _each(keys)))

    def _first_but(self, key: Key, exclude: Iterable[str]) -> str:
        """Return the node that ``key`` is assigned to when the nodes in ``exclude`` are skipped."""
        raise NotImplementedError

    def _first_nodes(self, key: Key, n: int, exclude: Iterable[str], allow_fewer: bool) -> list[str]:
        """Check the arguments of `get_nodes`, and return its result."""
        raise NotImplementedError

    def _table_but(self, exclude: Iterable[str]) -> Table:
        """Return a table that gives each key the node that `_first_but` gives it."""
        raise NotImplementedError

    def _refuse_empty(self) -> Exception:
        """Return the exception to raise when a key is looked up while there are no nodes."""
        raise NotImplementedError


def fill(
    size: int, at: array[int], steps: array[int], slots: array[int], shares: Sequence[float] | None
) -> array[int] | None:
    """Return None, so that the caller builds Maglev's table in Python.

    In the C version, each node probes the table for free entries, starting at ``at[i]`` with the stride ``steps[i]``.
    """
    return None


def native(kind: str, *state: Any) -> Finder | None:
    """Return None, so that the caller uses its finder in Python. The C version returns a faster one."""
    return None


def own_methods(cls: type) -> None:
    """Do nothing. The C version replaces the lookup methods of ``cls`` with faster ones."""


def _each(keys: Iterable[Key]) -> Iterable[Key]:
    """Return the items of a flat buffer of integers, such as a numpy array, as ``int``. Other keys stay as they are."""
    try:
        view = memoryview(cast(Any, keys))
    except TypeError, ValueError, BufferError:
        return keys
    native_order = "<" if byteorder == "little" else ">"
    form = (view.format or "B").removeprefix("@").removeprefix("=").removeprefix(native_order)
    if view.ndim != 1 or len(form) != 1 or form not in "bBhHiIlLqQnN":
        return keys
    signed = {1: "b", 2: "h", 4: "i", 8: "q"}[view.itemsize]
    return memoryview(view.tobytes()).cast(signed if form.islower() else signed.upper())  # type: ignore[call-overload, no-any-return]
