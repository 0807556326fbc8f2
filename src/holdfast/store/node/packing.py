"""Encodes a store's requests as Redis commands, and parses the replies."""

import struct
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Any

from ..._transport.redis.protocol import CHANNELS, ErrorReply, ScriptCall, bulk, reply_or_error
from ..._transport.redis.script import Script
from ..data import beat as beats
from ..data import floor as floors
from ..data import record as records
from ..data import requests
from ..data.marker import EMPTY, SYNCED
from ..data.record import FENCED, HEAD_BYTES, KEPT, NEWER, WriteStamp, record_key, stored_key
from ..data.requests import NodeRefusal, NodeRequest, PackedRequest
from . import maintenance_scripts as maintenance
from . import scripts
from .layout import NodeKey, NodeReply

_STAMP = struct.Struct(">3Q")
_READ_HEAD = b"*4\r\n$8\r\nGETRANGE\r\n$%d\r\n%b\r\n" + bulk("0") + bulk(str(HEAD_BYTES - 1))
_INFO_SERVER = b"*2\r\n" + bulk("INFO") + bulk("server")
_INFO_MEMORY = b"*2\r\n" + bulk("INFO") + bulk("memory")  # allowed also where CONFIG is not
_NO_TOUCH = b"*3\r\n" + bulk("CLIENT") + bulk("NO-TOUCH")

_EVICTING = 0.75
"""The share of its memory from which a server is `ProbeReply.is_evicting`. It allows for keys that have expired."""

_TIGHT = 0.9
"""The share of its memory from which a server is `ProbeReply.is_tight`."""


@lru_cache(maxsize=16)
def key_prefix(name: str) -> bytes:
    """Return the beginning of all Redis keys in which a store keeps its data."""
    return f"{CHANNELS}store:{name.replace('%', '%25').replace(':', '%3A')}:".encode()


def pack(name: str, request: NodeRequest) -> PackedRequest:
    """Encode a request to a node of the store ``name``."""
    prefix = key_prefix(name)
    match request:  # the most frequent come first
        case requests.ReadValues():
            return _read_values(prefix, request)
        case requests.ReadRecords():
            return _read_records(prefix, request)
        case requests.WriteRecords():
            return _write_records(prefix, request)
        case requests.RaiseFence(origin, key, fence, generation):
            keys = [NodeKey.MARKER, stored_key(key)]
            return _call(scripts.RAISE_FENCE, prefix, keys, [*origin, _STAMP.pack(*fence), generation], _parse_fence)
        case requests.TakeTurn(key, client, for_ms, wait_ms):
            return _call(scripts.TAKE_TURN, prefix, [NodeKey.TURN + stored_key(key)], [client, for_ms, wait_ms], int)
        case requests.EndTurn(key, client):
            return _call(scripts.END_TURN, prefix, [NodeKey.TURN + stored_key(key)], [client], bool)
        case requests.StoreHints(origin, node, hints):
            keys = [NodeKey.MARKER, NodeKey.HINTS + node.encode(), NodeKey.HINTED]
            pairs = [part for key, record in hints for part in (stored_key(key), record.pack())]
            return _call(scripts.STORE_HINTS, prefix, keys, [*origin, node, *pairs], int)
        case _:
            return _pack_maintenance(prefix, request)


def _pack_maintenance(prefix: bytes, request: NodeRequest) -> PackedRequest:
    """Encode a request about a node's marker, beats, floor or bookmarks, or else one of a pass over its records."""
    match request:
        case requests.ProbeNode():
            return _probe(prefix, request)
        case requests.KeepBeats(origin, kept, follows_ms):
            pairs = [part for node, beat in kept.items() for part in (node.encode(), beat.pack())]
            return _call(
                maintenance.KEEP_BEATS, prefix, [NodeKey.MARKER, NodeKey.BEATS], [*origin, follows_ms, *pairs], bool
            )
        case requests.JoinStore(origin, state, incarnation, replaces):
            return _call(maintenance.JOIN, prefix, [NodeKey.MARKER], [*origin, state, incarnation, replaces], bytes)
        case requests.ChangeState(origin, incarnation, state, new_incarnation, age_ms, fill):
            change = [incarnation, state, new_incarnation, "" if age_ms is None else age_ms, fill]
            return _call(maintenance.CHANGE_STATE, prefix, [NodeKey.MARKER], [*origin, *change], bool)
        case requests.RaiseFloor(origin, incarnation, present, raised):
            both = present.pack(), raised.pack()
            return _call(maintenance.RAISE_FLOOR, prefix, [NodeKey.MARKER], [*origin, incarnation, *both], bool)
        case requests.ReadBookmark(task):
            return _call(maintenance.READ_BOOKMARK, prefix, [NodeKey.BOOKMARK + task.encode()], [], bytes)
        case requests.KeepBookmark(task, data, lifetime_ms):
            keys = [NodeKey.BOOKMARK + task.encode()]
            return _call(maintenance.KEEP_BOOKMARK, prefix, keys, [data, lifetime_ms], bool)
        case _:
            return _pack_pass(prefix, request)


def _pack_pass(prefix: bytes, request: NodeRequest) -> PackedRequest:
    """Encode a request of a pass over a node's records or hints."""
    match request:
        case requests.ScanRecords(cursor, limit, prefix=begins, keys_only=True):
            page = [cursor, limit, _pattern(prefix, begins), len(prefix)]
            return _call(maintenance.SCAN_KEYS, prefix, [], page, _parse_page)
        case requests.ScanRecords(cursor, limit, heads, begins, ended_ms):
            page = [cursor, limit, _pattern(prefix, begins), len(prefix), HEAD_BYTES if heads else 0]
            return _call(maintenance.SCAN_RECORDS, prefix, [], [*page, ended_ms], _parse_page)
        case requests.SumRecords(cursor, limit, is_cache):
            page = [cursor, limit, _pattern(prefix, b""), len(prefix)]
            return _call(maintenance.SUM_RECORDS, prefix, [], [*page, is_cache], _parse_sums)
        case requests.ReadHints(node, cursor, limit):
            return _call(maintenance.READ_HINTS, prefix, [NodeKey.HINTS + node.encode()], [cursor, limit], _parse_page)
        case requests.DropHints(node, delivered):
            pairs = [part for key, stamp in delivered for part in (stored_key(key), _STAMP.pack(*stamp))]
            return _call(maintenance.DROP_HINTS, prefix, [NodeKey.HINTS + node.encode()], pairs, int)
        case requests.DropRecords(origin, dropped, incarnation):
            keys = [NodeKey.MARKER, *(stored_key(key) for key, _ in dropped)]
            stamps = [_STAMP.pack(*stamp) for _, stamp in dropped]
            return _call(maintenance.DROP_RECORDS, prefix, keys, [*origin, incarnation, *stamps], int)
        case requests.PurgeRecords(origin, generation, purged):
            keys = [NodeKey.MARKER, *(stored_key(key) for key, _, _ in purged)]
            stamps = [_STAMP.pack(*stamp) + _STAMP.pack(*highest) for _, stamp, highest in purged]
            return _call(maintenance.PURGE_RECORDS, prefix, keys, [*origin, generation, *stamps], int)
        case requests.WriteChosen(origin, key, record, generation):
            keys = [NodeKey.MARKER, stored_key(key)]
            return _call(maintenance.WRITE_CHOSEN, prefix, keys, [*origin, record.pack(), generation], bool)
        case _:
            raise AssertionError(f"{type(request).__name__} has no encoding")


def _call(
    script: Script, prefix: bytes, keys: Sequence[bytes], args: Sequence[Any], parse: Callable[[Any], Any]
) -> PackedRequest:
    """Encode the call of a script whose ``keys`` lack the ``prefix``, and whose ``args`` may be text or numbers."""
    encoded = [arg if type(arg) is bytes else arg.encode() if isinstance(arg, str) else b"%d" % arg for arg in args]
    return _script_call(script, [prefix + key for key in keys], encoded, parse)


def _script_call(
    script: Script, keys: Sequence[bytes], args: Sequence[bytes], parse: Callable[[Any], Any]
) -> PackedRequest:
    rest = b"".join([b"$%d\r\n%b\r\n" % (len(part), part) for part in (b"%d" % len(keys), *keys, *args)])
    return PackedRequest((ScriptCall(script, 1 + len(keys) + len(args), rest),), partial(_parse_script, parse))


def _parse_script(parse: Callable[[Any], Any], replies: Sequence[Any]) -> Any:
    match replies[0]:
        case ErrorReply() as error:
            return reply_or_error(error)
        case [NodeReply.OTHER_LAYOUT, data]:
            records.raise_other_layout(data)
        case [NodeReply.REFUSED, why, said]:
            return NodeRefusal(why.decode(), said.decode())
        case _:
            pass
    return parse(replies[0])


def _read_records(prefix: bytes, request: requests.ReadRecords) -> PackedRequest:
    if request.peeks:
        return _peek_records(prefix, request)
    keys = [prefix + stored_key(key) for key in request.keys]
    if request.heads:
        bodies = [_READ_HEAD % (len(key), key) for key in keys]
        # The floor is read first, and the marker last: if that is missing, the node was wiped, and the earlier results
        # cannot be trusted.
        return PackedRequest((_get(prefix + NodeKey.FLOOR), *bodies, _get(prefix + NodeKey.MARKER)), _parse_heads)
    keys = [prefix + NodeKey.FLOOR, *keys, prefix + NodeKey.MARKER]
    return _get_all(len(keys), b"".join(map(bulk, keys)), request.most_bytes, _parse_records)


def _peek_records(prefix: bytes, request: requests.ReadRecords) -> PackedRequest:
    """Encode a peek. A server may refuse NO-TOUCH, as those before Redis 7.2 do: the script then makes up for it."""
    keys = [NodeKey.MARKER, *map(stored_key, request.keys)]
    sizes = (HEAD_BYTES, 0) if request.heads else (0, request.most_bytes)
    peek = _call(maintenance.PEEK_RECORDS, prefix, keys, sizes, _parse_peek)
    bodies = _NO_TOUCH + bulk("ON"), *peek.bodies, _NO_TOUCH + bulk("OFF")

    def parse(replies: Sequence[Any]) -> Any:
        return peek.parse(replies[1:])

    return PackedRequest(bodies, parse)


def _parse_peek(reply: Any) -> Any:
    found, usages = reply
    return _parse_heads(found)._replace(usages=usages)


def _get_all(count: int, keys: bytes, most_bytes: int, parse: Callable[[Sequence[Any]], Any]) -> PackedRequest:
    """Encode an MGET of ``count`` encoded ``keys``. With ``most_bytes``, a script checks their size first."""
    if not most_bytes:
        return PackedRequest((b"*%d\r\n$4\r\nMGET\r\n%b" % (count + 1, keys),), parse)
    rest = b"".join((bulk(b"%d" % count), keys, bulk(b"%d" % most_bytes)))
    call = ScriptCall(scripts.READ_BOUNDED, count + 2, rest)
    return PackedRequest((call,), partial(_parse_script, lambda reply: parse((reply,))))


@lru_cache(maxsize=32)
def _get(key: bytes) -> bytes:
    return b"*2\r\n$3\r\nGET\r\n" + bulk(key)


def _parse_heads(replies: Sequence[Any]) -> Any:
    for reply in replies:
        if type(reply) is ErrorReply:
            return reply_or_error(reply)
    return requests.RecordsReply(replies[-1], list(map(records.unpack, replies[1:-1])), floors.unpack(replies[0]))


def _parse_records(replies: Sequence[Any]) -> Any:
    reply = reply_or_error(replies[0])
    return reply if isinstance(reply, Exception) else _parse_heads(reply)


def _read_values(prefix: bytes, request: requests.ReadValues) -> PackedRequest:
    """Encode a request for the values of many keys as one MGET command."""
    size = len(prefix) + 5
    keys = [b"$%d\r\n%b%04x:%b\r\n" % (size + len(key), prefix, partition, key) for partition, key in request.keys]
    keys.append(b"$%d\r\n%bnode\r\n" % (size - 1, prefix))
    return _get_all(len(keys), b"".join(keys), request.most_bytes, _parse_values)


def _parse_values(replies: Sequence[Any]) -> Any:
    reply = reply_or_error(replies[0])
    return reply if isinstance(reply, Exception) else requests.ValuesReply(reply.pop(), reply)


def _write_records(prefix: bytes, request: requests.WriteRecords) -> PackedRequest:
    keys = [prefix + NodeKey.MARKER]
    generation = b"" if request.is_cache else b"%d" % request.generation
    args = [request.origin.store.encode(), b"%d" % request.origin.epoch, generation, b"%d" % request.now_ms]
    for key, record in request.records:
        keys.append(prefix + stored_key(key))
        args.append(record.pack())
    write = _script_call(scripts.WRITE_RECORDS, keys, args, _parse_write)
    if not request.usages:
        return write
    set_usages = _script_call(maintenance.SET_USAGES, keys[1:], request.usages, bool)
    return PackedRequest((*write.bodies, *set_usages.bodies), write.parse)


_OUTCOMES = {ord(NodeReply.KEPT): KEPT, ord(NodeReply.NEWER): NEWER, ord(NodeReply.FENCED): FENCED}


def _parse_write(reply: Any) -> requests.WriteReply:
    if type(reply) is bytes:
        return _kept_in(reply)
    state, letters, *packed_stamps = reply
    outcomes = [_OUTCOMES[letter] for letter in letters]
    stamps = iter(packed_stamps)
    highest = [None if outcome == KEPT else WriteStamp(*_STAMP.unpack(next(stamps))) for outcome in outcomes]
    return requests.WriteReply(state.decode(), outcomes, highest)


@lru_cache(maxsize=8)
def _kept_in(state: bytes) -> requests.WriteReply:
    return requests.WriteReply(state.decode(), [KEPT], [None])


def _parse_fence(reply: Any) -> requests.FenceReply:
    state, (letter,), record, floor = reply
    return requests.FenceReply(state.decode(), _OUTCOMES[letter], records.unpack(record), floors.unpack(floor))


def _probe(prefix: bytes, request: requests.ProbeNode) -> PackedRequest:
    # Some services forbid INFO to scripts. The plain command shares the script's connection, and so its process.
    keys = [NodeKey.MARKER, NodeKey.HINTED, NodeKey.MISSING, NodeKey.BEATS]
    args = [prefix + NodeKey.HINTS, request.now_ms, request.keeps_spare]
    script = _call(maintenance.PROBE, prefix, keys, args, _parse_probe)
    sections = (_INFO_SERVER, _INFO_MEMORY) if request.settings else (_INFO_SERVER,)

    def parse(replies: Sequence[Any]) -> Any:
        found = script.parse(replies)
        return _with_info(found, replies[1:]) if isinstance(found, requests.ProbeReply) else found

    return PackedRequest((*script.bodies, *sections), parse)


def _with_info(found: requests.ProbeReply, sections: Sequence[Any]) -> requests.ProbeReply:
    """Add what the replies to INFO say. One that is an error says nothing."""
    text = b"\n".join(section for section in sections if type(section) is bytes).decode(errors="replace")
    info = dict(line.split(":", 1) for line in text.splitlines() if ":" in line)
    up_s = info.get("uptime_in_seconds")
    limit = info.get("maxmemory")
    policy = info.get("maxmemory_policy", "")
    used = int(info.get("used_memory", 0))
    is_nearly_full = 0 < _TIGHT * int(limit or 0) < used
    evicts = "" if limit == "0" or policy == "noeviction" else policy
    is_empty = found.marker is None or f" {EMPTY} ".encode() in found.marker
    return found._replace(
        up_ms=int(up_s) * 1000 if up_s and is_empty else None,
        process=info.get("run_id", "") if found.run_id == SYNCED else "",
        evicts=evicts,
        is_evicting=bool(evicts) and used >= _EVICTING * int(limit or 0),
        is_tight=found.is_tight or (policy == "noeviction" and is_nearly_full),
    )


def _parse_probe(reply: Any) -> requests.ProbeReply:
    marker, now_ms, run_id, refuses, kept, floor, fill, *hinted = reply
    nodes = sorted(node.decode() for node in hinted)
    return requests.ProbeReply(
        marker=marker or None,
        hinted=nodes,
        now_ms=int(now_ms),
        run_id=run_id.decode(),
        refuses=refuses.decode(errors="replace"),
        beats={node.decode(): beats.unpack(data) for node, data in zip(kept[::2], kept[1::2], strict=True)},
        is_tight=requests.OUT_OF_MEMORY.encode() in refuses,
        floor=floors.unpack(floor),
        fill=fill,
    )


def _pattern(prefix: bytes, begins: bytes) -> bytes:
    """Return the Redis pattern for the records, of any partition, whose keys start with ``begins``."""
    return b"%b%b:%b*" % (literal_pattern(prefix), b"[0-9a-f]" * NodeKey.PARTITION_DIGITS, literal_pattern(begins))


def literal_pattern(text: bytes) -> bytes:
    """Return a Redis pattern that matches only this text."""
    return b"".join(b"\\%c" % byte if byte in b"*?[]\\^-" else b"%c" % byte for byte in text)


def _parse_page(reply: Any) -> requests.ScanReply:
    found = zip(reply[1::2], reply[2::2], strict=True)
    return requests.ScanReply(int(reply[0]), [(record_key(key), records.unpack(data)) for key, data in found])


def _parse_sums(reply: Any) -> requests.SumReply:
    found = zip(reply[1::2], reply[2::2], strict=True)
    return requests.SumReply(int(reply[0]), {int(partition, 16): int(sum) for partition, sum in found})
