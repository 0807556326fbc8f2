"""Purges tombstones before their grace is over, since they alone can fill a node."""

from __future__ import annotations

from collections import defaultdict
from contextlib import suppress

from ...errors import Unavailable
from ..data.map import StoreMap
from ..data.marker import SETTLE_S
from ..data.record import NONE, Record, RecordKey
from ..data.requests import DropHints, DropRecords, Operation, ReadRecords, ScanRecords, ScanReply, WriteRecords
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
                ended = {key: head for key, head in page.records if _is_over(head, began_ms)}
                if ended:
                    await access.execute(_purge(map, ended))
                cursor = page.cursor


def _is_over(head: Record, now_ms: int) -> bool:
    """Return whether a record has ended, and guards no token, no promise and no counter above the time."""
    token, counter, _ = stamp = head.stamp
    return 0 < head.expires_ms <= now_ms and not token and head.fence <= stamp and counter // 1000 <= now_ms


def _purge(map: StoreMap, ended: dict[RecordKey, Record]) -> Operation[None]:
    keys, stamps = list(ended), [(key, head.stamp) for key, head in ended.items()]
    hints, read = [DropHints(name, stamps) for name in map.servers], ReadRecords(keys, heads=True)
    answers = yield from send_all(dict.fromkeys(map.servers, (*hints, read)))
    for name, answer in answers.items():
        for key, head in zip(keys, checked(name, answer)[-1].records, strict=True):
            if key in ended and (head.stamp, head.highest) not in ((NONE, NONE), (ended[key].stamp,) * 2):
                del ended[key]
    drop = DropRecords(map.origin, [(key, head.stamp) for key, head in ended.items()], keeps_promises=True)
    answers = yield from send_all(dict.fromkeys(map.servers, (drop, read)))
    # A tombstone that stays on one node is put back on all. An import that missed it would lose against it later.
    stay: set[RecordKey] = set()
    for name, answer in answers.items():
        try:
            heads = zip(keys, checked(name, answer)[-1].records, strict=True)
            stay.update(key for key, head in heads if key in ended and head.stamp == ended[key].stamp)
        except (Unavailable, MapOutdated):
            stay.update(ended)
    back: defaultdict[str, list[tuple[RecordKey, Record]]] = defaultdict(list)
    for key in sorted(stay):
        for name in set[str]().union(*map.sets(key.partition)):
            back[name].append((key, ended[key]._replace(value=None)))
    yield from send_all({name: [WriteRecords(map.origin, back[name])] for name in sorted(back)})
