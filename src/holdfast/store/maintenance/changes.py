"""Plans changes to a store's list of servers, such as adding or removing one, and works out which data has to move.

No I/O: the module `mover` carries out the plan.
"""

from __future__ import annotations

from ...errors import Misuse
from ...placement.plan import Plan
from ..data.map import Server, Servers, StoreMap, placement_of


def add_node(servers: Servers, name: str, server: Server) -> Servers:
    """Return the list of a store's servers with one more server."""
    if name in servers:
        raise Misuse(
            f"there is a node {name!r} already in this store; to change its URL, use set_urls() or `holdfast "
            "store set-url`; to change its weight, use the argument weights= or the option --weight"
        )
    return {**servers, name: server}


def remove_node(servers: Servers, name: str) -> Servers:
    """Return a copy of ``servers`` without the server ``name``.

    When the new list is applied to the store, the remaining servers take over the removed server's data. That works
    even if the removed server is down.
    """
    _known(servers, name)
    return {other: server for other, server in servers.items() if other != name}


def drain(servers: Servers, name: str) -> Servers:
    """Return a copy of ``servers`` in which the server ``name`` has weight 0.

    When the new list is applied to the store, all data on that server moves to the others.
    """
    return {**servers, name: _known(servers, name)._replace(weight=0)}


def set_weight(servers: Servers, name: str, weight: float) -> Servers:
    """Return a copy of ``servers`` in which the server ``name`` has the given ``weight``.

    A server with a higher weight stores a larger share of the data.
    """
    return {**servers, name: _known(servers, name)._replace(weight=weight)}


def _known(servers: Servers, name: str) -> Server:
    if name not in servers:
        raise Misuse(f"there is no node {name!r} in this store; its nodes are {', '.join(servers)}")
    return servers[name]


def plan(map: StoreMap, after: Servers) -> Plan:
    """Return a plan of the data that must move if the store's servers change from those in ``map`` to ``after``.

    Raise `Misuse` if the change is not possible.
    """
    # Called only to validate the new server list `after`. It raises `Misuse` if the store cannot switch to that list.
    map.begun(after)
    return placement_of(map.nodes).plan(placement_of(after), keys=range(map.partitions), replicas=map.replicas)
