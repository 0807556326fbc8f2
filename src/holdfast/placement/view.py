"""The read-only methods that all algorithms share.

Each algorithm finds a key's first node. This file finds the replicas, with `zones`, and skips excluded nodes. It also
orders a key's remaining nodes, unless the algorithm has its own order.
"""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from itertools import islice
from types import MappingProxyType
from typing import Any, ClassVar, NamedTuple, cast, override

from ..errors import Misuse, Unsupported, shown
from ._kernel import Finder, Lookup, Table, native, xxh64
from .data import VERSION, checked_exclude, node_data
from .hashing import Key, is_whole, key_bytes
from .node import Node
from .scores import Scores
from .zones import Zones


class SmallZones(NamedTuple):
    """The small zones of a placement, and a table of their nodes alone. A lookup finds these nodes there at once."""

    zones: Zones
    table: Table | None


class ChangedArc(NamedTuple):
    """A range of hashes, both ends included, with the nodes of its keys before and after a change."""

    first: int
    last: int
    old: tuple[str, ...]
    new: tuple[str, ...]


class Detour(NamedTuple):
    """A table whose finder, in C, skips the ``excluded`` nodes."""

    excluded: frozenset[str]
    table: Table


class _SlotIsHash:
    """The finder for a table whose hash function returns a key's slot."""

    def find(self, key_hash: int) -> int:
        return key_hash


@dataclass(slots=True)
class PlacementState:
    """The nodes of a placement, and their zones."""

    nodes: Mapping[str, Node]
    zones: Zones | None
    """None if no node has a zone."""
    small: SmallZones | None = None
    """None until the small zones are first needed."""
    scores: Scores | None = None
    """The rendezvous scores that order a key's replicas. None until they are first needed."""
    detour: Detour | None = None
    """The latest detour. It takes a pass over all nodes to make one, and an outage lasts for many batches."""
    has_tried_ranking: bool = False
    """Whether `_rank_in_c` has seen the table. It takes a pass over all nodes, so it waits for `get_nodes`."""


class PlacementView(Lookup):
    """A read-only mapping from keys to the nodes that they belong to.

    Lookups need no lock. If the set of nodes changes meanwhile, a lookup sees either the old set or the new one, never
    a mixture.
    """

    algorithm: ClassVar[str]
    """The name of the algorithm in stored data and on the command line."""
    weighted: ClassVar[bool] = True
    """Whether nodes may have weights."""
    removes_any: ClassVar[bool] = True
    """Whether this algorithm allows removing any node. If False, only the most recently added node can be removed."""
    minimal: ClassVar[bool] = True
    """Whether this algorithm moves as few keys as possible: when a node is added or removed, keys move
    only to or from that node.
    """
    ordered: ClassVar[bool] = False
    """Whether the order in which nodes were added and removed affects which nodes a key is assigned to."""
    options: ClassVar[tuple[str, ...]] = ()
    """The algorithm's own arguments, such as "capacity". Each is also an attribute."""
    history: ClassVar[tuple[str, ...]] = ()
    """The fields of the saved data that record the order of changes, if that matters."""

    _hash: str

    @override
    def _first_nodes(self, key: Key, n: int, exclude: Iterable[str], allow_fewer: bool) -> list[str]:
        if not is_whole(n):
            raise Misuse(f"n must be a whole number (how many nodes to return for the key), not {shown(n)}")
        table = self._table
        state: PlacementState = table.state
        excluded = checked_exclude(exclude) if exclude else frozenset[str]()
        left = len(state.nodes) - sum(name in state.nodes for name in excluded)
        if allow_fewer and n > left:
            if not left:
                key_bytes(key)  # raises for a bad key
                return []
            n = left
        if not state.nodes:
            raise self._refuse_empty()
        if not left:
            raise _refuse_all_excluded()
        if not 1 <= n <= left:
            without = " that are not excluded" if excluded else ""
            raise Misuse(
                f"n must be from 1 to {left}, not {shown(n)}: ask for at least one node for the key, and at "
                f"most the number of nodes{without}, which is {left}; allow_fewer=True returns as many as there are"
            )
        if not state.has_tried_ranking:
            # Another thread may do this at the same time, but makes an equal finder.
            state.has_tried_ranking = True
            _rank_in_c(table)
        return list(islice(self._preference(table, key, excluded), n))

    def iterate_nodes(self, key: Key) -> Iterator[str]:
        """Yield all nodes in the order in which they get copies of ``key``, the primary first."""
        table = self._table
        if table.finder is None:
            raise self._refuse_empty()
        return self._preference(table, key, frozenset())

    def arcs(self, n: int = 1) -> list[tuple[int, tuple[str, ...]]]:
        """Return the ring's ranges in ascending order, as pairs of the last hash and the ``n`` nodes of its keys.

        Algorithms other than `HashRing` raise `Unsupported`.
        """
        raise self._refuse_arcs()

    def _changed_arcs(self, after: PlacementView, replicas: int) -> Iterator[ChangedArc]:
        """Yield, in ascending order, the ranges whose nodes differ in ``after``, which has the same settings."""
        raise self._refuse_arcs()

    def _refuse_arcs(self) -> Unsupported:
        return Unsupported(
            f"{type(self).__name__} cannot list the ranges of hashes that each node stores (only HashRing can): to "
            "plan a data migration, list the keys with plan(after, keys=...), or pass them to `holdfast plan` on stdin"
        )

    def _order_of(self, table: Table, key: Key) -> Iterator[str]:
        return self._order(table, table.hash(key))

    def _order(self, table: Table, key_hash: int) -> Iterator[str]:
        return cast("Iterator[str]", map(table.names.__getitem__, self._walk(table, key_hash)))

    def _walk(self, table: Table, key_hash: int) -> Iterator[int]:
        """Yield the slots of all nodes in a key's order. A finder that has an order of its own has a ``walk``."""
        if walk := getattr(table.finder, "walk", None):
            return cast("Iterator[int]", walk(key_hash))
        assert table.finder is not None
        return self._then_by_scores(table, key_hash, (table.finder.find(key_hash),))

    def _then_by_scores(self, table: Table, key_hash: int, first: Iterable[int]) -> Iterator[int]:
        # Each key has its own order after the ``first`` slots, so a failed node's keys spread evenly over the rest.
        seen: set[int] = set()
        for slot in first:
            seen.add(slot)
            yield slot
        for slot in _scores_of(table).walk(key_hash):
            if slot not in seen:
                yield slot

    def _preference(self, table: Table, key: Key, exclude: frozenset[str]) -> Iterator[str]:
        """Spread a key's order of nodes over the zones, and leave out the nodes in ``exclude``."""
        zones: Zones | None = table.state.zones
        if zones is None:
            order = self._order_of(table, key)
        else:
            order = self._spread(table, lambda part: self._order_of(part, key))
        if not exclude:
            return order
        order = (name for name in order if name not in exclude)
        # Leaving nodes out may have put two nodes of one zone next to each other, so spread the rest again.
        return order if zones is None else zones.spread_without(order, exclude)

    def _spread(self, table: Table, order_in: Callable[[Table], Iterator[str]]) -> Iterator[str]:
        """Spread a key's order of nodes over the zones. ``order_in`` returns that order in any table."""
        state: PlacementState = table.state
        if state.zones is None:
            return order_in(table)
        if state.small is None:
            # Another thread may do this at the same time, but gets an equal result.
            state.small = self._small_zones(table, state.zones)
        small = state.small
        # The small zones may differ much in size too, so their table has small zones of its own.
        small_spread = iter(()) if small.table is None else self._spread(small.table, order_in)
        return state.zones.spread(order_in(table), small.zones, small_spread)

    def _small_zones(self, table: Table, zones: Zones) -> SmallZones:
        nodes = zones.small_nodes(table.state.nodes)
        names = tuple(name if name in nodes else None for name in table.names)
        part = self._part_of(table, names, nodes) if nodes else None
        return SmallZones(Zones({} if part is None else nodes), part)

    def _part_of(self, table: Table, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Table | None:
        """Return a table of only these ``nodes``, in which each key has them in the same order as in ``table``.

        ``names`` has None in the slots of the other nodes. Returns None if the algorithm cannot make such a table.
        """
        return None

    @override
    def _first_but(self, key: Key, exclude: Iterable[str]) -> str:
        return self.get_nodes(key, 1, exclude=exclude)[0]

    @override
    def _table_but(self, exclude: Iterable[str]) -> Table:
        table = self._table
        state: PlacementState = table.state
        excluded = frozenset(name for name in checked_exclude(exclude) if name in state.nodes)
        if not excluded:
            return table
        if len(excluded) == len(state.nodes):
            raise _refuse_all_excluded()
        if not table.is_native:
            return self._detour_in_python(table, excluded)
        # Another thread may replace the detour, so it is read only once.
        detour = state.detour
        if detour is None or detour.excluded != excluded:
            detour = state.detour = Detour(excluded, _detour_in_c(table, excluded))
        return detour.table

    def _detour_in_python(self, table: Table, excluded: frozenset[str]) -> Table:
        assert table.finder is not None
        find = table.finder.find

        # This takes the place of the hash function, because pymemcache's order of nodes needs the whole key.
        def slot_of(key: bytes) -> int:
            slot = find(table.hash(key))
            if table.names[slot] not in excluded:
                return slot
            return table.names.index(next(self._preference(table, key, excluded)))

        return Table(_SlotIsHash(), table.names, slot_of, None)

    @override
    def _refuse_empty(self) -> Misuse:
        return Misuse("there are no nodes: call add_node first")

    @property
    def nodes(self) -> Mapping[str, Node]:
        """A read-only snapshot of all nodes with their weights and zones, sorted by name."""
        return MappingProxyType(dict(sorted(self._table.state.nodes.items())))

    @property
    def slots(self) -> tuple[str | None, ...]:
        """The names of the nodes by slot. An empty slot holds None."""
        return self._table.names

    @property
    def hash(self) -> str:
        """The name of the hash function for keys."""
        return self._hash

    def __contains__(self, name: object) -> bool:
        return name in self._table.state.nodes

    def __len__(self) -> int:
        return len(self._table.state.nodes)

    @override
    def __repr__(self) -> str:
        if not hasattr(self, "_table"):
            # A debugger may call repr() although ``__init__`` has failed.
            return f"<{type(self).__name__}, not initialized>"
        return f"<{type(self).__name__} of {self._described_size()}, {self._hash}>"

    def _described_size(self) -> str:
        return f"{len(self)} nodes"

    def fingerprint(self) -> str:
        """Return a short hash of everything that determines which nodes a key is assigned to.

        Programs that get the same fingerprint find the same nodes for every key. The hash is not cryptographic, so it
        does not protect against deliberate tampering.
        """
        table = self._table
        nodes: Mapping[str, Node] = dict(sorted(table.state.nodes.items()))
        zones: dict[str, list[int]] = defaultdict(list)
        for index, node in enumerate(nodes.values()):
            if node.zone is not None:
                zones[node.zone].append(index)
        # A zone with one node, or with all, does not affect where replicas go, so it must not change the fingerprint.
        zone_numbers = {
            index: first + 1
            for first, *others in zones.values()
            if 0 < len(others) < len(nodes) - 1
            for index in (first, *others)
        }
        options = [(option, getattr(self, option)) for option in self._deciding_options]
        parts: list[object] = [self.algorithm, self._hash, options]
        parts += [
            (name, share, zone_numbers.get(index, 0))
            for index, (name, share) in enumerate(zip(nodes, self._shares(nodes), strict=True))
        ]
        parts += self._history_data(table).values()
        return f"{xxh64(repr(parts).encode(errors='surrogatepass'), 0):016x}"

    def to_dict(self) -> dict[str, Any]:
        """Return the nodes and hashing settings as a dict that can be saved as JSON or TOML. `from_dict` reads it back.

        `Jump`, `Choose` and `Anchor` depend on the order in which nodes were added and removed, so programs must share
        them in this form instead of as a list of names.
        """
        table = self._table
        nodes = {name: node_data(node) for name, node in sorted(table.state.nodes.items())}
        data: dict[str, Any] = {"version": VERSION, "algorithm": self.algorithm, "hash": self._hash}
        data |= {option: getattr(self, option) for option in self.options}
        return {**data, **self._history_data(table), "nodes": nodes}

    @property
    def _deciding_options(self) -> tuple[str, ...]:
        """The options that are part of the fingerprint."""
        return self.options

    def _share(self, node: Node) -> object:
        """Return what the algorithm makes of a node's weight, such as a number of points."""
        return float(node.weight)

    def _shares(self, nodes: Mapping[str, Node]) -> Iterable[object]:
        return map(self._share, nodes.values())

    def _history_data(self, table: Table) -> dict[str, Any]:
        return {"slots": list(table.names)} if self.ordered else {}


def _scores_of(table: Table) -> Scores:
    state: PlacementState = table.state
    if state.scores is None:
        # Another thread may compute the scores at the same time, but gets equal ones.
        state.scores = Scores(table.names, state.nodes)
    return state.scores


def _rank_in_c(table: Table) -> None:
    """Let the kernel find the replicas of later keys by itself, if it can."""
    state: PlacementState = table.state
    # The kernel would read a key's order until it reaches a small zone, which `PlacementView._spread` avoids.
    has_small_zones = state.zones is not None and bool(state.zones.small_nodes(state.nodes))
    if table.is_native and not has_small_zones:
        scores = None if hasattr(table.finder, "walk") else _scores_of(table).native()
        table.rank_by(_detour_finder(table, scores, frozenset()))


def _detour_in_c(table: Table, excluded: frozenset[str]) -> Table:
    finder = _detour_finder(table, _scores_of(table).native(), excluded)
    # The state keeps this table. A reference back would keep a replaced ring in memory until the next collection.
    return Table(finder, table.names, table.hasher, None)


def _detour_finder(table: Table, scores: Finder | None, excluded: frozenset[str]) -> Finder | None:
    zones: Zones | None = table.state.zones
    is_excluded = [name in excluded for name in table.names]
    zone_of = None if zones is None else zones.numbers(table.names)
    widths = None if zones is None else zones.widths()
    return native("detour", table, scores, is_excluded, zone_of, widths)


def _refuse_all_excluded() -> Misuse:
    return Misuse(
        "cannot look up which node stores the key, because every node is excluded: remove at least one node "
        "from exclude="
    )
