"""Spreads a key's order of nodes over zones, in rounds: the first node of each zone, then the second, and so on."""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping
from itertools import count, islice, zip_longest

from .node import Node

SMALL_SHARE = 1 / 16
"""The lightest zones count as small while they have at most this share of all weight together."""

type Zone = tuple[str, ...]


class Zones:
    """The zones of some nodes."""

    __slots__ = ("by_size", "of_node", "sizes")

    def __init__(self, nodes: Mapping[str, Node]) -> None:
        # A node without a zone counts as a zone of its own. Its zone is a 2-tuple, so it can never equal
        # the 1-tuple of a named zone.
        self.of_node: dict[str, Zone] = {
            name: ("of its own", name) if node.zone is None else (node.zone,) for name, node in nodes.items()
        }
        self.sizes = Counter(self.of_node.values())
        """The number of nodes in each zone."""
        self.by_size = Counter(self.sizes.values())
        """The number of zones of each size. With it, a lookup need not look at every zone."""

    def small_nodes(self, nodes: Mapping[str, Node]) -> dict[str, Node]:
        """Return those of ``nodes`` that are in small zones, and so usually come late in a key's order."""
        weights: defaultdict[Zone, float] = defaultdict(float)
        for name, node in nodes.items():
            weights[self.of_node[name]] += node.weight
        weight_left = SMALL_SHARE * sum(weights.values())
        small: set[Zone] = set()
        for zone in sorted(weights, key=weights.__getitem__):
            weight_left -= weights[zone]
            if weight_left < 0:
                break
            small.add(zone)
        return {name: node for name, node in nodes.items() if self.of_node[name] in small}

    def numbers(self, names: tuple[str | None, ...]) -> list[int]:
        """Return a number for the zone of each node in ``names``, counted from 0. An empty slot gets 0."""
        number_of = {zone: number for number, zone in enumerate(self.sizes)}
        return [0 if name is None else number_of[self.of_node[name]] for name in names]

    def widths(self) -> list[int]:
        """Return the number of nodes in each round."""
        return list(_widths(self.by_size))

    def spread(self, order: Iterator[str], small: Zones, small_spread: Iterator[str]) -> Iterator[str]:
        """Yield all nodes of ``order`` in rounds.

        ``small`` are some of the zones, and ``small_spread`` yields their nodes alone, in the same rounds. They do not
        change the result, but save reading ``order`` until it reaches these nodes.
        """
        rounds = _Rounds(order, self.of_node)
        widths = zip_longest(_widths(self.by_size), _widths(small.by_size), fillvalue=0)
        for number, (width, small_width) in enumerate(widths):
            members = rounds.members(number)
            large_left = width - small_width
            small_passed = 0
            while large_left:
                name = next(members)
                yield name
                if name in small.of_node:
                    small_passed += 1
                else:
                    large_left -= 1
            # Only small zones are missing from this round. This reads their whole round, also if it yields none of it.
            yield from islice(small_spread, small_passed, small_width)

    def spread_without(self, order: Iterator[str], excluded: Iterable[str]) -> Iterator[str]:
        """Yield the nodes of ``order`` in rounds. ``order`` has all nodes but the ``excluded`` ones."""
        by_size = self.by_size.copy()
        losses = Counter(self.of_node[name] for name in excluded if name in self.of_node)
        for zone, lost in losses.items():
            by_size[self.sizes[zone]] -= 1
            by_size[self.sizes[zone] - lost] += 1
        rounds = _Rounds(order, self.of_node)
        for number, width in enumerate(_widths(by_size)):
            yield from islice(rounds.members(number), width)


class _Rounds:
    """A key's order of nodes, sorted into rounds. It is read only as far as needed: most callers want a few nodes."""

    __slots__ = ("_order", "_rounds", "_seen", "_zone_of")

    def __init__(self, order: Iterator[str], zone_of: Mapping[str, Zone]) -> None:
        self._order = order
        self._zone_of = zone_of
        self._seen: defaultdict[Zone, int] = defaultdict(int)
        self._rounds: defaultdict[int, list[str]] = defaultdict(list)

    def members(self, number: int) -> Iterator[str]:
        """Yield the nodes of a round. The caller must stop at the round's last node."""
        members = self._rounds[number]
        for index in count():
            while index >= len(members):
                name = next(self._order)
                zone = self._zone_of[name]
                self._rounds[self._seen[zone]].append(name)
                self._seen[zone] += 1
            yield members[index]


def _widths(by_size: Mapping[int, int]) -> Iterator[int]:
    """Yield the number of nodes in each round, from the number of zones of each size."""
    width = sum(by_size.values())
    for number in count():
        width -= by_size.get(number, 0)
        if not width:
            return
        yield width
