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

    ``began_as`` records how the server starts out: as a `NEW` server, as one that `RETURNED` after losing
    data, or with `STALE` data.
    """
    # `began_as` says why the server starts empty: `NEW` (it is a new server), `RETURNED` (it lost its data) or `STALE`
    # (its data was too old to keep).
    incarnation = new_incarnation(name, began_as, random_id(access))
    await access.execute(send(name, JoinStore(map.origin, EMPTY, incarnation)))


async def serve(access: StoreAccess, map: StoreMap, name: str, incarnation: str, age_ms: int) -> bool:
    """Mark the server ``name`` as having all its data, so that clients read from it again.
    Return whether this succeeded.

    ``incarnation`` is the ID that the caller last saw on the server. The call fails if the server has lost its data
    since then, because that changes the ID.

    ``age_ms`` says how many milliseconds ago the data was last known to be up to date. It determines when the
    next routine repair is due.

    ``access`` is the store client that sends the request, and ``map`` is its list of servers.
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
    """Record that the server ``name`` has missed writes, so that clients prefer other servers until it is repaired.
    Return whether this succeeded.

    ``incarnation`` is the ID that the caller last saw on the server. The call fails if the server has lost its data
    since then, because that changes the ID.

    ``access`` is the store client that sends the request, and ``map`` is its list of servers.
    """
    return await _change(access, name, ChangeState(map.origin, incarnation, BEHIND))


async def begin_again(access: StoreAccess, map: StoreMap, name: str, incarnation: str, began_as: str) -> bool:
    """Make the server ``name`` start over: clients ignore its data until it has been restored from other servers.
    Return whether this succeeded.

    Each such fresh start gives the server a new ID. ``incarnation`` is the ID that the caller last saw, and the
    call fails if it has changed.

    ``began_as`` records why the server starts over, such as `STALE` for data that is too old.
    """
    new = new_incarnation(name, began_as, random_id(access))
    return await _change(access, name, ChangeState(map.origin, incarnation, EMPTY, new))


async def claim(access: StoreAccess, map: StoreMap, name: str, incarnation: str) -> bool:
    """Announce that this client is copying data to the empty server ``name``, so that other clients do not start the
    same work. The announcement is stored on that server. Return whether the server accepted it.

    ``incarnation`` is the ID that the caller last saw on the server. If the server has lost its data again, its ID has
    changed, and the result is False.

    ``access`` is the store client that sends the request, and ``map`` is its list of servers.
    """
    return await _change(access, name, ChangeState(map.origin, incarnation, EMPTY, age_ms=0))


async def _change(access: StoreAccess, name: str, change: ChangeState) -> bool:
    return bool(await access.execute(send(name, change)))


async def accept_loss(access: StoreAccess, began_as: str = RETURNED) -> list[str]:
    """Put the store's empty servers back into service as they are, without restoring their data. Return their names.

    Writes that these servers had acknowledged may be lost for good.

    ``access`` is the store client that sends the requests. ``began_as`` is saved on each server, to tell other clients
    why it was empty. `RETURNED` means that it lost its data, and `NEW` that it never had any.
    """
    # Pass `began_as=NEW` only for servers that have never been in the store. Other clients remember the existing
    # servers. If one of those is labelled as new, they suspect an unnoticed data loss, and undo this function's
    # work by marking it as empty.
    map = access.map
    for name, reply in (await access.execute(probe(map))).items():
        # A server without a status record (`marker`) has not joined the store, so its state cannot be changed yet. Make
        # it join now. Background maintenance would do that too, but it may wait until all servers are up.
        if reply.marker is None:
            await join(access, map, name, began_as)
    diagnosis = diagnose(map, await access.execute(probe(map)))
    lost = [name for name, marker in diagnosis.markers.items() if marker.state == EMPTY]
    for name in lost:
        present, new = diagnosis.markers[name].incarnation, new_incarnation(name, began_as, random_id(access))
        change = ChangeState(map.origin, present, SERVING, new, age_ms=max(diagnosis.ages.values()))
        await _change(access, name, change)
    return lost
