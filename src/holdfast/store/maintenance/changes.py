"""Plans changes of a store's nodes, which `mover` carries out. No I/O."""

from ...errors import Misuse
from ...placement.plan import Plan
from ..data.map import Server, Servers, StoreMap, placement_of, server_named


def add_node(servers: Servers, name: str, server: Server) -> Servers:
    if name in servers:
        raise Misuse(
            f"there is a node {name!r} already in this store; to change its URL, use set_urls() or `holdfast "
            "store set-url`; to change its weight, use the argument weights= or the option --weight"
        )
    return {**servers, name: server}


def remove_node(servers: Servers, name: str) -> Servers:
    """Return ``servers`` without ``name``. The others take over its data, even if it is down."""
    server_named(servers, name)
    return {other: server for other, server in servers.items() if other != name}


def set_weight(servers: Servers, name: str, weight: float) -> Servers:
    """Return ``servers`` with another weight for ``name``. With 0, all its data moves to the others."""
    return {**servers, name: server_named(servers, name)._replace(weight=weight)}


def plan(map: StoreMap, after: Servers) -> Plan:
    """Return which partitions move if the nodes change to ``after``. Raise `Misuse` if that is not possible."""
    # This only checks the change.
    map.begun(after)
    return placement_of(map.nodes).plan(placement_of(after), keys=range(map.partitions), replicas=map.replicas)
