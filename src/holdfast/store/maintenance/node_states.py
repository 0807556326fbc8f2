"""Functions that change the state of a server in a replicated store: register it, mark it as
empty, or put it into service.

A change is based on what the caller saw earlier, which may be outdated by now. Two checks guard against that:

- ``incarnation`` is the server's ID as the caller saw it. A server gets a new ID whenever it loses its data, and
  then ignores the change.
- ``map`` is the list of servers that the caller has been working with. A server refuses the change
  if it knows a newer list.

The functions that return a bool say whether the state was changed.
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
    """Make the server ``name`` a member of the store. Its state is `EMPTY` until its share of the
    data has been copied to it.

    ``began_as`` is recorded as the reason why it has no data.
    """
    # `began_as` says why the server starts empty: `NEW` (it is a new server), `RETURNED` (it lost its data) or `STALE`
    # (its data was too old to keep).
    incarnation = new_incarnation(name, began_as, random_id(access))
    await access.execute(send(name, JoinStore(map.origin, EMPTY, incarnation)))


async def serve(access: StoreAccess, map: StoreMap, name: str, incarnation: str, age_ms: int) -> bool:
    """Mark the server ``name`` as having all its data, so that clients read from it again.
    Return whether this succeeded.

    A server gets a new ID whenever it loses its data. Nothing happens unless its ID is still ``incarnation``.

    ``age_ms`` is the time since its data was last known to be up to date. ``access`` is the store
    client that sends the request.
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
    """Mark the server ``name`` as empty, so that its data is ignored until it has been refilled.
    Return whether this succeeded.

    Nothing happens unless the server's ID is still ``incarnation``. On success, the server gets a new ID.

    ``began_as`` is recorded as the reason why the server is empty, such as `STALE` for data that is too old.
    """
    new = new_incarnation(name, began_as, random_id(access))
    return await _change(access, name, ChangeState(map.origin, incarnation, EMPTY, new))


async def claim(access: StoreAccess, map: StoreMap, name: str, incarnation: str) -> bool:
    """Record on the empty server ``name`` that this client is refilling it, so that other clients do not start the same
    work. Return whether this succeeded.

    The call fails if the server's ID is no longer ``incarnation``. ``access`` is the store client that sends the
    request, and ``map`` is its list of servers.
    """
    # `incarnation` is the ID that the server had when it was found empty. The ID changes whenever the server loses its
    # data. If it has changed, nothing is recorded and the result is False.
    return await _change(access, name, ChangeState(map.origin, incarnation, EMPTY, age_ms=0))


async def _change(access: StoreAccess, name: str, change: ChangeState) -> bool:
    return bool(await access.execute(send(name, change)))


async def accept_loss(access: StoreAccess, began_as: str = RETURNED) -> list[str]:
    """Put the store's empty servers back into service as they are, without restoring their data. Return their names.

    Writes that these servers had acknowledged may be lost for good.

    ``access`` is the store client that sends the requests. ``began_as`` is recorded on each server as
    the reason why it was empty.
    """
    # Pass `began_as=NEW` only for servers that have never been in the store. Other clients may remember a former
    # member. If it claims to be new, they conclude that it has lost its data, and mark it as empty again.
    map = access.map
    for name, reply in (await access.execute(probe(map))).items():
        # A server without a status record has to join before its state can be changed. Do not wait for background
        # maintenance to do that: with a fixed list of servers, it acts only once all of them answer.
        if reply.marker is None:
            await join(access, map, name, began_as)
    diagnosis = diagnose(map, await access.execute(probe(map)))
    lost = [name for name, marker in diagnosis.markers.items() if marker.state == EMPTY]
    for name in lost:
        present, new = diagnosis.markers[name].incarnation, new_incarnation(name, began_as, random_id(access))
        change = ChangeState(map.origin, present, SERVING, new, age_ms=max(diagnosis.ages.values()))
        await _change(access, name, change)
    return lost
