"""Changes the URL of a node that keeps its data, but gets a new address or password."""

import os
from collections.abc import Mapping

from ..._transport.redis.nodes.group import ServerIdentity
from ...errors import Misuse, Unavailable
from ..data.map import Server, Servers, StoreMap, address
from ..data.marker import SERVING, NodeMarker, belongs_elsewhere, unpack
from ..data.requests import ProbeReply, WriteRecords
from ..maintenance.node_states import fall_behind
from ..maintenance.probing import PROBE_WITHIN_S, probe_all
from ..maintenance.sending import send_all
from ..transport.servers import file_path
from .running import RunningStore

_WITHIN_S = 2 * PROBE_WITHIN_S


async def check_servers(access: RunningStore, map: StoreMap, changed: Servers) -> dict[str, NodeMarker]:
    """Check the new URLs in ``changed`` against the old ``map``. Return the markers of the nodes to mark as behind.

    Raise `Unavailable` if a server does not answer, and `Misuse` if it is empty or the wrong one. Also raise `Misuse`
    if another server still runs at the old URL, because clients could then write to both.
    """
    moved = {name for name, server in changed.items() if address(server.url) != address(map.servers[name].url)}
    before = await _running_servers(access, map, moved)
    access.add_servers(changed)
    replies, silent = await access.execute(probe_all(map, changed, within_s=_WITHIN_S))
    for name, error in silent.items():
        raise Unavailable(f"nothing was changed, since the new URL of the node {name} does not work: {error}")
    behind: dict[str, NodeMarker] = {}
    for name, reply in replies.items():
        marker = _marker_of(map, name, changed[name], reply)
        former = before.get(name)
        present = access.servers.identities.get(name)
        if former is not None and (present is None or former.run_id != present.run_id):
            raise Misuse(
                f"cannot change the URL of the node {name}, because its old server still runs at "
                f"{':'.join(address(map.servers[name].url))}: stop it first, or clients may keep writing to "
                "it, and the new server would miss those writes"
            )
        # A node that was moved by copying its data may lack the latest writes. A restart costs it its vote anyway.
        if name in moved and marker.run_id == reply.run_id and marker.state == SERVING:
            behind[name] = marker
    return behind


async def adopt_servers(access: RunningStore, map: StoreMap, behind: Mapping[str, NodeMarker]) -> None:
    """Announce the new ``map`` to all nodes, and mark those that are ``behind``."""
    access.use_map(map)
    # An empty write tells a node the new epoch.
    await access.execute(send_all({name: [WriteRecords(map.origin, [])] for name in map.servers}))
    for name, marker in behind.items():
        await fall_behind(access, map, name, marker.incarnation)


async def _running_servers(access: RunningStore, map: StoreMap, names: set[str]) -> dict[str, ServerIdentity]:
    for name in names.intersection(access.servers.files):
        _refuse_copy(name, file_path(map.servers[name].url))
    answered, _ = await access.execute(probe_all(map, names.intersection(access.servers.targets), within_s=_WITHIN_S))
    return {name: access.servers.identities[name] for name in answered if name in access.servers.identities}


def _refuse_copy(name: str, former: str) -> None:
    if os.path.exists(former):
        raise Misuse(
            f"the database file of the node {name} is still at {former}, its old location, and there must not "
            "be two copies: move the file to the new location instead of copying it"
        )


def _marker_of(map: StoreMap, name: str, server: Server, reply: ProbeReply) -> NodeMarker:
    where = ":".join(address(server.url))
    if not reply.marker:
        replace = f"{map.command('apply')} --add URL --remove {name}"
        raise Misuse(
            f"the server at {where} has no data for the node {name}: copy the node's data to that server first"
            + ("" if map.is_static else f", or replace the node by an empty one ({replace})")
        )
    marker = unpack(reply.marker)
    if marker.store != map.store:
        raise Misuse(
            f"the server at {where} cannot be used for this store, because it {belongs_elsewhere(marker.store)}"
        )
    if not marker.belongs_to(name):
        raise Misuse(
            f"the server at {where} has the data of another node of this store: check the URL that you gave "
            f"for the node {name}"
        )
    return marker
