"""Sends batches of requests to ZooKeeper and collects the replies. A batch is a pipeline, not a transaction."""

import itertools
import struct
from collections.abc import Callable, Sequence
from importlib import import_module
from typing import Any

from .connection import ReplySlot, post
from .errors import exceptions

serialization: Any = import_module("kazoo.protocol.serialization")  # kazoo has no type annotations.
states: Any = import_module("kazoo.protocol.states")

_INT = struct.Struct(">i").unpack_from

EPHEMERAL = 1
SEQUENTIAL = 2
CONTAINER = 4

RESENDS = 8
"""How often in a row a throttled read is sent again. Each has waited in the server's queue, which is its pause."""

Create = serialization.Create
Create2 = serialization.Create2
Delete = serialization.Delete
CheckVersion = serialization.CheckVersion
Exists = serialization.Exists
GetACL = serialization.GetACL
GetData = serialization.GetData
SetData = serialization.SetData
Sync = serialization.Sync
Transaction = serialization.Transaction

NodeExistsError = exceptions.NodeExistsError
NoNodeError = exceptions.NoNodeError
BadVersionError = exceptions.BadVersionError
NotEmptyError = exceptions.NotEmptyError
NoAuthError = exceptions.NoAuthError
QuotaExceededError = exceptions.QuotaExceededError
ThrottledOpError = exceptions.ThrottledOpError
UnimplementedError = exceptions.UnimplementedError


class CreateContainer(Create2):  # type: ignore[misc, valid-type]
    """A request to create a container node, which ZooKeeper deletes automatically once its last child is gone."""

    type = 19


class GetChildren(serialization.GetChildren):  # type: ignore[misc]
    """kazoo's request for the names of a znode's children, with faster decoding."""

    @classmethod
    def deserialize(cls, data: bytes, offset: int) -> list[str]:
        (count,) = _INT(data, offset)
        text = data.decode("latin-1")
        names: list[str] = []
        at = offset + 4
        for _ in range(count):
            start = at + 4
            at = start + _INT(data, at)[0]
            names.append(text[start:at])
        return names


class GetEphemerals(GetChildren):
    """A request for the paths of the session's ephemeral znodes below ``path``. ZooKeeper knows it since 3.6."""

    type = 103

    def serialize(self) -> Any:
        request: Any = self
        return serialization.write_string(request.path)


class Confirm(Transaction):  # type: ignore[misc, valid-type]
    """A transaction that changes nothing. It is answered only once a majority of the servers has logged it."""


_ANSWERED_ALONE = (Exists, GetACL, GetChildren, GetData, Sync)
_READS = (Confirm, *_ANSWERED_ALONE)


def writes(requests: Sequence[Any]) -> bool:
    """Return whether one of the requests may change something."""
    return any(type(request) not in _READS for request in requests)


def is_confirmed(requests: Sequence[Any], replies: Sequence[Any]) -> bool:
    """Return whether a majority of the servers has logged one of the requests, so that the session was alive."""
    for request, reply in zip(requests, replies, strict=True):
        is_logged = type(request) not in _ANSWERED_ALONE
        if is_logged and not isinstance(reply, Exception):
            return True
    return False


def send(client: Any, requests: Sequence[Any], done: Callable[[list[Any]], None], resends: int = RESENDS) -> None:
    """Send the requests in order, without waiting. ``done`` is called once, with a reply or an exception for each.

    The connection's I/O thread calls ``done``, or the sending thread if the session has ended.
    """
    replies: list[Any] = [exceptions.ConnectionLoss()] * len(requests)
    arrived = itertools.count(1)

    def put(index: int, reply: Any) -> None:
        replies[index] = reply
        if next(arrived) != len(replies):
            return
        if ThrottledOpError in map(type, replies):
            _read_again(client, requests, replies, done, resends)
        else:
            done(replies)

    post(client, [(request, ReplySlot(put, index)) for index, request in enumerate(requests)])


def _read_again(
    client: Any, requests: Sequence[Any], replies: list[Any], done: Callable[[list[Any]], None], resends: int
) -> None:
    """Repeat the reads from the first throttled request on, and call ``done`` with their new replies.

    Reads are repeated here because many set a watch, and have no caller that would retry. A read that was answered is
    repeated too, since it may rely on a throttled `sync` before it. A write is left to its caller's retry: sent from
    here, it could arrive after the request that withdraws it.
    """
    first = list(map(type, replies)).index(ThrottledOpError)
    reads = [index for index in range(first, len(requests)) if type(requests[index]) in _READS]

    def finish(new_replies: list[Any]) -> None:
        for index, reply in zip(reads, new_replies, strict=True):
            replies[index] = reply
        done(replies)

    # After a break, kazoo would send the reads to the next server, before that is checked.
    has_broken = isinstance(replies[-1], (exceptions.ConnectionLoss, exceptions.SessionExpiredError))
    resends_left = RESENDS if first else resends  # a long batch may get through piece by piece
    if reads and resends_left and not has_broken:
        send(client, [requests[index] for index in reads], finish, resends_left - 1)
    else:
        finish([replies[-1] if has_broken else replies[first]] * len(reads))


def step_results(reply: Any) -> list[Any]:
    """Return the result of each step of a transaction. If it has failed, the first result is the cause."""
    results: list[Any] = reply if isinstance(reply, list) else [reply]  # pyright: ignore[reportUnknownVariableType]
    return [result for result in results if not isinstance(result, exceptions.RolledBackError)]


def ignore(replies: list[Any]) -> None:
    """Ignore the replies to requests whose outcome does not matter."""
