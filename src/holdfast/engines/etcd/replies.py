"""Replies of etcd, decoded from protocol buffers. Only the messages and fields that holdfast uses are here.

The numbers of the fields are those of etcd's ``rpc.proto`` and ``kv.proto``. A field that is 0 or empty is not sent.
"""

from collections.abc import Callable
from typing import Any, NamedTuple

from ..._transport.grpc.varints import read_varint
from ...errors import HoldfastError, OutcomeUnknown


def fields(message: bytes) -> list[tuple[int, Any]]:
    """Decode a protocol buffers message into pairs of a field number and a value."""
    found: list[tuple[int, Any]] = []
    at = 0
    end = len(message)
    while at < end:
        # A field is a tag and an integer. Most of both have one byte, and are read here to save a call.
        tag = message[at]
        at += 1
        if tag > 127:
            tag, at = read_varint(message, at - 1)
        value = message[at]
        at += 1
        if value > 127:
            value, at = read_varint(message, at - 1)
        if tag & 7 == 2:  # the integer is the size of the bytes that follow
            found.append((tag >> 3, message[at : at + value]))
            at += value
        elif tag & 7 == 0:  # the integer is the value
            found.append((tag >> 3, value))
        else:
            raise OutcomeUnknown("etcd sent a reply that holdfast cannot decode: this version of etcd is not supported")
    return found


class KeyValue(NamedTuple):
    """A key in etcd, with its value, its revisions and the id of its etcd lease (0 for none)."""

    key: bytes = b""
    created: int = 0
    changed: int = 0
    value: bytes = b""
    lease: int = 0


def _key_value(message: bytes) -> KeyValue:
    found = dict(fields(message))
    get = found.get
    return KeyValue(found[1], get(2, 0), get(3, 0), get(5, b""), get(6, 0))


class ResponseHeader(NamedTuple):
    """The header of an etcd response: etcd's revision, the Raft term, and the cluster id."""

    revision: int = 0
    term: int = 0
    cluster: int = 0


def response_header(message: bytes) -> ResponseHeader:
    found = dict(fields(message))
    return ResponseHeader(found.get(3, 0), found.get(4, 0), found.get(1, 0))


class RangeResponse(NamedTuple):
    """The keys that etcd has returned for a read.

    `more` says whether there are further keys beyond the limit. `total` counts those too.
    """

    kvs: list[KeyValue]
    more: bool
    total: int = 0


class TxnResponse(NamedTuple):
    """etcd's reply to a transaction.

    `succeeded` says whether its conditions were met. `responses` has the result of each action: None for a `put`,
    and the number of keys for a `delete`.
    """

    succeeded: bool
    responses: list[Any]
    header: ResponseHeader

    @property
    def revision(self) -> int:
        return self.header.revision


def _range_response(message: bytes) -> RangeResponse:
    kvs: list[KeyValue] = []
    more = False
    total = 0
    for field, value in fields(message):
        if field == 2:
            kvs.append(_key_value(value))
        elif field == 3:
            more = bool(value)
        elif field == 4:
            total = value
    return RangeResponse(kvs, more, total)


def txn_response(message: bytes) -> TxnResponse:
    succeeded = False
    header = ResponseHeader()
    responses: list[Any] = []
    for field, value in fields(message):
        if field == 1:
            header = response_header(value)
        elif field == 2:
            succeeded = bool(value)
        elif field == 3:
            ((kind, response),) = fields(value)
            responses.append(_RESPONSES[kind](response))
    return TxnResponse(succeeded, responses, header)


_RESPONSES: dict[int, Callable[[bytes], Any]] = {
    1: _range_response,
    2: lambda message: None,
    3: lambda message: dict(fields(message)).get(2, 0),
    4: txn_response,
}


class LeaseResponse(NamedTuple):
    """The id and the remaining time of an etcd lease."""

    id: int
    ttl_s: int
    header: ResponseHeader


def lease_response(message: bytes) -> LeaseResponse:
    found = dict(fields(message))
    ttl_s = found.get(3, 0)
    is_negative = ttl_s >> 63  # etcd gives -1 for a lease that has expired
    return LeaseResponse(found.get(2, 0), 0 if is_negative else ttl_s, response_header(found.get(1, b"")))


def member_list(message: bytes) -> tuple[int, list[bool]]:
    """Return the cluster id, and for each member whether it votes."""
    found = fields(message)
    members = [dict(fields(value)) for field, value in found if field == 2]
    votes = [not member.get(5, 0) for member in members]  # field 5 is set for a learner
    return response_header(dict(found).get(1, b"")).cluster, votes


class WatchEvent(NamedTuple):
    """A change of a watched key in etcd."""

    deleted: bool
    kv: KeyValue


class WatchResponse(NamedTuple):
    """A message from etcd about a watch. It reports that the watch was created, that it was canceled,
    or that keys have changed.
    """

    watch: int
    revision: int
    created: bool
    canceled: bool
    # Whether etcd canceled the watch because the old revisions that it needed have been deleted.
    compacted: bool
    reason: str
    events: list[WatchEvent]


def watch_response(message: bytes) -> WatchResponse:
    events: list[WatchEvent] = []
    found: dict[int, Any] = {}
    for field, value in fields(message):
        if field == 11:
            event = dict(fields(value))
            events.append(WatchEvent(deleted=event.get(1, 0) == 1, kv=_key_value(event[2])))
        else:
            found[field] = value
    return WatchResponse(
        watch=found.get(2, 0),
        revision=response_header(found.get(1, b"")).revision,
        created=3 in found,
        canceled=4 in found,
        compacted=found.get(5, 0) > 0,
        reason=found.get(6, b"").decode(errors="replace"),
        events=events,
    )


def checked(reply: Any) -> Any:
    """Return a reply, or raise it if it is an error."""
    if isinstance(reply, HoldfastError):
        raise reply
    return reply
