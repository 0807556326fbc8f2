"""Requests to etcd, encoded as protocol buffers. Only the messages and fields that holdfast uses are here.

The numbers of the fields are those of etcd's ``rpc.proto``. Some fields are written as bytes, which saves a call.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from ..._transport.grpc.varints import varint
from .replies import LeaseResponse, fields, lease_response, member_list, txn_response


def number(field: int, value: int) -> bytes:
    """Encode a field that has an integer."""
    if value < 128 and field < 16:
        return bytes((field << 3, value))
    return varint(field << 3) + varint(value)


def data(field: int, value: bytes) -> bytes:
    """Encode a field that has bytes, or another message."""
    size = len(value)
    if size < 128 and field < 16:
        return b"%c%c%b" % (field << 3 | 2, size, value)
    return varint(field << 3 | 2) + varint(size) + value


class KeyRange(NamedTuple):
    """A single etcd key, or all keys from ``key`` to ``end``, which is not included."""

    key: bytes
    end: bytes = b""


def after(prefix: bytes) -> bytes:
    """Return the first etcd key after all keys with this prefix."""
    return prefix[:-1] + bytes((prefix[-1] + 1,))


def under(prefix: bytes) -> KeyRange:
    return KeyRange(prefix, after(prefix))


_EQUAL = 0
_LESS = 2
# Each pair describes one target of etcd's Compare message: the target's enum value, and the number of the protobuf
# field for the expected value.
_CREATE = (1, 5)
_MOD = (2, 6)
_LEASE = (4, 8)


def _compare(keys: KeyRange, result: int, target: tuple[int, int], value: int) -> bytes:
    target_number, value_field = target
    end = data(64, keys.end) if keys.end else b""
    return b"\x08%c\x10%c%b%b%b" % (result, target_number, data(3, keys.key), number(value_field, value), end)


def absent(keys: KeyRange) -> bytes:
    """Return the condition that none of the keys exists."""
    return _compare(keys, _EQUAL, _CREATE, 0)


def created_before(keys: KeyRange, revision: int) -> bytes:
    """Return the condition that all the keys were created before ``revision``."""
    return _compare(keys, _LESS, _CREATE, revision)


def created_at(keys: KeyRange, revision: int) -> bytes:
    """Return the condition that a single key exists and was created at ``revision``."""
    return _compare(keys, _EQUAL, _CREATE, revision)


def changed_at(keys: KeyRange, revision: int) -> bytes:
    """Return the condition that a single key was last changed at ``revision``, or does not exist if that is 0."""
    return _compare(keys, _EQUAL, _MOD, revision)


def changed_before(keys: KeyRange, revision: int) -> bytes:
    """Return the condition that all the keys were last changed before ``revision``."""
    return _compare(keys, _LESS, _MOD, revision)


def on_lease(keys: KeyRange, lease: int) -> bytes:
    return _compare(keys, _EQUAL, _LEASE, lease)


def _range(keys: KeyRange) -> bytes:
    return data(1, keys.key) + data(2, keys.end) if keys.end else data(1, keys.key)


def get(
    keys: KeyRange,
    *,
    limit: int = 0,
    revision: int = 0,
    keys_only: bool = False,
    newest_first: bool = False,
    created_until: int = 0,
) -> bytes:
    """Return the action that reads keys, as they were at ``revision`` if that is given.

    Keys that were created after the revision ``created_until`` are left out.
    """
    parts = [_range(keys)]
    if limit:
        parts.append(number(3, limit))
    if revision:
        parts.append(number(4, revision))
    if newest_first:
        parts.append(b"\x28\x02\x30\x02")  # sort_order DESCEND, sort_target CREATE
    if keys_only:
        parts.append(b"\x40\x01")  # keys_only
    if created_until:
        parts.append(number(13, created_until))
    return data(1, b"".join(parts))


def put(key: bytes, value: bytes, lease: int = 0) -> bytes:
    """Return the action that writes a key, attached to the etcd lease ``lease`` unless that is 0."""
    return data(2, b"%b%b\x18%b" % (data(1, key), data(2, value), varint(lease)))


def move(key: bytes, lease: int) -> bytes:
    """Return the etcd action that attaches a key to another etcd lease."""
    return data(2, data(1, key) + number(3, lease) + b"\x28\x01")  # ignore_value, so the key keeps its value


def delete(keys: KeyRange) -> bytes:
    return data(3, _range(keys))


def _txn(conditions: Sequence[bytes], success: Sequence[bytes], failure: Sequence[bytes]) -> bytes:
    parts = [data(1, condition) for condition in conditions]
    parts += [data(2, action) for action in success]
    parts += [data(3, action) for action in failure]
    return b"".join(parts)


def nested(actions: Sequence[bytes]) -> bytes:
    """Return the etcd action that runs these actions as a nested transaction."""
    return data(4, _txn([], actions, []))


class EtcdRequest(NamedTuple):
    """A gRPC call to etcd: the method, the messages, and a function that parses the reply.

    `reads` says that the call changes nothing, so that it can be repeated safely. `is_stream` says that each message
    gets a reply of its own. `is_local` says that a member answers alone, however far it lags.
    """

    path: bytes
    messages: tuple[bytes, ...]
    parse: Callable[[list[bytes]], Any]
    reads: bool = False
    is_stream: bool = False
    is_local: bool = False


def first_message(parse: Callable[[bytes], Any]) -> Callable[[list[bytes]], Any]:
    return lambda messages: parse(messages[0])


def _lease_responses(messages: list[bytes]) -> list[LeaseResponse]:
    return list(map(lease_response, messages))


_parse_txn = first_message(txn_response)
_parse_lease = first_message(lease_response)


def txn(
    conditions: Sequence[bytes], success: Sequence[bytes], failure: Sequence[bytes] = (), reads: bool = False
) -> EtcdRequest:
    """Build the request for an etcd transaction.

    etcd runs the actions in ``success`` if all ``conditions`` are met, and otherwise those in ``failure``. Set
    ``reads`` if the transaction only reads, and is therefore safe to repeat.
    """
    return EtcdRequest(b"/etcdserverpb.KV/Txn", (_txn(conditions, success, failure),), _parse_txn, reads)


def grant(ttl_s: int) -> EtcdRequest:
    return EtcdRequest(b"/etcdserverpb.Lease/LeaseGrant", (number(1, ttl_s),), _parse_lease)


def time_to_live(lease: int) -> EtcdRequest:
    return EtcdRequest(b"/etcdserverpb.Lease/LeaseTimeToLive", (number(1, lease),), _parse_lease, reads=True)


def attached_keys(lease: int) -> EtcdRequest:
    """Return the request for the keys on an etcd lease. The reply may be stale."""
    parse = first_message(lambda reply: [value for field, value in fields(reply) if field == 5])
    message = number(1, lease) + number(2, 1)  # field 2 asks for the keys
    return EtcdRequest(b"/etcdserverpb.Lease/LeaseTimeToLive", (message,), parse, reads=True)


def keepalive(leases: Sequence[int]) -> EtcdRequest:
    """Return the request that renews several etcd leases."""
    messages = tuple(number(1, lease) for lease in leases)
    return EtcdRequest(b"/etcdserverpb.Lease/LeaseKeepAlive", messages, _lease_responses, reads=True, is_stream=True)


def authenticate(user: str, password: str) -> EtcdRequest:
    """Build the request that logs in to etcd. etcd replies with an authentication token for later requests."""
    message = data(1, user.encode()) + data(2, password.encode())
    parse = first_message(lambda reply: dict(fields(reply))[2])
    return EtcdRequest(b"/etcdserverpb.Auth/Authenticate", (message,), parse, reads=True)


VERSION = EtcdRequest(
    b"/etcdserverpb.Maintenance/Status",
    (b"",),
    first_message(lambda reply: dict(fields(reply)).get(2, b"").decode()),
    reads=True,
)
"""The request for the version of a member; its reply is text such as 3.5.9."""

PING = txn([], [], reads=True)._replace(is_local=True)
"""An empty transaction. It needs no permission, and no majority."""

MEMBERS = EtcdRequest(b"/etcdserverpb.Cluster/MemberList", (b"",), first_message(member_list), reads=True)

WATCH = b"/etcdserverpb.Watch/Watch"
"""The path of the call that all watches of a connection share."""


def watch(id: int, keys: KeyRange, revision: int, deletes_only: bool) -> bytes:
    """Return the message that starts a watch from ``revision`` on, or from now on if that is 0."""
    parts = [_range(keys)]
    if revision:
        parts.append(number(3, revision))
    if deletes_only:
        parts.append(b"\x28\x00")  # the filter NOPUT
    parts.append(number(7, id))
    return data(1, b"".join(parts))


def unwatch(id: int) -> bytes:
    return data(2, number(1, id))
