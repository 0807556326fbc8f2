"""Finds which data has to be copied between nodes when one placement becomes another."""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import islice
from typing import NamedTuple

from ..errors import Misuse, shown
from .hashing import Key, check_whole
from .node import Node
from .view import PlacementView

CIRCLE = 1 << 64
"""The number of possible 64-bit hash values, which is the size of the hash ring."""
CHUNK = 16_384
"""How many keys are looked up at once."""


class Move(NamedTuple):
    """An instruction to copy some data from one node (server) to another.

    Afterwards the node ``drop`` can delete its copy. If ``drop`` is None, no copy is deleted.
    """

    source: str
    target: str
    drop: str | None


type RangeMoves = tuple[int, int, tuple[Move, ...]]
"""The first and the last hash of a range, and how its data must be copied."""


def check_pair(before: PlacementView, after: PlacementView, replicas: int) -> None:
    """Raise `Misuse` if a placement has no nodes, ``replicas`` is out of range, or they differ in more than nodes."""
    old = _rules(before)
    new = _rules(after)
    different = [
        f"{rule} is {old.get(rule)!r} before and {new.get(rule)!r} after"
        for rule in old | new
        if old.get(rule) != new.get(rule)
    ]
    if different:
        raise Misuse(
            "cannot plan the data migration: the old and new assignments of keys to nodes have different "
            f"settings, so nearly every key would move: {'; '.join(different)}"
        )
    for placement, when in ((before, "before"), (after, "after")):
        if not len(placement):
            raise Misuse(
                f"cannot plan the data migration: there are no nodes {when} the change; at least one node is "
                "needed both before and after"
            )
    check_whole("replicas", replicas, 1, max(len(before), len(after)), most_is="the number of nodes")


def _rules(placement: PlacementView) -> dict[str, object]:
    # The ranges of a Redis Cluster describe its nodes, so they may differ.
    options = {option: getattr(placement, option) for option in placement.options if option != "ranges"}
    return {"algorithm": placement.algorithm, "hash": placement.hash, **options}


def key_moves[AnyKey: Key](
    before: PlacementView, after: PlacementView, keys: Iterable[AnyKey], replicas: int = 1
) -> Iterator[tuple[int, list[tuple[AnyKey, Move]]]]:
    """Yield for each batch of ``keys`` its size, and the ``(key, move)`` pairs that ``after`` calls for."""
    if isinstance(keys, str | bytes):
        raise Misuse(f"keys must be a collection of keys, not one key: write [{shown(keys)}]")
    remaining = iter(keys)
    zones = _zones(before, after)
    while chunk := list(islice(remaining, CHUNK)):
        if replicas == 1:
            pairs = zip(chunk, before.locate(chunk), after.locate(chunk), strict=True)
            moving = [(key, Move(old, new, old)) for key, old, new in pairs if old != new]
        else:
            old_copies = min(replicas, len(before))
            new_copies = min(replicas, len(after))
            moving = [
                (key, move)
                for key in chunk
                for move in _moves(before.get_nodes(key, old_copies), after.get_nodes(key, new_copies), zones)
            ]
        yield len(chunk), moving


def range_moves(before: PlacementView, after: PlacementView, replicas: int) -> Iterator[RangeMoves]:
    """Yield, in ascending order, the ranges of hashes whose data must be copied when the ring changes."""
    zones = _zones(before, after)
    # Adjacent arcs with the same moves are merged into one range.
    first = 0
    last = -1
    range_needs: tuple[Move, ...] = ()
    for arc in before._changed_arcs(after, replicas):  # pyright: ignore[reportPrivateUsage]
        moves = _moves(arc.old, arc.new, zones)
        if moves != range_needs or arc.first != last + 1:
            if range_needs:
                yield first, last, range_needs
            first = arc.first
            range_needs = moves
        last = arc.last
    if range_needs:
        yield first, last, range_needs


def _moves(old: Sequence[str], new: Sequence[str], zones: Mapping[str, str | None]) -> tuple[Move, ...]:
    """Return a move for each node that is among a key's ``new`` replicas, but not among the ``old`` ones."""
    gaining = [name for name in new if name not in old]
    if not gaining:
        return ()
    staying = [name for name in old if name in new]
    losing = [name for name in old if name not in new][: len(gaining)]
    # The copies that delete nothing come first, while all old replicas still exist.
    drops: list[str | None] = [*[None] * (len(gaining) - len(losing)), *losing]
    moves: list[Move] = []
    for target, drop in zip(gaining, drops, strict=True):
        # A replica that stays is preferred, since the others are about to be deleted.
        sources = staying or ([drop] if drop is not None else losing)
        # So is one in the target's zone.
        zone = zones.get(target)
        near = [name for name in sources if zones.get(name) == zone] if zone is not None else []
        moves.append(Move((near or sources)[0], target, drop))
    return tuple(moves)


def _zones(before: PlacementView, after: PlacementView) -> dict[str, str | None]:
    return {name: node.zone for placement in (before, after) for name, node in placement.nodes.items()}


def fair_copies(nodes: Mapping[str, Node], replicas: int = 1) -> dict[str, float]:
    """Return the fraction of all keys that each node should store by its weight. None stores two copies of a key."""
    copies_left = float(min(replicas, len(nodes)))
    weight_left = sum(node.weight for node in nodes.values())
    fair: dict[str, float] = {}
    for name, node in sorted(nodes.items(), key=lambda item: (-item[1].weight, item[0])):
        fair[name] = min(1.0, copies_left * node.weight / weight_left) if weight_left > 0 else 0.0
        copies_left -= fair[name]
        weight_left -= node.weight
    return fair
