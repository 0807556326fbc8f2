"""Purges tombstones before their grace is over, since they alone can fill a node."""

from __future__ import annotations

from contextlib import suppress

from ...errors import Unavailable
from ..data.map import StoreMap
from ..data.marker import SETTLE_S
from ..data.record import NONE, Record, RecordKey
from ..data.requests import DropHints, DropRecords, Operation, ReadRecords, ScanRecords, ScanReply
from .access import StoreAccess
from .probing import probe
from .repair import PAGE
from .sending import MapOutdated, checked, send, send_all


async def make_room(access: StoreAccess) -> None:
    """Purge what has ended on all nodes, if one is nearly full and all answer. Tokens keep their grace.

    Such a tombstone only shuts out delayed writes, and those get `SETTLE_S` to arrive.
    """
    map, began_ms = access.map, access.now_ms()
    replies = await access.execute(probe(map))
    if len(replies) < len(map.servers) or not any(reply.is_tight for reply in replies.values()):
        return
    await access.sleep(SETTLE_S)
    with suppress(Unavailable, MapOutdated):
        for name in map.servers:
            cursor = None
            while cursor != 0:
                page: ScanReply = await access.execute(send(name, ScanRecords(cursor or 0, PAGE)))
                ended = {key: h for key, h in page.records if 0 < h.expires_ms <= began_ms and not h.highest.token}
                if ended:
                    await access.execute(_purge(map, ended))
                cursor = page.cursor


def _purge(map: StoreMap, ended: dict[RecordKey, Record]) -> Operation[None]:
    keys, stamps = list(ended), [(key, head.stamp) for key, head in ended.items()]
    hints = [DropHints(name, stamps) for name in map.servers]
    answers = yield from send_all({name: [*hints, ReadRecords(keys, heads=True)] for name in map.servers})
    for name, answer in answers.items():
        for key, head in zip(keys, checked(name, answer)[-1].records, strict=True):
            if key in ended and head.stamp not in (NONE, ended[key].stamp):
                del ended[key]
    drop = DropRecords(map.origin, [(key, head.highest) for key, head in ended.items()], keeps_promises=True)
    yield from send_all({name: [drop] for name in map.servers})
