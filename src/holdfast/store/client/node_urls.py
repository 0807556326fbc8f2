"""Changes the URL of a node that keeps its data, but gets a new address or password."""

from __future__ import annotations

import os
from collections.abc import Mapping
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

from ..._transport.redis.nodes.group import ServerIdentity
from ...errors import Misuse, Unavailable
from ..data.map import Server, Servers, StoreMap, address
from ..data.marker import SERVING, NodeMarker, belongs_elsewhere, unpack
from ..data.requests import ProbeNode, ProbeReply, WriteRecords
from ..maintenance.node_states import fall_behind
from ..maintenance.probing import PROBE_WITHIN_S
from ..maintenance.sending import send_all
from .running import RunningStore


class CheckedServer(NamedTuple):
    """The server at a new URL: its marker, and whether its address differs or it restarted since it wrote that."""

    marker: NodeMarker
    moved: bool
    restarted: bool


async def check_servers(access: RunningStore, map: StoreMap, changed: Servers) -> dict[str, CheckedServer]:
    """Check the new URLs in ``changed`` against the old ``map``.

    Raise `Unavailable` if a server does not answer, and `Misuse` if it is empty or the wrong one. Also raise `Misuse`
    if another server still runs at the old URL, because clients could then write to both.
    """
    moved = {name for name, server in changed.items() if address(server.url) != address(map.servers[name].url)}
    before = await _running_servers(access, map, moved)
    access.add_servers(changed)
    replies, silent = await _probe(access, map, changed)
    for name, error in silent.items():
        raise Unavailable(f"nothing was changed, since the new URL of the node {name} does not work: {error}")
    found: dict[str, CheckedServer] = {}
    for name, reply in replies.items():
        marker = _marker_of(map, name, changed[name], reply)
        former, present = before.get(name), access.servers.identities.get(name)
        if former is not None and (present is None or former.run_id != present.run_id):
            raise Misuse(
                f"cannot change the URL of the node {name}, because its old server still runs at "
                f"{':'.join(address(map.servers[name].url))}: stop it first, or clients may keep writing to "
                "it, and the new server would miss those writes"
            )
        found[name] = CheckedServer(marker, name in moved, restarted=marker.run_id != reply.run_id)
    return found


async def adopt_servers(access: RunningStore, map: StoreMap, checked: Mapping[str, CheckedServer]) -> None:
    """Announce the new ``map`` to all nodes, and mark those that have moved as behind."""
    access.use_map(map)
    # An empty write tells a node the new epoch.
    await access.execute(send_all({name: [WriteRecords(map.origin, [])] for name in map.servers}))
    # A node that was moved by copying its data may lack the latest writes.
    for name, server in checked.items():
        if server.moved and not server.restarted and server.marker.state == SERVING:
            await fall_behind(access, map, name, server.marker.incarnation)


async def _running_servers(access: RunningStore, map: StoreMap, names: set[str]) -> dict[str, ServerIdentity]:
    for name in names.intersection(access.servers.files):
        _refuse_copy(name, unquote(urlsplit(map.servers[name].url).path))
    servers = {name: map.servers[name] for name in names.intersection(access.servers.targets)}
    answered, _ = await _probe(access, map, servers)
    return {name: access.servers.identities[name] for name in answered if name in access.servers.identities}


def _refuse_copy(name: str, former: str) -> None:
    if os.path.exists(former):
        raise Misuse(
            f"the database file of the node {name} is still at {former}, its old location, and there must not "
            "be two copies: move the file to the new location instead of copying it"
        )


async def _probe(
    access: RunningStore, map: StoreMap, servers: Servers
) -> tuple[dict[str, ProbeReply], dict[str, Exception]]:
    requests = {name: [ProbeNode(map.origin)] for name in servers}
    answers = await access.execute(send_all(requests, 2 * PROBE_WITHIN_S))
    silent = {name: answer for name, answer in answers.items() if isinstance(answer, Exception)}
    return {name: answer[0] for name, answer in answers.items() if name not in silent}, silent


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
