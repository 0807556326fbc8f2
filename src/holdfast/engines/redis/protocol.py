"""The Redis wire protocol: encoding commands, parsing replies, and turning error replies into holdfast's exceptions.

redis-py is used only to open connections, which covers TLS, passwords and selecting a database. After that, holdfast
reads and writes the sockets itself, for speed. Acquiring and releasing a lock takes just two round trips. redis-py
would spend as much time on them as the server does.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Any

from ... import model
from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported
from ...model import Signal
from ..common.tls import reason
from .scripts import Script

MAX_RESENDS = 4
"""The maximum number of times that a Lua script call is resent.

A call is resent if the Redis server does not have the script cached, or if the lock is stored in another
format than the client assumed. A quick release by HDEL is also resent, as a script call, if it deleted nothing.
"""

CHANNELS = "holdfast:"
"""The prefix of holdfast's Pub/Sub channel names. Its Redis keys start with the same prefix."""

MAYBE_REPLACED = frozenset(("LOADING", "MASTERDOWN", "MISCONF", "NOREPLICAS", "READONLY", "UNBLOCKED"))
"""The Redis error codes which mean that the server refuses writes. It is a replica, is loading its data, cannot save to
disk, or has lost its replicas.

A failover may have happened, so the client closes its connections and looks up the primary again.
"""

ACL_HELP = (
    f"the Redis user needs ACL permissions for the keys ~{CHANNELS}*, the channels &{CHANNELS}* and the "
    "commands +ping +time +scan +eval +evalsha +publish +subscribe +unsubscribe +@connection +@keyspace "
    "+@string +@hash +@sortedset -@dangerous"
)


class ErrorReply:
    """An error reply of a Redis server."""

    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text

    @property
    def code(self) -> str:
        """The first word of the error message, such as READONLY, which names the kind of error."""
        return error_code(self.text)


_CODE_IN_SCRIPT = re.compile(r"^ERR Error running script .*: -([A-Z]+) ")


def error_code(text: str) -> str:
    """Return the word in an error message that names the kind of error, such as READONLY."""
    # In Redis 6.2 and earlier, an error inside a Lua script is wrapped in another message, so look for
    # the inner error code first.
    in_script = _CODE_IN_SCRIPT.match(text)
    return in_script[1] if in_script else text.partition(" ")[0]


class CrossSlot(Unsupported):
    """The CROSSSLOT error of a Redis cluster: a Lua script was called with keys from different hash slots."""


# The following code encodes commands in the Redis wire protocol.


def bulk(value: str | bytes) -> bytes:
    """Encode one argument of a Redis command."""
    data = value.encode() if isinstance(value, str) else value
    return b"$%d\r\n%b\r\n" % (len(data), data)


def pack(*args: str | bytes) -> bytes:
    """Encode a Redis command. The first argument is its name."""
    return b"*%d\r\n%b" % (len(args), b"".join(map(bulk, args)))


class ScriptCall:
    """A call of a Lua script on a Redis server."""

    # `rest` has the keys and arguments, already encoded, and `count` is the number of encoded items.

    __slots__ = ("count", "rest", "script")

    ready: bytes | None = None
    """The complete Redis command as bytes, if a subclass has encoded it in advance for speed. Otherwise None."""

    refusal: bytes | int | None = None
    """The reply that means "the server cannot handle this call", or None if there is no such reply.

    If the server gives that reply, the client sends ``self.replacement()`` instead.
    """

    def __init__(self, script: Script, count: int, rest: bytes) -> None:
        self.script = script
        self.count = count
        self.rest = rest

    def replacement(self) -> ScriptCall:
        raise NotImplementedError

    def by_sha(self) -> bytes:
        """Encode the call as an EVALSHA command, which contains only the hash of the script."""
        return b"*%d\r\n%b%b" % (self.count + 2, self.script.by_sha, self.rest)

    def by_text(self) -> bytes:
        """Encode this Lua script call as a Redis EVAL command, which sends the script's full source code."""
        return b"*%d\r\n%b%b" % (self.count + 2, self.script.by_text, self.rest)


class FieldRemoval(ScriptCall):
    """A Redis command that deletes a field of a hash."""

    # Unlike its base class, this class calls no Lua script. It sends a plain HDEL, whose encoded key and
    # field name are in `self.rest`.

    __slots__ = ()

    refusal = 0

    def by_sha(self) -> bytes:
        return b"*3\r\n$4\r\nHDEL\r\n" + self.rest

    by_text = by_sha


class WaitCommand(bytes):
    """An encoded WAIT command, which waits until replicas have received the connection's earlier writes."""

    __slots__ = ()


def pack_body(body: ScriptCall | bytes) -> bytes:
    return body.by_sha() if isinstance(body, ScriptCall) else body


def is_unknown_script(reply: Any) -> bool:
    """Return whether a server refused a script call because it does not know the script."""
    return type(reply) is ErrorReply and reply.text.startswith("NOSCRIPT")


def following(body: Any, reply: Any) -> ScriptCall | None:
    if isinstance(body, ScriptCall) and body.refusal is not None and reply == body.refusal:
        return body.replacement()
    return None


def to_resend(bodies: list[Any], replies: Sequence[Any]) -> list[int]:
    """Return the indexes of the Redis requests to send again, for example because the server did
    not know their Lua scripts.

    If a request has to be rewritten before its retry, update it in ``bodies``.
    """
    again: list[int] = []
    for i, reply in enumerate(replies):
        if other := following(bodies[i], reply):
            # Retry with the replacement request `other`. This happens, for example, if the request was built for the
            # old storage format of a lock, but Redis has the new one.
            bodies[i] = other
            again.append(i)
        elif is_unknown_script(reply) or (type(bodies[i]) is WaitCommand and again and again[-1] == i - 1):
            # A Redis WAIT command applies to the request just before it, so it is resent whenever that request is.
            again.append(i)
    return again


def pack_with_sources(bodies: Sequence[Any]) -> bytes:
    """Encode requests as Redis commands for a server that may not have their Lua scripts cached.

    The first call of each script includes its source. Later calls refer to the script by its hash.
    """
    known: set[int] = set()
    payload: list[bytes] = []
    for body in bodies:
        if not isinstance(body, ScriptCall) or isinstance(body, FieldRemoval):
            payload.append(pack_body(body))
            continue
        payload.append(body.by_sha() if id(body.script) in known else body.by_text())
        known.add(id(body.script))
    return b"".join(payload)


class ReplyParser:
    """Parses the replies of a Redis server. The data may arrive in pieces of any size."""

    __slots__ = ("_need", "_open", "_pieces", "_size")

    def __init__(self) -> None:
        self._pieces: list[bytes] = []
        self._size = 0
        # This is the minimum size of the next reply in bytes. Parsing waits until that many bytes have arrived.
        self._need = 0
        # Incomplete arrays, each with its final length, the outermost first.
        self._open: list[tuple[list[Any], int]] = []

    @property
    def is_idle(self) -> bool:
        """Whether the parser is between replies, with no partly received reply in its buffer."""
        return not (self._pieces or self._open)

    def read_one(self, piece: bytes) -> Any:
        """Parse ``piece``, data received from Redis, if it consists of exactly one integer or bulk string reply. Return
        that value, or None for any other data.
        """
        # This is a fast path for the most common replies. If it returns None, the caller must pass the same bytes to
        # the full parser, `feed`. Do not use it while `feed` is in the middle of a reply.
        if piece[-2:] != b"\r\n":
            return None
        kind = piece[:1]
        if kind == b"$":
            head, _, text = piece[1:-2].partition(b"\r\n")
            return text if len(text) == int(head) else None
        return int(piece[1:-2]) if kind == b":" and piece.count(b"\r\n") == 1 else None

    def feed(self, piece: bytes) -> list[Any]:
        """Parse ``piece``, the next bytes received from the Redis server, and return the replies that it completes. An
        incomplete reply is kept for the next call.
        """
        data = piece
        if self._pieces:
            self._pieces.append(piece)
            self._size += len(piece)
            if self._size < self._need:
                return []
            data = b"".join(self._pieces)
            self._pieces, self._need = [], 0
        done: list[Any] = []
        at = 0
        while (end := data.find(b"\r\n", at)) >= 0:
            kind, line, stop = data[at], data[at + 1 : end], end + 2
            value: Any
            if kind == 36:  # "$" starts a bulk string
                size = int(line)
                if size < 0:
                    value = None
                else:
                    stop += size + 2
                    if len(data) < stop:
                        self._need = stop - at
                        break
                    value = data[end + 2 : stop - 2]
            elif kind == 58:  # ":" begins an integer
                value = int(line)
            elif kind == 43:  # "+" begins a simple string
                value = line
            elif kind == 45:  # 45 is "-", which begins an error reply.
                value = ErrorReply(line.decode(errors="replace"))
            elif kind == 42:  # "*" starts an array
                value, count = [], int(line)
                if count > 0:
                    at = stop = _read_strings(data, stop, value, count)
                    if len(value) < count:
                        self._open.append((value, count))
                        continue
            else:
                raise OutcomeUnknown(f"the server does not speak the Redis protocol: {data[at : at + 40]!r}")
            at = stop
            while self._open:
                items, count = self._open[-1]
                items.append(value)
                if len(items) < count:
                    break
                value = items
                self._open.pop()
            else:
                done.append(value)
                if at == len(data):
                    return done
        if at < len(data):
            self._pieces, self._size = [data[at:]], len(data) - at
        return done


def _read_strings(data: bytes, at: int, items: list[Any], count: int) -> int:
    """Parse up to ``count`` bulk strings of a Redis array reply from ``data``, starting at the index ``at``,
    and append them to ``items``.
    """
    # Returns the index in `data` just after the last complete string.
    find, append, size = data.find, items.append, len(data)
    for _ in range(count):
        end = find(b"\r\n", at)
        if end < 0 or data[at] != 36:  # 36 is "$", which begins a bulk string.
            break
        length = int(data[at + 1 : end])
        if length < 0:
            append(None)
            at = end + 2
            continue
        stop = end + 2 + length
        if size < stop + 2:
            break
        append(data[end + 2 : stop])
        at = stop + 2
    return at


_SIGNALS = {b"a": (model.ADMITTED,), b"w": (model.WANTED,), b"b": (model.WANTED, model.ADMITTED), b"c": (model.CHECK,)}
"""Maps the first byte of a Pub/Sub message to the kinds of lock notification that the message carries.

For example, "a" means that the lock was granted. The rest of the message is the id of the lock request.
"""


def parse_signals(message: bytes, address: str | None) -> Iterable[Signal]:
    """Parse a Redis pub/sub message into the notifications about locks that it carries."""
    # There are two kinds of message. If `address` is set, the message only says that the queue of that lock has
    # changed. Otherwise the message has one letter for the kind of notification, followed by the id of a lock request.
    if address:
        return (Signal(model.CHANGED, address),)
    return [Signal(kind, message[1:].decode()) for kind in _SIGNALS.get(message[:1], ())]


# The following functions convert Redis error replies to holdfast's exceptions.


def reply_or_error(reply: Any) -> Any:
    """Convert a Redis error reply to an exception, and return it without raising it. Return
    any other reply unchanged.
    """
    return exception_for(reply.text) if type(reply) is ErrorReply else reply


def exception_for(text: str) -> HoldfastError:
    """Return the exception for an error message of a Redis server."""
    code = error_code(text)
    # Before a login, Redis accepts only small requests, and answers a larger script call with 'unauthenticated'.
    if (
        code in ("NOAUTH", "WRONGPASS")
        or "unauthenticated" in text
        or "invalid password" in text
        or "invalid username" in text.lower()
    ):
        return Misuse(f"Redis refused the user or password: {text}; give them in the URL: redis://user:password@host")
    if code == "NOPERM" or "ACL failure" in text or "user executing the script can't" in text:
        return Misuse(f"Redis forbids a command, key or channel that holdfast needs: {text}; {ACL_HELP}")
    if code == "READONLY":
        return Unavailable(f"this Redis is a read-only replica: {text}; connect to the primary")
    if code == "LOADING":
        return Unavailable(f"this Redis has just started and still loads its data: {text}")
    if code == "OOM" or "OOM command" in text:
        return Unavailable(
            f"Redis is out of memory and accepts no new locks or values: {text}; raise maxmemory or delete data"
        )
    if code in ("MOVED", "ASK", "CROSSSLOT"):
        kind = CrossSlot if code == "CROSSSLOT" else Unsupported
        return kind(f"this Redis is a node of a cluster: connect to redis+cluster://host,host instead ({text})")
    if code == "TRYAGAIN":
        return Unavailable(
            f"the cluster is moving the hash slot of the requested lock or value to another node: {text}"
        )
    if code == "CLUSTERDOWN":
        return Unavailable(
            f"no node of the cluster serves the hash slot of the requested lock or value at present: {text}"
        )
    if code == "NOREPLICAS":
        return Unavailable(f"Redis refuses writes, because it has too few replicas (min-replicas-to-write): {text}")
    if "non deterministic" in text:
        return Misuse(f"this Redis is too old, holdfast needs Redis 5 or newer: {text}")
    if code == "WRONGTYPE" or "WRONGTYPE" in text:
        return Misuse(
            f"another program uses one of holdfast's Redis keys (Redis replied: {text}); connect with a "
            "namespace= of your own"
        )
    if "SELECT is not allowed in cluster mode" in text:
        return Misuse(
            f"this cluster has only the database 0 (Redis replied: {text}); remove the database number from the "
            "end of the URL"
        )
    if "DB index" in text:
        return Misuse(
            f"Redis has no such database: {text}; change the number at the end of the URL, or increase the "
            "server setting 'databases'; on a cluster with Valkey 9 or newer, that setting is called "
            "'cluster-databases'"
        )
    if "unknown command" in text:
        return Misuse(f"this Redis lacks a command that holdfast needs: {text}")
    return Unavailable(f"Redis refused the request: {text}")


def connection_error(error: BaseException, where: str, tried_s: float) -> HoldfastError:
    """Return the exception for a failed attempt to connect to a Redis server."""
    # valkey-py has its own exception classes with the same names, so compare the names.
    kinds = {kind.__name__ for kind in type(error).__mro__}
    text = reason(error) or type(error).__name__
    if "AuthenticationError" in kinds and "NOAUTH" not in text and "WRONGPASS" not in text:
        return exception_for(f"WRONGPASS {text}")
    if kinds & {"ResponseError", "AuthenticationError"}:
        return exception_for(text)
    return Unavailable(f"no connection to Redis at {where} (tried for {tried_s:.1f} s): {text}")
