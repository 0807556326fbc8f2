"""Plans changes of a store's nodes, and says which data they move. No I/O: `mover` carries the changes out."""

from __future__ import annotations

from ...errors import Misuse
from ...placement.plan import Plan
from ..data.map import Server, Servers, StoreMap, placement_of


def add_node(servers: Servers, name: str, server: Server) -> Servers:
    """Return the list of a store's servers with one more server."""
    if name in servers:
        raise Misuse(
            f"there is a node {name!r} already in this store; to change its URL, use set_urls (holdfast store "
            "set-url), and to change its weight, use weights (--weight)"
        )
    return {**servers, name: server}


def remove_node(servers: Servers, name: str) -> Servers:
    """Return the list of a store's servers without the server of this name.

    The other servers take over its data, even if it has failed.
    """
    _known(servers, name)
    return {other: server for other, server in servers.items() if other != name}


def drain(servers: Servers, name: str) -> Servers:
    """Return the list of a store's servers with one weight set to 0, so that this server's data move to the others."""
    return {**servers, name: _known(servers, name)._replace(weight=0)}


def set_weight(servers: Servers, name: str, weight: float) -> Servers:
    """Return the list of a store's servers with a new weight for one of them.

    The weight decides how much data it keeps.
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
    map.begun(after)  # This call only validates the change: it raises `Misuse` if the change is not possible.
    return placement_of(map.nodes).plan(placement_of(after), keys=range(map.partitions), replicas=map.replicas)
