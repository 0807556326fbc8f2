"""Changes the markers of nodes.

What the caller saw may be outdated by now. So a node ignores a change that names another ``incarnation``, and the
function returns False. It refuses one under an earlier epoch than its own.
"""

from collections.abc import Iterable, Mapping

from ...errors import Misuse, Unavailable
from ..data.floor import merged
from ..data.map import StoreMap
from ..data.marker import BEHIND, EMPTY, RETURNED, SERVING, STALE, NodeMarker, unpack
from ..data.requests import ChangeState, JoinStore, ProbeNode, ProbeReply, ScanRecords, ScanReply
from .access import StoreAccess, next_incarnation
from .barrier import raise_floors
from .diagnosis import diagnose, least_age_ms
from .probing import probe
from .repair import PAGE
from .sending import send, send_each


async def join(access: StoreAccess, map: StoreMap, name: str, began_as: str) -> None:
    """Mark a node as an empty member of the store. ``began_as`` is `NEW`, `RETURNED` or `STALE`."""
    incarnation = next_incarnation(access, name, began_as)
    await access.execute(send(name, JoinStore(map.origin, EMPTY, incarnation)))


async def serve(access: StoreAccess, map: StoreMap, name: str, incarnation: str, age_ms: int) -> bool:
    """Mark a node as having all writes that were acknowledged ``age_ms`` ago."""
    return await _change(access, name, ChangeState(map.origin, incarnation, SERVING, age_ms=age_ms))


async def serve_all(access: StoreAccess, map: StoreMap, markers: Mapping[str, NodeMarker]) -> None:
    """Let all nodes of a new store serve."""
    age_ms = least_age_ms(map)
    if age_ms and not await _may_have_records(access, markers):
        age_ms = 0  # there is nothing to compare
    changes = {
        name: ChangeState(map.origin, marker.incarnation, SERVING, age_ms=age_ms) for name, marker in markers.items()
    }
    await access.execute(send_each(changes))


async def _may_have_records(access: StoreAccess, names: Iterable[str]) -> bool:
    """Return False only if one page of each node's keys shows that the node has no records."""
    scans = dict.fromkeys(names, ScanRecords(0, PAGE, keys_only=True))
    pages: dict[str, ScanReply] = await access.execute(send_each(scans))
    return any(page.records or page.cursor for page in pages.values())


async def fall_behind(access: StoreAccess, map: StoreMap, name: str, incarnation: str) -> bool:
    """Mark a node as having missed writes, so that clients prefer others until it is repaired."""
    return await _change(access, name, ChangeState(map.origin, incarnation, BEHIND))


async def begin_again(access: StoreAccess, map: StoreMap, name: str, incarnation: str, began_as: str) -> str:
    """Mark a node as empty, and return its new incarnation, or "" if nothing was changed."""
    new = next_incarnation(access, name, began_as)
    return new if await _change(access, name, ChangeState(map.origin, incarnation, EMPTY, new)) else ""


async def distrust(access: StoreAccess, map: StoreMap, name: str) -> None:
    """Take the vote from a node that was put back from a snapshot, until it has been filled."""
    reply: ProbeReply = await access.execute(send(name, ProbeNode(map.origin, settings=False)))
    marker = unpack(reply.marker) if reply.marker else None
    if marker is None or marker.store != map.store or not marker.belongs_to(name):
        raise Misuse(
            f"nothing was changed, since this server does not have the data of the node {name} of the store "
            f"{map.name!r}: check the node's name and the URL. A server without data needs no mark"
        )
    began_as = STALE if marker.began_as == STALE else RETURNED
    if marker.run_id != reply.run_id:
        await join(access, map, name, began_as)
    elif not await begin_again(access, map, name, marker.incarnation, began_as):
        raise Unavailable(f"another client changed the state of the node {name} at the same time: try again")


async def _change(access: StoreAccess, name: str, change: ChangeState) -> bool:
    return bool(await access.execute(send(name, change)))


async def accept_loss(access: StoreAccess, began_as: str = RETURNED) -> list[str]:
    """Let the empty nodes serve without their data, and return their names. Acknowledged writes may be lost for good.

    Never pass `NEW` for a wiped node: its earlier clients would take that for an undetected loss, and stop using it.
    """
    map = access.map
    for name, reply in (await access.execute(probe(map))).items():
        # The maintenance, which normally lets a node join, may be waiting for all nodes to be up.
        if reply.marker is None:
            await join(access, map, name, began_as)
    replies = await access.execute(probe(map))
    diagnosis = diagnose(map, replies)
    lost = {name: replies[name].floor for name, marker in diagnosis.markers.items() if marker.state == EMPTY}
    known = merged(replies[name].floor for name in diagnosis.markers)
    await access.execute(raise_floors(map, diagnosis.markers, lost, known.admitting))
    for name in lost:
        present = diagnosis.markers[name].incarnation
        new = next_incarnation(access, name, began_as)
        change = ChangeState(map.origin, present, SERVING, new, age_ms=max(diagnosis.ages.values()))
        await _change(access, name, change)
    return list(lost)
