"""Consistent hashing on a ring, with virtual nodes (Karger et al., "Consistent hashing and random trees", 1997).

Every node has many points on a circle of 2**64 hashes, and a key belongs to the first point at or after its own hash.
The docstring of `HashRing` has the exact rules.

A node's points do not depend on other nodes. So when a node changes, keys move only to it or away from it.
"""

from array import array
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import cache
from itertools import islice, pairwise
from typing import ClassVar, cast, override

from .._lazy_imports import import_gate
from ..errors import Misuse
from ._kernel import Finder, Ring, Table, points_of
from .base import Placement, SlotChange
from .hashing import DEFAULT_HASH, check_whole
from .node import Node
from .view import ChangedArc, PlacementView

LAST = (1 << 64) - 1
"""The highest hash."""
MAX_POINTS = 1 << 20
"""The most points that one node may have."""
MAX_RING_POINTS = 1 << 24
"""The most points that a ring may have in all. It then needs about 500 MB while it is built."""
USUAL_POINTS = 160
"""The points of a node of weight 1, by default."""
SMALL_WEIGHT = 0.25
"""With the usual points, the shares of nodes below this weight vary over twice as much as at weight 1."""


class HashRing(Placement):
    """A consistent hash ring, which assigns keys to nodes.

    ``nodes`` are names, or a mapping from names to weights or to `Node` objects. The order of the nodes does not
    matter. Keys are text, bytes, integers or UUIDs. When a node is added, removed or reweighted, keys move only to or
    from that node.

    ``points`` is the number of points (virtual nodes) on the ring for a node of weight 1. With more points, the nodes'
    shares are more even, but the ring needs more memory. A ring has at most 2**24 points, which is about 100,000 nodes
    by default.

    A node gets ``points`` times its weight, so keep the weights near 1 or above. If most are so small that the shares
    become uneven, the logger ``holdfast.placement`` warns, and suggests a value for ``points``. Changing ``points``, or
    scaling all weights by one factor, moves keys. If the ring already places data, multiply the weights instead of
    ``points``, and move the data with a `plan`.

    Keep the default ``hash``. With ``"fnv1a_64"``, the shares are uneven, and a warning is logged.

    Lookups take no lock: each sees the nodes before or after a change, never a mixture. Wrong arguments raise `Misuse`.

    **Specification for other languages.** With the default hash function, these rules give the same placement:

    1. A node has ``round(points * weight)`` points, rounded half to even. It has from 1 to ``2**20`` points.
    2. Point i, counted from 0, is the XXH64 with seed 0 of the node's name in UTF-8, followed by i as four
       little-endian bytes. Hashes are unsigned.
    3. A key's hash is its XXH64 with seed 0. Text is hashed as UTF-8, and an integer as its decimal text.
    4. A key belongs to the first point at or after its hash. After the last point comes the first one.
    5. If two points are equal, the node whose name sorts first wins.

    Check your implementation against the test vectors in ``tests/placement/ring_golden.json``.
    """

    algorithm: ClassVar[str] = "ring"
    options: ClassVar[tuple[str, ...]] = ("points",)

    def __init__(
        self,
        nodes: Iterable[str] | Mapping[str, float | Node] = (),
        *,
        points: int = USUAL_POINTS,
        hash: str = DEFAULT_HASH,
    ) -> None:
        hint = "it is the number of virtual nodes that each node gets on the hash ring"
        check_whole("points", points, 1, MAX_POINTS, hint=hint)
        self._points = points
        self._has_warned = False
        super().__init__(nodes, hash=hash)
        if hash == "fnv1a_64":
            warn_of_uneven_hash(type(self).__name__, hash)

    @property
    def points(self) -> int:
        """The number of points that a node of weight 1 has on the hash ring."""
        return self._points

    @override
    def arcs(self, n: int = 1) -> list[tuple[int, tuple[str, ...]]]:
        table = self._table
        nodes: Mapping[str, Node] = table.state.nodes
        if not nodes:
            raise self._refuse_empty()
        hint = "n is how many nodes to return for each range of hashes"
        check_whole("n", n, 1, len(nodes), most_is="the number of nodes", hint=hint)
        owners: dict[int, str] = {}
        for name in sorted(nodes):
            # Of equal points, the first name wins.
            for point in self._node_points(name, 0, self._share(nodes[name])):
                owners.setdefault(point, name)
        points = sorted(owners)
        arcs: list[tuple[int, tuple[str, ...]]] = [(point, (owners[point],)) for point in points]
        if n > 1:
            arcs = [(point, self._nodes_at(table, point, n)) for point in points]
        # The hashes after the last point wrap around to the first point.
        return arcs if points[-1] == LAST else [*arcs, (LAST, arcs[0][1])]

    def _nodes_at(self, table: Table, key_hash: int, n: int) -> tuple[str, ...]:
        """Return the first ``n`` nodes of a hash, or all nodes if there are fewer."""
        if n == 1:
            return (cast(str, table.names[cast(Ring, table.finder).find(key_hash)]),)
        return tuple(islice(self._spread(table, lambda part: self._order(part, key_hash)), n))

    @override
    def _changed_arcs(self, after: PlacementView, replicas: int) -> Iterator[ChangedArc]:
        # A hash has the same nodes in both rings unless one of its nodes has changed. Going backwards from a point of
        # a node, other nodes come before that node, and it cannot return among the replicas before its previous point.
        # So it is enough to go backwards from each point of a changed node, until no replica is a changed node.
        old = self._table
        new = after._table
        changed = {name for name, _ in old.state.nodes.items() ^ new.state.nodes.items()}
        # The hashes after the last point continue the first range, so the search also goes backwards from `LAST`.
        starts = {LAST}
        for name in changed:
            share = max(self._share(table.state.nodes[name]) for table in (old, new) if name in table.state.nodes)
            starts.update(self._node_points(name, 0, share))
        old_points = cast(Ring, old.finder).points
        new_points = cast(Ring, new.finder).points
        for previous_start, last in pairwise([-1, *sorted(starts)]):
            arcs: list[ChangedArc] = []
            while last > previous_start:
                old_nodes = self._nodes_at(old, last, replicas)
                new_nodes = self._nodes_at(new, last, replicas)
                if changed.isdisjoint(old_nodes + new_nodes):
                    break
                previous = max(_point_before(old_points, last), _point_before(new_points, last))
                if old_nodes != new_nodes:
                    arcs.append(ChangedArc(previous + 1, last, old_nodes, new_nodes))
                last = previous
            yield from reversed(arcs)

    @property
    @override
    def _deciding_options(self) -> tuple[str, ...]:
        # The fingerprint has each node's number of points, so the option `points` adds nothing.
        return ()

    @override
    def _finder(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Finder:
        self._check_size(nodes)
        points = array("Q")
        owners = array("I")
        for slot, name in enumerate(names):
            if name is not None:
                of_node = self._node_points(name, 0, self._share(nodes[name]))
                points += of_node
                owners += array("I", (slot,)) * len(of_node)
        return Ring(points, owners, names)

    @override
    def _part_of(self, table: Table, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Table:
        return self._state_of(names, nodes, self._finder(names, nodes))

    @override
    def _next(self, names: tuple[str | None, ...], nodes: Mapping[str, Node], old: Table, change: SlotChange) -> Finder:
        before = 0 if change.old is None else self._share(change.old)
        after = 0 if change.new is None else self._share(change.new)
        if after > before:
            self._check_size(nodes)
        # At most one of these two ranges has points.
        added = self._node_points(change.name, before, after)
        removed = self._node_points(change.name, after, before)
        return cast(Ring, old.finder).changed(change.slot, added, removed, names)

    @override
    def _restore(self, names: tuple[str | None, ...], nodes: dict[str, Node]) -> None:
        super()._restore(names, nodes)
        self._warn_if_lopsided(nodes)

    @override
    def _publish(self, old: Table, names: tuple[str | None, ...], nodes: dict[str, Node], change: SlotChange) -> None:
        super()._publish(old, names, nodes, change)
        if change.new is not None and change.new.weight < SMALL_WEIGHT:
            self._warn_if_lopsided(nodes)

    def _warn_if_lopsided(self, nodes: Mapping[str, Node]) -> None:
        """Warn if small weights leave most nodes with few points. A few light nodes, such as canaries, are normal."""
        if self._has_warned or len(nodes) < 2:
            return
        weights = sorted(node.weight for node in nodes.values())
        median = weights[len(weights) // 2]
        if median < SMALL_WEIGHT and self._points * median < USUAL_POINTS * SMALL_WEIGHT:
            self._has_warned = True
            warn_of_small_weights(_remedy(weights, median, self._points))

    def _check_size(self, nodes: Mapping[str, Node]) -> None:
        """Raise `Misuse` if the hash ring would have too many points."""
        # Rounding adds at most one point for each node. This bound is quicker to compute than the exact number.
        upper_bound = self._points * sum(node.weight for node in nodes.values()) + len(nodes)
        if upper_bound > MAX_RING_POINTS:
            total = sum(map(self._share, nodes.values()))
            if total > MAX_RING_POINTS:
                raise Misuse(
                    f"the hash ring is too large: with points={self._points}, its {len(nodes):,} nodes and "
                    f"their weights make {total:,} points (virtual nodes), but a ring has {MAX_RING_POINTS:,} "
                    "at most: use fewer points, or scale all weights down. If the ring already places data, either "
                    "change moves keys"
                )

    def _node_points(self, name: str, start: int, stop: int) -> array[int]:
        """Return the points of the node ``name`` from ``start`` to ``stop - 1``."""
        raw = name.encode()
        hasher = self._hasher
        if hasher is None:
            return points_of(raw, start, stop)
        return array("Q", (hasher(raw + index.to_bytes(4, "little")) for index in range(start, stop)))

    @override
    def _share(self, node: Node) -> int:
        return max(1, round(self._points * node.weight))

    @override
    def _checked_weight(self, given: object, name: str) -> float:
        weight = super()._checked_weight(given, name)
        if weight > MAX_POINTS / self._points:
            raise Misuse(
                f"the weight {weight:g} of node {name!r} with points={self._points} would give it more than "
                f"{MAX_POINTS} points on the hash ring: use fewer points, or divide all weights by the same number. "
                "If the ring already places data, either change moves keys"
            )
        return weight

    @override
    def _described_size(self) -> str:
        total = sum(self._share(node) for node in self._table.state.nodes.values())
        return f"{len(self)} nodes, {total} points"


def _point_before(points: Sequence[int], key_hash: int) -> int:
    """Return the highest of the sorted ``points`` below ``key_hash``, or -1."""
    index = bisect_left(points, key_hash)
    return points[index - 1] if index else -1


def _remedy(weights: Sequence[float], median: float, points: int) -> str:
    """Return advice that gives a node of the ``median`` weight about the usual points, within the limits of a ring."""
    # Two digits are exact enough, and easy to type.
    enough = float(f"{USUAL_POINTS / median:.2g}")
    fits = enough * max(weights) <= MAX_POINTS and enough * sum(weights) + len(weights) <= MAX_RING_POINTS
    if not fits:
        return "use Rendezvous or Maglev, which take weights of any size"
    if enough > MAX_POINTS:
        return f"multiply all weights by {enough / points:.0f}"
    return f"pass points={enough:.0f}"


@cache
def warn_of_small_weights(remedy: str) -> None:
    """Log, once in a process for each remedy, that a ring's nodes have too few points."""
    with import_gate.importing():
        import logging

    logging.getLogger("holdfast.placement").warning(
        "HashRing spreads keys unevenly with such small weights: a node gets points= times its weight, so most nodes "
        "have few points on the ring. For new data, %s. If the ring already places data, that change moves keys",
        remedy,
    )


@cache
def warn_of_uneven_hash(algorithm: str, hash: str) -> None:
    """Log, once in a process, that a ring's points come from a hash function that puts them close together."""
    with import_gate.importing():
        import logging

    logging.getLogger("holdfast.placement").warning(
        "%s spreads keys unevenly with the hash %s: a node may get twice its share, or more. For new data, leave "
        "hash= at its default. If the ring already places data, another hash would move nearly all keys",
        algorithm,
        hash,
    )
