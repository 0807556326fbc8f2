"""Consistent hashing with a limit on the number of keys that each node may get.

The method is by Mirrokni, Thorup and Zadimoghaddam ("Consistent hashing with bounded loads", 2016).

An algorithm such as a hash ring ranks all nodes for each key. The key goes to the first of these nodes that is not
full. A node's limit is (1 + epsilon) times its fair share of the keys, rounded up. It is computed with exact fractions,
to avoid floating-point errors. The limits add up to at least the number of keys, so some node always has room.
"""

import math
import sys
from collections.abc import Iterable
from fractions import Fraction
from threading import Lock
from typing import override

from ..errors import Misuse, shown
from ._kernel import Table, hash_key, mix
from .base import Placement
from .hashing import Key, key_bytes

type Moves = dict[Key, tuple[str, str]]
"""The keys that moved, each with its old and its new node."""


class BoundedLoads:
    """Assigns keys to nodes so that none gets much more than its fair share.

    ``placement`` is a `HashRing` or a similar object. Each key goes to the first node with room, in the order that
    ``placement`` gives for the key.

    To distribute a whole batch of keys at once, call `assign`. It remembers nothing.

    To add and remove keys one at a time, call `place` and `release`. These remember each key's node, and move as few
    keys as possible. After you change the nodes of ``placement``, call `settle` to learn which keys have to move.
    """

    def __init__(self, placement: Placement, epsilon: float = 0.25) -> None:
        epsilon = _checked_epsilon(epsilon)
        if not isinstance(placement, Placement):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise Misuse(
                "BoundedLoads needs a placement (an object that maps keys to nodes), such as HashRing(['a', "
                f"'b']), not {shown(placement)}"
            )
        self._placement = placement
        self._epsilon = epsilon
        self._writing = Lock()
        self._node_of: dict[bytes, tuple[Key, str]] = {}
        # Maps a node to its keys, in the order in which they were placed.
        self._keys_on: dict[str, dict[bytes, None]] = {}
        self._table: Table | None = None
        # The largest share of all keys that each node may have.
        self._bounds: dict[str, Fraction] = {}
        # Fewer keys lower the bounds. No node exceeds its own until their number drops to this.
        self._rebalance_at_or_below = -1

    @property
    def placement(self) -> Placement:
        """The `HashRing`, or similar object, that was passed to the constructor. It lists the nodes, and gives the
        order in which to try them for each key.
        """
        return self._placement

    @property
    def epsilon(self) -> float:
        """By how much a node may exceed its fair share of the keys: 0.25 means by a quarter."""
        return self._epsilon

    def bounds(self, keys: int) -> dict[str, int]:
        """Return the maximum number of keys that each node may be assigned, by node name, when the total
        number of keys is ``keys``.
        """
        return {name: math.ceil(keys * bound) for name, bound in self._bounds_of(self._placement).items()}

    def assign(self, keys: Iterable[Key]) -> dict[Key, str]:
        """Spread ``keys`` over the nodes so that none gets much more than its fair share. Return a dict from key to
        node.

        Pass all keys in one call, because the fair share depends on their total number. Their order does not matter.
        """
        if isinstance(keys, str | bytes):
            raise Misuse(f"keys must be a collection of keys, not one key: write [{shown(keys)}]")
        given = list(keys)
        placement = self._placement.copy()
        distinct = {key_bytes(key): key for key in given}
        bounds = {name: math.ceil(len(distinct) * bound) for name, bound in self._bounds_of(placement).items()}
        loads = dict.fromkeys(bounds, 0)
        node_of = dict(zip(distinct, placement.locate(distinct.values()), strict=True)) if distinct else {}
        for raw in _ranked(distinct):
            name = node_of[raw]
            if loads[name] == bounds[name]:
                name = next(other for other in placement.iterate_nodes(raw) if loads[other] < bounds[other])
            loads[name] += 1
            node_of[raw] = name
        return {key: node_of[key_bytes(key)] for key in given}

    @property
    def loads(self) -> dict[str, int]:
        """How many keys each node currently holds, by node name. Only keys added with the method `place` count."""
        with self._writing:
            nodes = self._placement.nodes
            return {name: len(self._keys_on.get(name, ())) for name in sorted({*nodes, *self._keys_on})}

    def place(self, key: Key) -> str:
        """Choose a node that has room for ``key``, remember the choice, and return the node's name. All other keys stay
        where they are.

        A key that already has a node keeps it, unless that node was removed.
        """
        raw = key_bytes(key)
        with self._writing:
            placement = self._current()
            if not len(placement):
                raise Misuse("there are no nodes to place the key on: call add_node first")
            if raw in self._node_of:
                name = self._node_of[raw][1]
                if name in placement:
                    return name
                self._take(raw)
            return self._put(raw, key, placement, len(self._node_of) + 1)

    def release(self, key: Key) -> Moves:
        """Remove ``key`` from the node that it was assigned to. Return any other keys that moved as a result.

        A node may hold only a certain fraction of all keys. With fewer keys in total, a full node can exceed that limit
        and must give up keys.
        """
        raw = key_bytes(key)
        with self._writing:
            if raw not in self._node_of:
                raise Misuse(
                    f"cannot release the key {key!r}, which is not assigned to any node: it was not placed with "
                    "place(), or was already released"
                )
            self._take(raw)
            placement = self._current()
            may_be_overfull = len(self) <= self._rebalance_at_or_below
            return self._settled(placement) if len(placement) and may_be_overfull else {}

    def settle(self) -> Moves:
        """Rebalance the keys after nodes were added or removed. Return the keys that moved, each with its old and new
        node.

        As few keys as possible move. A removed node loses all its keys. A node with too large a share of the keys loses
        its newest ones.

        Only keys added with the method `place` are affected.
        """
        with self._writing:
            placement = self._current()
            if len(self) and not len(placement):
                raise Misuse(
                    f"cannot reassign {len(self)} keys, because all nodes have been removed: call add_node first"
                )
            return self._settled(placement)

    def _settled(self, placement: Placement) -> Moves:
        """Move the newest keys of each node that exceeds its bound, and return them."""
        count = len(self._node_of)
        moving: dict[bytes, tuple[Key, str]] = {}
        for name, keys in self._keys_on.items():
            bound = math.ceil(count * self._bounds[name]) if name in self._bounds else 0
            for raw in list(reversed(keys))[: max(0, len(keys) - bound)]:
                moving[raw] = self._node_of[raw]
        for raw in moving:
            self._take(raw)
        moved: Moves = {}
        for raw in _ranked(moving):
            key, old = moving[raw]
            moved[key] = old, self._put(raw, key, placement, count)
        self._rebalance_at_or_below = max((self._threshold_for(name) for name in self._keys_on), default=-1)
        return moved

    def _put(self, raw: bytes, key: Key, placement: Placement, count: int) -> str:
        """Put a key on its first node with room, by the bounds for ``count`` keys. Return that node."""
        keys_on = self._keys_on
        bounds = self._bounds
        order = placement.iterate_nodes(raw)
        name = next(name for name in order if len(keys_on.get(name, ())) < math.ceil(count * bounds[name]))
        keys_on.setdefault(name, {})[raw] = None
        self._node_of[raw] = key, name
        self._rebalance_at_or_below = max(self._rebalance_at_or_below, self._threshold_for(name))
        return name

    def _take(self, raw: bytes) -> None:
        _, name = self._node_of.pop(raw)
        del self._keys_on[name][raw]
        if not self._keys_on[name]:
            del self._keys_on[name]

    def _threshold_for(self, name: str) -> int:
        """Return the highest total number of keys at which this node would have too many."""
        return math.floor((len(self._keys_on[name]) - 1) / self._bounds[name])

    def _current(self) -> Placement:
        placement = self._placement.copy()
        table = placement._table  # pyright: ignore[reportPrivateUsage]
        if table is not self._table:
            self._bounds = self._bounds_of(placement)
            self._table = table
            # The nodes have changed, so any number of keys needs a rebalancing.
            self._rebalance_at_or_below = sys.maxsize
        return placement

    def _bounds_of(self, placement: Placement) -> dict[str, Fraction]:
        weights = {name: _exact(node.weight) for name, node in placement.nodes.items()}
        total = sum(weights.values())
        return {name: (1 + _exact(self._epsilon)) * weight / total for name, weight in weights.items()}

    def __len__(self) -> int:
        """Return how many keys are currently assigned to nodes. Only keys added with the method `place` count."""
        return len(self._node_of)

    @override
    def __repr__(self) -> str:
        return f"<BoundedLoads of {self._placement!r}, epsilon {self._epsilon:g}, {len(self)} keys placed>"


def _ranked(keys: Iterable[bytes]) -> list[bytes]:
    """Return the keys in an order that is random, but the same in every process."""
    return sorted(keys, key=lambda raw: (mix(hash_key(raw)), raw))


def _checked_epsilon(epsilon: object) -> float:
    if isinstance(epsilon, bool) or not isinstance(epsilon, int | float) or not 0 <= epsilon <= sys.float_info.max:
        raise Misuse(
            "epsilon must be a number from 0 upwards, such as 0.25 (how far a node may exceed its fair share of "
            f"keys), not {shown(epsilon)}"
        )
    return epsilon


def _exact(number: float) -> Fraction:
    """Convert a float to an exact fraction: 0.1 becomes one tenth."""
    return Fraction(str(number))
