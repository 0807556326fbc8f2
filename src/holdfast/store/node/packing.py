"""Encodes a store's requests as Redis commands, and parses the replies."""

from __future__ import annotations

import struct
from collections.abc import Callable, Sequence
from functools import lru_cache, partial
from typing import Any

from ..._transport.redis.protocol import CHANNELS, ErrorReply, ScriptCall, bulk, reply_or_error
from ..._transport.redis.script import Script
from ..data import beat as beats
from ..data import floor as floors
from ..data import record as records
from ..data.record import FENCED, HEAD_BYTES, KEPT, NEWER, WriteStamp, record_key, stored_key
from ..data.requests import (
    ChangeState,
    DropHints,
    DropRecords,
    EndTurn,
    FenceReply,
    JoinStore,
    KeepBeats,
    NodeRefusal,
    NodeRequest,
    PackedRequest,
    ProbeNode,
    ProbeReply,
    PurgeRecords,
    RaiseFence,
    RaiseFloor,
    ReadHints,
    ReadRecords,
    ReadValues,
    RecordsReply,
    RequestOrigin,
    ScanRecords,
    ScanReply,
    StoreHints,
    SumRecords,
    SumReply,
    TakeTurn,
    ValuesReply,
    WriteRecords,
    WriteReply,
)
from . import maintenance_scripts, scripts

_STAMP = struct.Struct(">3Q")
_READ_HEAD = b"*4\r\n$8\r\nGETRANGE\r\n$%d\r\n%b\r\n" + bulk("0") + bulk(str(HEAD_BYTES - 1))


@lru_cache(maxsize=16)
def key_prefix(name: str) -> bytes:
    """Return the beginning of all Redis keys in which a store keeps its data."""
    return f"{CHANNELS}store:{name.replace('%', '%25').replace(':', '%3A')}:".encode()


def pack(name: str, request: NodeRequest) -> PackedRequest:
    return _PACKERS[type(request)](key_prefix(name), request)


def _script_call(
    script: Script, keys: Sequence[bytes], args: Sequence[bytes], parse: Callable[[Any], Any]
) -> PackedRequest:
    rest = b"".join([b"$%d\r\n%b\r\n" % (len(part), part) for part in (b"%d" % len(keys), *keys, *args)])
    return PackedRequest((ScriptCall(script, 1 + len(keys) + len(args), rest),), partial(_parse_script, parse))


def _parse_script(parse: Callable[[Any], Any], replies: Sequence[Any]) -> Any:
    match replies[0]:
        case ErrorReply() as error:
            return reply_or_error(error)
        case [b"L", data]:
            records.raise_other_layout(data)
        case [b"-", why, said]:
            return NodeRefusal(why.decode(), said.decode())
        case _:
            pass
    return parse(replies[0])


def _origin(origin: RequestOrigin) -> tuple[bytes, bytes]:
    return origin.store.encode(), b"%d" % origin.epoch


def _read_records(prefix: bytes, request: ReadRecords) -> PackedRequest:
    keys = [prefix + stored_key(key) for key in request.keys]
    if request.heads:
        bodies = [_READ_HEAD % (len(key), key) for key in keys]
        # The floor is read first, and the marker last: if that is missing, the node was wiped, and the earlier results
        # cannot be trusted.
        return PackedRequest((_get(prefix + b"floor"), *bodies, _get(prefix + b"node")), _parse_heads)
    keys = [prefix + b"floor", *keys, prefix + b"node"]
    return PackedRequest((b"*%d\r\n$4\r\nMGET\r\n%b" % (len(keys) + 1, b"".join(map(bulk, keys))),), _parse_records)


@lru_cache(maxsize=32)
def _get(key: bytes) -> bytes:
    return b"*2\r\n$3\r\nGET\r\n" + bulk(key)


def _parse_heads(replies: Sequence[Any]) -> Any:
    for reply in replies:
        if type(reply) is ErrorReply:
            return reply_or_error(reply)
    return RecordsReply(replies[-1], list(map(records.unpack, replies[1:-1])), floors.unpack(replies[0]))


def _parse_records(replies: Sequence[Any]) -> Any:
    reply = reply_or_error(replies[0])
    return reply if isinstance(reply, Exception) else _parse_heads(reply)


def _read_values(prefix: bytes, request: ReadValues) -> PackedRequest:
    """Encode a request for the values of many keys as one MGET command."""
    size = len(prefix) + 5
    keys = [b"$%d\r\n%b%04x:%b\r\n" % (size + len(key), prefix, partition, key) for partition, key in request.keys]
    body = b"*%d\r\n$4\r\nMGET\r\n%b$%d\r\n%bnode\r\n" % (len(keys) + 2, b"".join(keys), size - 1, prefix)
    return PackedRequest((body,), _parse_values)


def _parse_values(replies: Sequence[Any]) -> Any:
    reply = reply_or_error(replies[0])
    return reply if isinstance(reply, Exception) else ValuesReply(reply.pop(), reply)


def _write_records(prefix: bytes, request: WriteRecords) -> PackedRequest:
    keys, args = [prefix + b"node"], [*_origin(request.origin)]
    for key, record in request.records:
        keys.append(prefix + stored_key(key))
        args.append(record.pack())
    args += (b"" if request.is_cache else b"%d" % request.generation, b"%d" % request.now_ms)
    return _script_call(scripts.WRITE_RECORDS, keys, args, _parse_write)


_OUTCOMES = {ord("k"): KEPT, ord("n"): NEWER, ord("f"): FENCED}


def _parse_write(reply: Any) -> WriteReply:
    if type(reply) is bytes:
        return _kept_in(reply)
    outcomes = [_OUTCOMES[letter] for letter in reply[1]]
    stamps = iter(reply[2:])
    highest = [None if outcome == KEPT else WriteStamp(*_STAMP.unpack(next(stamps))) for outcome in outcomes]
    return WriteReply(reply[0].decode(), outcomes, highest)


@lru_cache(maxsize=8)
def _kept_in(state: bytes) -> WriteReply:
    return WriteReply(state.decode(), [KEPT], [None])


def _raise_fence(prefix: bytes, request: RaiseFence) -> PackedRequest:
    args = (*_origin(request.origin), _STAMP.pack(*request.fence), b"%d" % request.generation)
    return _script_call(scripts.RAISE_FENCE, (prefix + b"node", prefix + stored_key(request.key)), args, _parse_fence)


def _parse_fence(reply: Any) -> FenceReply:
    return FenceReply(reply[0].decode(), _OUTCOMES[reply[1][0]], records.unpack(reply[2]), floors.unpack(reply[3]))


def _take_turn(prefix: bytes, request: TakeTurn) -> PackedRequest:
    args = (b"%d" % request.client, b"%d" % request.for_ms, b"%d" % request.wait_ms)
    return _script_call(scripts.TAKE_TURN, (prefix + b"turn:" + stored_key(request.key),), args, int)


def _end_turn(prefix: bytes, request: EndTurn) -> PackedRequest:
    return _script_call(
        scripts.END_TURN, (prefix + b"turn:" + stored_key(request.key),), (b"%d" % request.client,), bool
    )


def _store_hints(prefix: bytes, request: StoreHints) -> PackedRequest:
    node = request.node.encode()
    args = [part for key, record in request.records for part in (stored_key(key), record.pack())]
    keys = (prefix + b"node", prefix + b"hints:" + node, prefix + b"hinted")
    return _script_call(scripts.STORE_HINTS, keys, (*_origin(request.origin), node, *args), int)


def _probe(prefix: bytes, request: ProbeNode) -> PackedRequest:
    keys = (prefix + b"node", prefix + b"hinted", prefix + b"none", prefix + b"beats")
    return _script_call(
        maintenance_scripts.PROBE,
        keys,
        (prefix + b"hints:", b"%d" % request.settings, b"%d" % request.now_ms),
        _parse_probe,
    )


def _parse_probe(reply: Any) -> ProbeReply:
    marker, now_ms, run_id, refuses, up_s, evicts, process, kept, is_tight, floor, *hinted = reply
    nodes = sorted(node.decode() for node in hinted)
    up_ms = int(up_s) * 1000 if up_s else None
    return ProbeReply(
        marker or None,
        nodes,
        int(now_ms),
        run_id.decode(),
        refuses.decode(errors="replace"),
        up_ms,
        evicts.decode(),
        process.decode(),
        {node.decode(): beats.unpack(data) for node, data in zip(kept[::2], kept[1::2], strict=True)},
        bool(is_tight),
        floors.unpack(floor),
    )


def _keep_beats(prefix: bytes, request: KeepBeats) -> PackedRequest:
    args = [part for node, beat in request.beats.items() for part in (node.encode(), beat.pack())]
    keys = (prefix + b"node", prefix + b"beats")
    return _script_call(
        maintenance_scripts.KEEP_BEATS, keys, (*_origin(request.origin), b"%d" % request.follows_ms, *args), bool
    )


def _join(prefix: bytes, request: JoinStore) -> PackedRequest:
    args = (*_origin(request.origin), request.state.encode(), request.incarnation.encode())
    return _script_call(maintenance_scripts.JOIN, (prefix + b"node",), args, bytes)


def _change_state(prefix: bytes, request: ChangeState) -> PackedRequest:
    args = (
        *_origin(request.origin),
        request.incarnation.encode(),
        request.state.encode(),
        request.new_incarnation.encode(),
        b"" if request.age_ms is None else b"%d" % request.age_ms,
    )
    return _script_call(maintenance_scripts.CHANGE_STATE, (prefix + b"node",), args, bool)


def _raise_floor(prefix: bytes, request: RaiseFloor) -> PackedRequest:
    args = (*_origin(request.origin), request.incarnation.encode(), request.present.pack(), request.raised.pack())
    return _script_call(maintenance_scripts.RAISE_FLOOR, (prefix + b"node",), args, bool)


def _scan(
    script: Script,
    prefix: bytes,
    cursor: int,
    limit: int,
    size: int,
    parse: Callable[[Any], Any],
    *,
    begins: bytes = b"",
    option: int,
) -> PackedRequest:
    pattern = b"%b%b:%b*" % (literal_pattern(prefix), b"[0-9a-f]" * 4, literal_pattern(begins))
    args = (b"%d" % cursor, b"%d" % limit, pattern, b"%d" % len(prefix), b"%d" % size, b"%d" % option)
    return _script_call(script, (), args, parse)


def literal_pattern(text: bytes) -> bytes:
    """Return a Redis pattern that matches only this text."""
    return b"".join(b"\\%c" % one if one in b"*?[]\\^-" else b"%c" % one for one in text)


def _scan_records(prefix: bytes, request: ScanRecords) -> PackedRequest:
    size = HEAD_BYTES if request.heads else 0
    return _scan(
        maintenance_scripts.SCAN_RECORDS,
        prefix,
        request.cursor,
        request.limit,
        size,
        _parse_page,
        begins=request.prefix,
        option=request.ended_ms,
    )


def _parse_page(reply: Any) -> ScanReply:
    found = zip(reply[1::2], reply[2::2], strict=True)
    return ScanReply(int(reply[0]), [(record_key(key), records.unpack(data)) for key, data in found])


def _sum_records(prefix: bytes, request: SumRecords) -> PackedRequest:
    return _scan(
        maintenance_scripts.SUM_RECORDS,
        prefix,
        request.cursor,
        request.limit,
        HEAD_BYTES,
        _parse_sums,
        option=request.is_cache,
    )


def _parse_sums(reply: Any) -> SumReply:
    found = zip(reply[1::2], reply[2::2], strict=True)
    return SumReply(int(reply[0]), {int(partition, 16): int(sum) for partition, sum in found})


def _read_hints(prefix: bytes, request: ReadHints) -> PackedRequest:
    args = (b"%d" % request.cursor, b"%d" % request.limit)
    return _script_call(
        maintenance_scripts.READ_HINTS, (prefix + b"hints:" + request.node.encode(),), args, _parse_page
    )


def _drop_hints(prefix: bytes, request: DropHints) -> PackedRequest:
    args = [part for key, stamp in request.records for part in (stored_key(key), _STAMP.pack(*stamp))]
    return _script_call(maintenance_scripts.DROP_HINTS, (prefix + b"hints:" + request.node.encode(),), args, int)


def _drop_records(prefix: bytes, request: DropRecords) -> PackedRequest:
    keys = [prefix + stored_key(key) for key, _ in request.records]
    stamps = [_STAMP.pack(*stamp) for _, stamp in request.records]
    args = (*_origin(request.origin), *stamps, request.incarnation.encode())
    return _script_call(maintenance_scripts.DROP_RECORDS, (prefix + b"node", *keys), args, int)


def _purge_records(prefix: bytes, request: PurgeRecords) -> PackedRequest:
    keys = [prefix + stored_key(key) for key, _, _ in request.records]
    stamps = [_STAMP.pack(*stamp) + _STAMP.pack(*highest) for _, stamp, highest in request.records]
    args = (*_origin(request.origin), b"%d" % request.generation, *stamps)
    return _script_call(maintenance_scripts.PURGE_RECORDS, (prefix + b"node", *keys), args, int)


_PACKERS: dict[type[NodeRequest], Callable[[bytes, Any], PackedRequest]] = {
    ReadRecords: _read_records,
    ReadValues: _read_values,
    WriteRecords: _write_records,
    RaiseFence: _raise_fence,
    TakeTurn: _take_turn,
    EndTurn: _end_turn,
    StoreHints: _store_hints,
    ProbeNode: _probe,
    KeepBeats: _keep_beats,
    JoinStore: _join,
    ChangeState: _change_state,
    RaiseFloor: _raise_floor,
    PurgeRecords: _purge_records,
    ScanRecords: _scan_records,
    SumRecords: _sum_records,
    ReadHints: _read_hints,
    DropHints: _drop_hints,
    DropRecords: _drop_records,
}
