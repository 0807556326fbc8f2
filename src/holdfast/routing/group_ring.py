"""A placement over the members of a group."""

# pyright: reportPrivateUsage=false

import weakref
from collections.abc import Iterable, Iterator, Mapping, Sequence
from typing import Any, Self, override

from .._util import forks
from .._util.pickling import StaysInProcess
from ..core.groups.group import log
from ..core.groups.nodes import GroupNodes, Nodes
from ..core.session import Session
from ..errors import HoldfastError, Misuse, Unavailable, Unsupported, shown
from ..hooks.route_event import RouteEventKind, RouteEvents, RouteHook
from ..model import Turnstile
from ..placement._kernel import Table, own_methods
from ..placement.base import Placement
from ..placement.hashing import Key
from ..placement.node import Node
from ..placement.ring import HashRing
from ..placement.view import PlacementView

_rings: weakref.WeakSet[GroupRing] = weakref.WeakSet()
forks.in_child(lambda: list(map(GroupRing._abandon, _rings)))


class GroupRing(PlacementView, StaysInProcess):
    """A read-only placement whose nodes are a group's members. `Group.ring` creates it.

    The ring is updated in the background until it is closed or garbage-collected, or its ``with`` block ends. It polls
    the members six times per lease, so create only one ring in each process, after any fork. Lookups do no I/O. They
    raise `Unavailable` while there is no node, and `Misuse` in a forked child.

    The ring normally follows a change at once, or within 2.5 seconds in a large group. A member that dies stays in the
    ring until its lease expires. Two clients can briefly disagree about a key, so use partitions if only one process
    may write a key's data.

    While the engine is unreachable, the ring stays as it is. Members that vanish after an outage, or all at once, are
    kept for ``grace_s``. At most twice as many are kept as the group has ever had at one time. The last member is also
    kept if it leaves without draining, since that looks like an outage.
    """

    algorithm = ""  # each ring has its own; this one is for a mock of the class

    def __init__(
        self,
        session: Session,
        turnstile: Turnstile,
        like: Placement | None,
        grace_s: float | None,
        hooks: Sequence[RouteHook],
    ) -> None:
        like = HashRing() if like is None else like
        if not isinstance(like, Placement) or len(like):  # pyright: ignore[reportUnnecessaryIsInstance]
            raise Misuse(f"ring() takes a placement without nodes, such as Maglev(), not {shown(like)}")
        if like.ordered:
            raise Unsupported(f"{type(like).__name__} depends on the order of joins: use HashRing or Rendezvous")
        self._empty = self._placement = like.copy()
        self._table = like._table
        self._hash = like._hash
        self._name = turnstile.name
        vars(self).update({name: getattr(like, name) for name in ("algorithm", "weighted", "minimal")})
        self._is_forked = False
        self._events = RouteEvents(turnstile.name, hooks)
        # The watch in the background must not keep the ring alive, or it would never be collected.
        method = weakref.WeakMethod(self._publish)

        def publish(listed: Nodes, newly_kept: list[str]) -> None:
            if live_method := method():
                live_method(listed, newly_kept)

        self._nodes = GroupNodes(session, turnstile, grace_s, publish)
        weakref.finalize(self, self._nodes.watch.end).atexit = False
        _rings.add(self)

    def _publish(self, listed: Nodes, newly_kept: list[str]) -> None:
        nodes: dict[str, Node] = {}
        before = self.nodes
        placement = self._empty.copy()
        for name, node in sorted(listed.items()):
            try:
                nodes[name] = placement._checked_node(name, Node(*node))
            except HoldfastError as error:
                log.warning("the ring of the group %s leaves a member out: %s", self._name, error)
        try:
            placement._restore(tuple(nodes), nodes)
        except HoldfastError as error:
            log.error("the ring of the group %s cannot follow its members: %s", self._name, error)
            return
        self._placement = placement
        self._table = placement._table
        self._add_events("added", nodes.keys() - before)
        self._add_events("kept", newly_kept)
        self._add_events("removed", before.keys() - nodes)
        self._events.deliver()

    def _add_events(self, kind: RouteEventKind, names: Iterable[str]) -> None:
        for name in sorted(names):
            self._events.add(kind, name)

    def _abandon(self) -> None:
        self._is_forked = True
        self._table = self._empty._table

    @override
    def _refuse_empty(self) -> Any:
        if self._is_forked:
            return Misuse("this ring belongs to the parent process: call ring() again after the fork")
        return Unavailable(f"the group {self._name} has no member that takes calls")

    @override
    def _order_of(self, table: Table, key: Key) -> Iterator[str]:
        return self._empty._order_of(table, key)

    @override
    def _part_of(self, table: Table, names: tuple[str | None, ...], nodes: Mapping[str, Node]) -> Table | None:
        return self._empty._part_of(table, names, nodes)

    @override
    def arcs(self, n: int = 1) -> list[tuple[int, tuple[str, ...]]]:
        return self._placement.arcs(n)

    @override
    def fingerprint(self) -> str:
        return self._placement.fingerprint()

    @override
    def to_dict(self) -> dict[str, Any]:
        return self._placement.to_dict()

    def copy(self) -> Placement:
        """Return the present state as an ordinary placement."""
        return self._placement.copy()

    @property
    def age_s(self) -> float:
        """How many seconds ago the engine last listed the members."""
        return self._nodes.age_s

    def close(self) -> None:
        """Stop following the group. The last state can still be read."""
        self._nodes.watch.end()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exc: object) -> None:
        self.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *exc: object) -> None:
        self.close()


own_methods(GroupRing)
