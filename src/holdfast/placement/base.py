"""The base class of all algorithms: construction, changes of nodes, and the checks of arguments.

Each algorithm supplies a `Finder`, and perhaps a way to update it when a single node changes.

The state is one immutable table. A writer replaces it by a single assignment, so readers need no lock.
"""

from __future__ import annotations  # noqa: TID253

import math
from collections.abc import Iterable, Mapping
from threading import Lock
from typing import TYPE_CHECKING, Any, ClassVar, NamedTuple, Self, cast, override

from .._lazy_imports import import_gate
from ..errors import Misuse, Unsupported, shown
from ..model import check_name
from ._kernel import Finder, Table, own_methods
from .data import algorithm_in, checked_fields, checked_mapping, checked_slots
from .hashing import DEFAULT_HASH, FOREIGN_HASHES, Hasher, Key, hasher_of
from .node import Node
from .view import PlacementState, PlacementView
from .zones import Zones

if TYPE_CHECKING:
    from .plan import Plan


class SlotChange(NamedTuple):
    """The addition, removal or change of weight of the node in ``slot``."""

    slot: int
    name: str
    old: Node | None  # None if it was just added
    new: Node | None  # None if it was removed


class Placement(PlacementView):
    """Assigns keys to nodes. This is the base class of all algorithms, such as `HashRing`.

    ``nodes`` are names, or a mapping from names to weights or to `Node` objects. A weight is any number above 0. Names
    are compared exactly, so ``cache-3`` and ``cache-3:6379`` are different nodes.

    A key is text, bytes, an integer or a `UUID`. ``1``, ``"1"`` and ``b"1"`` are the same key, as are a `UUID` and its
    ``str()``. ``hash`` names the hash function for keys. Changing the hash function or the algorithm moves nearly all
    keys.

    Lookups take no lock: each sees the nodes before or after a change, never a mixture. Wrong arguments raise `Misuse`,
    and features that an algorithm lacks raise `Unsupported`.

    **Other languages.** `HashRing` states its own specification. For the other algorithms, the rules are at the top of
    their files in ``src/holdfast/placement/`` (for `Rendezvous`, ``scores.py``), and test vectors are in
    ``tests/placement/placement_golden.json``. Every algorithm starts from the hash of the key. A node's hash is the
    XXH64 of its name, and ``mix`` is the finalizer of SplitMix64. `Rendezvous`, `Anchor` and `Maglev` order the
    replicas after the primary by rendezvous hashing.
    """

    _own_hash: ClassVar[str] = ""
    """The only hash function that a preset allows."""

    def __init__(self, nodes: Iterable[str] | Mapping[str, float | Node] = (), *, hash: str = DEFAULT_HASH) -> None:
        self._hash = hash
        self._hasher = self._hasher_of(hash)
        self._writing = Lock()
        checked = self._checked_nodes(nodes)
        self._restore(tuple(checked), checked)

    @override
    def __init_subclass__(cls, **kwargs: Any) -> None:
        super().__init_subclass__(**kwargs)
        own_methods(cls)

    def _hasher_of(self, hash: str) -> Hasher | None:
        """Return the hash function of this name, or None for the built-in default."""
        if self._own_hash and hash != self._own_hash:
            raise Misuse(f"this algorithm has its own hash function: hash= must be {self._own_hash}, not {shown(hash)}")
        return FOREIGN_HASHES.get(self._own_hash) or hasher_of(hash)

    def _hasher_for(self, names: tuple[str | None, ...]) -> Hasher | None:
        return self._hasher

    def _finder(self, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Finder:
        """Build the finder. ``names`` are by slot, with None where a removed node has left a gap."""
        raise NotImplementedError

    def _next(self, names: tuple[str | None, ...], nodes: Mapping[str, Node], old: Table, change: SlotChange) -> Finder:
        """Return the finder after one ``change``. An algorithm may derive it from the ``old`` table's."""
        return self._finder(names, nodes)

    def _slot_for(self, table: Table) -> int:
        """Return the slot for a new node: the first gap, or else a new slot at the end."""
        return table.names.index(None) if None in table.names else len(table.names)

    def _without(self, table: Table, slot: int) -> tuple[str | None, ...]:
        """Return the names by slot, with a gap at ``slot``, and without gaps at the end."""
        names = (*table.names[:slot], None, *table.names[slot + 1 :])
        size = len(names)
        while size and names[size - 1] is None:
            size -= 1
        return names[:size]

    def add_node(self, name: str, weight: float = 1.0, zone: str | None = None) -> None:
        """Add a node, which takes over its share of the keys from the existing nodes.

        With most consistent-hashing algorithms, no key moves from one existing node to another.
        """
        node = self._checked_node(name, Node(weight, zone))
        with self._writing:
            table = self._table
            if name in table.state.nodes:
                raise Misuse(
                    f"there is a node {name!r} already, so it cannot be added again; call set_weight to change "
                    "its weight"
                )
            slot = self._slot_for(table)
            names = (*table.names[:slot], name, *table.names[slot + 1 :])
            self._publish(table, names, {**table.state.nodes, name: node}, SlotChange(slot, name, None, node))

    def remove_node(self, name: str) -> None:
        """Remove a node, and reassign its keys to the remaining nodes.

        With most consistent-hashing algorithms, all other keys stay where they are.
        """
        with self._writing:
            table = self._table
            node = self._known(table, name)
            slot = table.names.index(name)
            if not self.removes_any and slot != len(table.names) - 1:
                last = table.names[-1]
                raise Unsupported(
                    f"{type(self).__name__} can remove only its last node, {last!r}, which was added most "
                    "recently; to remove other nodes, use the class Anchor or the class Choose instead"
                )
            rest = {other: kept for other, kept in table.state.nodes.items() if other != name}
            self._publish(table, self._without(table, slot), rest, SlotChange(slot, name, node, None))

    def set_weight(self, name: str, weight: float) -> None:
        """Change the weight of a node. A higher weight gives it more keys.

        With most algorithms, no key moves between the other nodes.
        """
        with self._writing:
            table = self._table
            old = self._known(table, name)
            new = self._checked_node(name, Node(weight, old.zone))
            change = SlotChange(table.names.index(name), name, old, new)
            self._publish(table, table.names, {**table.state.nodes, name: new}, change)

    def _publish(self, old: Table, names: tuple[str | None, ...], nodes: dict[str, Node], change: SlotChange) -> None:
        finder = None
        if nodes:
            finder = self._finder(names, nodes) if old.finder is None else self._next(names, nodes, old, change)
        # Readers take no lock, so the new table is published by a single assignment.
        self._table = self._state_of(names, nodes, finder)

    def _state_of(self, names: tuple[str | None, ...], nodes: Mapping[str, Node], finder: Finder | None) -> Table:
        has_zones = any(node.zone is not None for node in nodes.values())
        state = PlacementState(nodes, Zones(nodes) if has_zones else None)
        return Table(finder, names, self._hasher_for(names), state)

    def plan(self, after: Placement, *, keys: Iterable[Key] | None = None, replicas: int = 1) -> Plan:
        """Return a plan for moving data when the nodes change, as in ``old_ring.plan(new_ring)``.

        Each step of the plan copies a range of hashes. If you pass ``keys=``, each step copies some of those keys
        instead. Algorithms other than hash rings raise `Unsupported` without ``keys=``.

        Pass ``replicas=n`` if you store each key on the n nodes that `get_nodes` returns.

        Raises `Misuse` if ``after`` differs in more than its nodes, for example in its algorithm or hash function.
        """
        with import_gate.importing():
            from .plan import make_plan

        return make_plan(self.copy(), after.copy(), keys, replicas)

    def copy(self) -> Self:
        """Return a copy of this assignment of keys to nodes. Changing the copy's nodes does not affect the original.

        This is fast, even with many nodes.
        """
        cls = type(self)
        twin = cls.__new__(cls)
        twin.__dict__.update(self.__dict__)
        twin._table = self._table
        twin._writing = Lock()
        return twin

    @classmethod
    def from_dict(cls, data: Mapping[str, Any]) -> Self:
        """Recreate a `Placement` (a mapping of keys to nodes) from the data that `to_dict` returned.

        Raises `Misuse` if the data is invalid, or was written by a newer release of holdfast.
        """
        algorithm = algorithm_in(data)
        if algorithm != cls.algorithm:
            raise Misuse(
                f"{cls.__name__} can load only data saved with the algorithm {cls.algorithm!r}, not "
                f"{shown(algorithm)}: use placement.from_dict instead"
            )
        fields = checked_fields(
            data, "a placement's data", "version", "algorithm", "hash", "nodes", *cls.options, *cls.history
        )
        nodes: dict[str, Node] = {}
        for name, value in checked_mapping(fields["nodes"], "nodes in a placement's data").items():
            node = checked_fields(value, f"node {name!r}", "weight", optional="zone")
            nodes[name] = Node(node["weight"], node.get("zone"))
        made = cls(hash=fields["hash"], **{option: fields[option] for option in cls.options})
        checked = made._checked_nodes(nodes)
        history = {field: fields[field] for field in cls.history}
        names = checked_slots(history.pop("slots"), checked) if history else tuple(checked)
        made._restore(names, checked, **history)
        return made

    def _restore(self, names: tuple[str | None, ...], nodes: dict[str, Node]) -> None:
        if not self.removes_any and None in names:
            raise Misuse(f"{self.algorithm} can remove only its last node, so it has no empty slots: remove the null")
        self._table = self._state_of(names, nodes, self._finder(names, nodes) if nodes else None)

    @override
    def __reduce__(self) -> tuple[Any, ...]:
        return type(self).from_dict, (self.to_dict(),)

    def _checked_nodes(self, nodes: Iterable[str] | Mapping[str, float | Node]) -> dict[str, Node]:
        if isinstance(nodes, str | bytes):
            if any(sign in str(nodes) for sign in (*",;| \t\n", '["')):
                hint = "to read a list from text, use holdfast.placement.nodes_file.load"
            else:
                hint = f"for a single node, write [{shown(nodes)}]"
            raise Misuse(f"nodes must be a list of names, not one name; {hint}")
        checked: dict[str, Node] = {}
        if isinstance(nodes, Mapping):
            for name, value in cast(Mapping[str, float | Node], nodes).items():
                checked[name] = self._checked_node(name, value if isinstance(value, Node) else Node(value))
            return checked
        for name in nodes:
            node = self._checked_node(name, Node())
            if name in checked:
                raise Misuse(
                    f"the node {name!r} is given twice; to assign more keys to it, give it a weight instead, "
                    f"by passing the nodes as a dict such as {{{name!r}: 2}}"
                )
            checked[name] = node
        return checked

    def _checked_node(self, name: str, node: Node) -> Node:
        check_name(name, "node name")
        if node.zone is not None:
            check_name(node.zone, "zone")
        weight = self._checked_weight(node.weight, name)
        if weight != 1.0 and not self.weighted:
            raise Unsupported(f"{type(self).__name__} supports no weights; HashRing and Rendezvous do")
        return Node(weight, node.zone)

    def _checked_weight(self, given: object, name: str) -> float:
        if isinstance(given, bool) or not isinstance(given, int | float):
            raise Misuse(f"the weight of node {name!r} must be a number, not {type(given).__name__}: {shown(given)}")
        try:
            weight = float(given)
        except OverflowError:
            weight = math.inf
        if not 0 < weight < math.inf:
            raise Misuse(
                f"the weight of node {name!r} must be above 0 and finite, not {weight!r}; to remove a node, "
                "call remove_node() instead"
            )
        return weight

    def _known(self, table: Table, name: str) -> Node:
        try:
            return table.state.nodes[name]  # type: ignore[no-any-return]
        except KeyError, TypeError:
            raise Misuse(f"there is no node {shown(name)} among the nodes that keys are assigned to") from None
