"""Functions that change the state of a server in a replicated store. For example, they add a server to the store, or
record that it has all its data again.

A change is based on what the caller saw earlier, which may be outdated by now. Two arguments guard against that:

- ``incarnation`` is the ID that the caller saw on the server. A server gets a new ID whenever it loses its data. It
  ignores the change if the two IDs differ.
- ``map`` is the list of servers that the caller has been working with. A server refuses the change
  if it knows a newer list.

The functions that return a bool say whether the state was changed.
"""

from __future__ import annotations

from collections.abc import Mapping

from ...errors import Misuse, Unavailable
from ..data.map import StoreMap
from ..data.marker import BEHIND, EMPTY, RETURNED, SERVING, STALE, NodeMarker, new_incarnation, unpack
from ..data.requests import ChangeState, JoinStore, ProbeNode, ProbeReply
from .access import StoreAccess, random_id
from .diagnosis import diagnose
from .probing import probe
from .sending import checked, send, send_all


async def join(access: StoreAccess, map: StoreMap, name: str, began_as: str) -> None:
    """Add the server ``name`` to the replicated store described by ``map``, using the client ``access``. The server
    stays marked as empty until its share of the data has been copied to it.

    ``began_as`` says why it starts empty: `NEW` (never used), `RETURNED` (lost its data) or
    `STALE` (its data was too old).
    """
    incarnation = new_incarnation(name, began_as, random_id(access))
    await access.execute(send(name, JoinStore(map.origin, EMPTY, incarnation)))


async def serve(access: StoreAccess, map: StoreMap, name: str, incarnation: str, age_ms: int) -> bool:
    """Mark the replica ``name`` as having all its data, so that clients read from it again.
    Return whether this succeeded.

    It fails if the server's ID is no longer ``incarnation``, which means that the server has
    lost its data in the meantime.

    ``age_ms`` is the time since the data was last known to be up to date.
    """
    return await _change(access, name, ChangeState(map.origin, incarnation, SERVING, age_ms=age_ms))


async def serve_all(access: StoreAccess, map: StoreMap, markers: Mapping[str, NodeMarker]) -> None:
    """Switch all servers of a newly created store to the state `SERVING`, so that clients can use the store."""
    changes = {
        name: [ChangeState(map.origin, marker.incarnation, SERVING, age_ms=0)] for name, marker in markers.items()
    }
    for name, answer in (await access.execute(send_all(changes))).items():
        checked(name, answer)


async def fall_behind(access: StoreAccess, map: StoreMap, name: str, incarnation: str) -> bool:
    """Mark the replica ``name`` as having missed writes, so that clients prefer other replicas until it is repaired.
    Return whether this succeeded.

    A server gets a new ID whenever it loses its data. The call fails unless the server's ID
    still equals ``incarnation``.
    """
    return await _change(access, name, ChangeState(map.origin, incarnation, BEHIND))


async def begin_again(access: StoreAccess, map: StoreMap, name: str, incarnation: str, began_as: str) -> bool:
    """Mark the server ``name`` as empty, so that its data is copied afresh from other replicas. ``began_as``
    says why, for example `STALE`.

    This works like a compare-and-set. If the server's ID is still ``incarnation``, it gets a new ID. Otherwise nothing
    changes, and the result is False.
    """
    new = new_incarnation(name, began_as, random_id(access))
    return await _change(access, name, ChangeState(map.origin, incarnation, EMPTY, new))


async def distrust(access: StoreAccess, map: StoreMap, name: str) -> None:
    """Take the vote from a node that was put back from a snapshot, until it has been filled. It keeps its records."""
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


async def claim(access: StoreAccess, map: StoreMap, name: str, incarnation: str) -> bool:
    """Mark the wiped server ``name`` as "being restored", so that other clients do not start restoring it too.
    Return whether that succeeded.

    ``incarnation`` is the server's expected ID. The call fails if the ID has changed, as it does when
    the server is wiped again.
    """
    return await _change(access, name, ChangeState(map.origin, incarnation, EMPTY, age_ms=0))


async def _change(access: StoreAccess, name: str, change: ChangeState) -> bool:
    return bool(await access.execute(send(name, change)))


async def accept_loss(access: StoreAccess, began_as: str = RETURNED) -> list[str]:
    """Put a replicated store's empty servers into service without restoring their data, and return their names.
    Acknowledged writes may be lost for good. Outdated nodes that wait for a silent one count again as well.

    ``began_as`` labels them as `RETURNED` (came back without their data) or `NEW` (never used). Never label a wiped
    server `NEW`: its earlier clients would take that for an undetected data loss, and stop using it.
    """
    map = access.map
    for name, reply in (await access.execute(probe(map))).items():
        # A server without metadata (`marker`) has not joined the replicated store yet. Add it now, because the
        # background task that normally does so may be waiting for all servers to be up.
        if reply.marker is None:
            await join(access, map, name, began_as)
    diagnosis = diagnose(map, await access.execute(probe(map)))
    lost = [name for name, marker in diagnosis.markers.items() if marker.state == EMPTY]
    for name in lost:
        present, new = diagnosis.markers[name].incarnation, new_incarnation(name, began_as, random_id(access))
        change = ChangeState(map.origin, present, SERVING, new, age_ms=max(diagnosis.ages.values()))
        await _change(access, name, change)
    for name, marker in diagnosis.waiting.items():
        await _change(
            access, name, ChangeState(map.origin, marker.incarnation, BEHIND, age_ms=min(diagnosis.ages.values()))
        )
    return [*lost, *diagnosis.waiting]
