"""Changes the state that a node's marker has: the node joins the store, begins again, or starts to serve.

Each change names the node's incarnation, so that it does nothing if the node has lost its data meanwhile. It also names
the epoch of ``map``, the map by which the work before it was done, so that the node refuses if its epoch is later. The
functions return whether the state was changed.
"""

from __future__ import annotations

from collections.abc import Mapping

from ..data.map import StoreMap
from ..data.marker import BEHIND, EMPTY, RETURNED, SERVING, NodeMarker, new_incarnation
from ..data.requests import ChangeState, JoinStore
from .access import StoreAccess, random_id
from .diagnosis import diagnose
from .probing import probe
from .sending import checked, send, send_all


async def join(access: StoreAccess, map: StoreMap, name: str, began_as: str) -> None:
    """Register the server ``name`` as a node of the store. The node starts in the state `EMPTY`, until its share of the
    data has been copied to it.
    """
    # `began_as` says why the server starts empty: `NEW` (it is a new server), `RETURNED` (it lost its data) or `STALE`
    # (its data was too old to keep).
    incarnation = new_incarnation(name, began_as, random_id(access))
    await access.execute(send(name, JoinStore(map.origin, EMPTY, incarnation)))


async def serve(access: StoreAccess, map: StoreMap, name: str, incarnation: str, age_ms: int) -> bool:
    """Mark the store's server ``name`` as having all its data, so that clients read from it again.
    Return whether this succeeded.

    ``incarnation`` is the ID that the server had when its data was checked. The ID changes whenever the server loses
    its data, and the call then has no effect.
    """
    # `age_ms` says how many milliseconds ago the server's data was last compared with its replicas and found complete.
    return await _change(access, name, ChangeState(map.origin, incarnation, SERVING, age_ms=age_ms))


async def serve_all(access: StoreAccess, map: StoreMap, markers: Mapping[str, NodeMarker]) -> None:
    """Switch all servers of a newly created store to the state `SERVING`, so that clients can use the store."""
    changes = {
        name: [ChangeState(map.origin, marker.incarnation, SERVING, age_ms=0)] for name, marker in markers.items()
    }
    for name, answer in (await access.execute(send_all(changes))).items():
        checked(name, answer)


async def fall_behind(access: StoreAccess, map: StoreMap, name: str, incarnation: str) -> bool:
    """Record that a server has missed writes, so that clients prefer other servers until it is repaired."""
    return await _change(access, name, ChangeState(map.origin, incarnation, BEHIND))


async def begin_again(access: StoreAccess, map: StoreMap, name: str, incarnation: str, began_as: str) -> bool:
    """Mark the store's server ``name`` as empty, so that its data is ignored until the other servers have refilled it.
    Return whether it was marked.

    ``incarnation`` is the ID that the caller expects the server to have. A server's ID changes whenever it
    loses its data, and if it has changed, nothing happens. Otherwise the server gets a new ID, which
    records the reason ``began_as``.
    """
    new = new_incarnation(name, began_as, random_id(access))
    return await _change(access, name, ChangeState(map.origin, incarnation, EMPTY, new))


async def claim(access: StoreAccess, map: StoreMap, name: str, incarnation: str) -> bool:
    """Claim the task of refilling the empty server ``name`` with data from the store's other servers.
    Return whether that succeeded.

    The claim is recorded on that server, so that no other client starts the same work.
    """
    # `incarnation` is the ID that the server had when it was found empty. The ID changes whenever the server loses its
    # data. If it has changed, nothing is recorded and the result is False.
    return await _change(access, name, ChangeState(map.origin, incarnation, EMPTY, age_ms=0))


async def _change(access: StoreAccess, name: str, change: ChangeState) -> bool:
    return bool(await access.execute(send(name, change)))


async def accept_loss(access: StoreAccess, began_as: str = RETURNED) -> list[str]:
    """Accept that some of the store's servers have lost their data for good: put them back into service without
    refilling them. Return their names.

    Writes that these servers had acknowledged may be lost as a result.
    """
    # `began_as` is stored on each of these servers as the reason why it was empty. Do not pass `NEW` ("a new server")
    # for one that was part of the store before, because other clients would then start to refill it with data.
    map = access.map
    for name, reply in (await access.execute(probe(map))).items():
        # Add each empty server to the store explicitly. That normally happens automatically, but if the program gives
        # the store a fixed list of servers, it does not happen until all of them answer.
        if reply.marker is None:
            await join(access, map, name, began_as)
    diagnosis = diagnose(map, await access.execute(probe(map)))
    lost = [name for name, marker in diagnosis.markers.items() if marker.state == EMPTY]
    for name in lost:
        present, new = diagnosis.markers[name].incarnation, new_incarnation(name, began_as, random_id(access))
        change = ChangeState(map.origin, present, SERVING, new, age_ms=max(diagnosis.ages.values()))
        await _change(access, name, change)
    return lost
