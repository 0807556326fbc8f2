"""The Redis wire protocol: encoding commands, parsing replies, and turning error replies into exceptions.

redis-py only opens the connections, which covers TLS, passwords and the database. Then holdfast uses the sockets
itself, because redis-py would spend as much time on a request as the server does.
"""

import importlib
import math
import re
from collections.abc import Iterable, Sequence
from functools import cache
from typing import Any

from ... import model
from ..._util import forks
from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported
from ...model import Signal, UnfitServer
from ..dialing import hidden_reason
from ..tls import reason
from .script import Script

MAX_RESENDS = 8
"""How often a call is resent at most: for an unknown script, or after its `ScriptCall.refusal`."""

LARGE_BYTES = 1024
"""Replies that arrive in larger pieces are parsed by the package hiredis, if it is installed."""

CHANNELS = "holdfast:"
"""The prefix of holdfast's channels and keys."""

MAYBE_REPLACED = frozenset(("LOADING", "MASTERDOWN", "MISCONF", "NOREPLICAS", "READONLY", "UNBLOCKED"))
"""The error codes of a server that refuses writes. It may have been replaced, so the client reconnects."""

LOGIN_REFUSED = "refused the user or password"

# The reply that refuses a command does not show the kind of deployment, so the advice covers all kinds. They are kept
# apart, because Redis rejects all rules if it does not know one of the commands.
ACL_COMMANDS = (
    "+ping +time +scan +eval +evalsha +publish +subscribe +unsubscribe +@connection +@keyspace +@string +@hash "
    "+@sortedset -@dangerous +info"
)
ACL_ADDITIONS = (
    "after these, add for Sentinel: +role; for a cluster: +cluster|slots +cluster|nodes +asking; for a cluster of "
    "Redis 7 or newer, also: +ssubscribe +spublish; for a store or cache: +script|load +@set &__redis__:invalidate; "
    "these rules also take rights away, so give holdfast a user of its own on every server"
)
ACL_HELP = (
    f"the Redis user needs ACL permissions for the keys ~{CHANNELS}*, the channels &{CHANNELS}* and the "
    f"commands {ACL_COMMANDS}; {ACL_ADDITIONS}"
)
SENTINEL_ACL_HELP = (
    "on every Sentinel, the user needs +sentinel|get-master-addr-by-name +sentinel|master +sentinel|masters "
    "+sentinel|slaves +sentinel|myid"
)


class ErrorReply:
    __slots__ = ("text",)

    def __init__(self, text: str) -> None:
        self.text = text

    @property
    def code(self) -> str:
        return error_code(self.text)


_CODE_IN_SCRIPT = re.compile(r"^ERR Error running script .*: -([A-Z]+) ")


def error_code(text: str) -> str:
    """Return the word in an error message that names the kind of error, such as READONLY."""
    # Redis 6.2 and earlier wrap an error inside a script in another message.
    in_script = _CODE_IN_SCRIPT.match(text)
    return in_script[1] if in_script else text.partition(" ")[0]


class CrossSlot(Unsupported):
    """The CROSSSLOT error of a Redis cluster: a Lua script was called with keys from different hash slots."""


def bulk(value: str | bytes) -> bytes:
    """Encode one argument of a Redis command."""
    data = value.encode() if isinstance(value, str) else value
    return b"$%d\r\n%b\r\n" % (len(data), data)


def pack_milliseconds(seconds: float) -> bytes:
    return bulk(repr(seconds * 1000))


def pack_inbox(inbox: str) -> bytes:
    """Encode the channel of an inbox. A detached claim has none."""
    return bulk(f"{CHANNELS}{inbox}" if inbox else "")


def pack(*args: str | bytes) -> bytes:
    """Encode a Redis command. The first argument is its name."""
    return b"*%d\r\n%b" % (len(args), b"".join(map(bulk, args)))


class ScriptCall:
    """A call of a Lua script. ``rest`` has its ``count`` keys and arguments, already encoded."""

    __slots__ = ("count", "rest", "script")

    ready: bytes | None = None
    """The whole command, if a subclass has encoded it in advance for speed."""

    refusal: bytes | int | None = None
    """The reply, if any, after which ``self.replacement()`` is sent instead."""

    def __init__(self, script: Script, count: int, rest: bytes) -> None:
        self.script = script
        self.count = count
        self.rest = rest

    def replacement(self) -> ScriptCall:
        raise NotImplementedError

    def by_sha(self) -> bytes:
        return b"*%d\r\n%b%b" % (self.count + 2, self.script.by_sha, self.rest)

    def by_text(self) -> bytes:
        return b"*%d\r\n%b%b" % (self.count + 2, self.script.by_text, self.rest)


type Command = ScriptCall | bytes
"""What a connection can send: the call of a script, or any other command in encoded form."""


class WaitCommand(bytes):
    """An encoded WAIT command, which waits until replicas have received the connection's earlier writes."""

    __slots__ = ()


def wait_command(replicas: int, timeout_s: float) -> WaitCommand:
    # Round up, because WAIT with 0 waits for ever.
    return WaitCommand(pack("WAIT", str(replicas), str(math.ceil(timeout_s * 1000))))


ASKING = pack("ASKING")
ROLE = pack("ROLE")


def pack_body(body: Command) -> bytes:
    return body.by_sha() if isinstance(body, ScriptCall) else body


def is_unknown_script(reply: Any) -> bool:
    return type(reply) is ErrorReply and reply.text.startswith("NOSCRIPT")


def following(body: object, reply: object) -> ScriptCall | None:
    """Return the call to send in place of ``body``, if ``reply`` is its refusal."""
    if isinstance(body, ScriptCall) and body.refusal is not None and reply == body.refusal:
        return body.replacement()
    return None


def to_resend(bodies: list[Command], replies: Sequence[Any]) -> dict[int, bytes]:
    """Return the commands to send again, by the index of their request. Refused ones are replaced in ``bodies``."""
    # A second request is safe, since the server has answered that the first one did not do its work.
    again: dict[int, bytes] = {}
    loaded: set[Script] = set()
    for i, reply in enumerate(replies):
        body = bodies[i]
        if replacement := following(body, reply):
            bodies[i] = replacement
            again[i] = replacement.by_sha()
        elif isinstance(body, ScriptCall) and is_unknown_script(reply):
            # The first call by text loads the script for the later ones.
            again[i] = body.by_sha() if body.script in loaded else body.by_text()
            loaded.add(body.script)
        elif again and isinstance(body, bytes) and (type(body) is WaitCommand or body == ROLE):
            # WAIT applies to the requests before it, and a ROLE after it names the replicas that it may have counted.
            again[i] = body
    return again


@cache
def _hiredis() -> Any:
    try:
        with forks.importing():
            return importlib.import_module("hiredis").Reader
    except ImportError:
        return None


def _other_protocol(seen: object) -> OutcomeUnknown:
    return OutcomeUnknown(f"the server does not speak the Redis protocol: {seen!r}")


class ReplyParser:
    """Parses the replies of a Redis server. The data may arrive in pieces of any size."""

    __slots__ = ("_native", "_need", "_open", "_pieces", "_size")

    def __init__(self) -> None:
        # The data that is not parsed yet, and its size in bytes.
        self._pieces: list[bytes] = []
        self._size = 0
        # The least size of the next reply in bytes.
        self._need = 0
        # Incomplete arrays, each with its final length, the outermost first.
        self._open: list[tuple[list[Any], int]] = []
        self._native: Any = None  # a reader of hiredis, until it has no partial reply left

    @property
    def is_idle(self) -> bool:
        """Whether no reply is partly received."""
        return not (self._pieces or self._open or self._native)

    def read_one(self, piece: bytes) -> Any:
        """Return the value if ``piece`` is exactly one integer or bulk string, and otherwise None.

        This is a fast path, for use only while `is_idle`. After None, pass the same bytes to `feed`.
        """
        if piece[-2:] != b"\r\n":
            return None
        head, has_text, text = piece[:-2].partition(b"\r\n")
        if has_text:
            return text if head == b"$%d" % len(text) else None
        return int(head[1:]) if head[:1] == b":" else None

    def feed(self, piece: bytes) -> list[Any]:
        """Return the replies that ``piece`` completes. An incomplete one is kept for the next call."""
        if self._native or (len(piece) > LARGE_BYTES and self.is_idle and _hiredis()):
            return self._feed_hiredis(piece)
        data = self._join_pieces(piece) if self._pieces else piece
        done: list[Any] = []
        at = 0
        while (end := data.find(b"\r\n", at)) >= 0:
            # The kinds are literal numbers, and their parsing is inline, because this loop runs for every value.
            kind = data[at]
            line = data[at + 1 : end]
            stop = end + 2  # where the next value begins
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
            elif kind == 45:  # "-" begins an error reply
                value = ErrorReply(line.decode(errors="replace"))
            elif kind == 42:  # "*" starts an array
                count = int(line)
                value = None if count < 0 else []
                if count > 0:
                    at = stop = _read_strings(data, stop, value, count)
                    if len(value) < count:
                        self._open.append((value, count))
                        continue
            else:
                raise _other_protocol(data[at : at + 40])
            at = stop
            # The value belongs to the innermost open array. If that is then complete, it is the value of the next one.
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
            self._pieces = [data[at:]]
            self._size = len(data) - at
        return done

    def _join_pieces(self, piece: bytes) -> bytes:
        """Return the pieces so far and ``piece`` as one, or nothing if they are still too short for the next reply."""
        self._pieces.append(piece)
        self._size += len(piece)
        if self._size < self._need:
            return b""
        data = b"".join(self._pieces)
        self._pieces = []
        self._need = 0
        return data

    def _feed_hiredis(self, piece: bytes) -> list[Any]:
        self._native = reader = self._native or _hiredis()(protocolError=ValueError, replyError=ErrorReply)
        reader.feed(piece)
        done: list[Any] = []
        try:
            while self._native and (reply := reader.gets()) is not False:
                done.append(reply)
                if not reader.has_data():
                    self._native = None
        except ValueError:
            raise _other_protocol(piece[:40]) from None
        return done


def _read_strings(data: bytes, at: int, items: list[Any], count: int) -> int:
    """Append up to ``count`` bulk strings, from ``at`` on, to ``items``. Return the index after the last one."""
    find = data.find
    append = items.append
    size = len(data)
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


class LockSignal:
    """What is published to a claim's channel, before its id. Signals only save time, and may be lost."""

    ADMITTED = "a"
    ADMITTED_AND_WANTED = "b"
    WANTED = "w"
    CHECK = "c"
    ABSENT = "m"


_SIGNALS = {
    LockSignal.ADMITTED.encode(): (model.ADMITTED,),
    LockSignal.ADMITTED_AND_WANTED.encode(): (model.WANTED, model.ADMITTED),
    LockSignal.WANTED.encode(): (model.WANTED,),
    LockSignal.CHECK.encode(): (model.CHECK,),
    LockSignal.ABSENT.encode(): (model.MISCOUNTED, model.CHECK),
}
"""The kinds of signal by the first byte of a message. The rest of the message is the claim's id."""


def parse_signals(message: bytes, address: str | None) -> Iterable[Signal]:
    """Return the signals in a message. ``address`` is set if it came on the channel of a turnstile."""
    if address:
        return (Signal(model.CHANGED, address),)
    return [Signal(kind, message[1:].decode()) for kind in _SIGNALS.get(message[:1], ())]


def reply_or_error(reply: Any) -> Any:
    """Return the exception for an error reply, and any other reply unchanged."""
    return exception_for(reply.text) if type(reply) is ErrorReply else reply


REFUSED = "Redis refused the request"
"""The start of the message for an error reply that holdfast does not know."""


def exception_for(text: str) -> HoldfastError:
    """Return the exception for the text of an error reply."""
    code = error_code(text)
    return (
        _access_error(code, text)
        or _state_error(code, text)
        or _cluster_error(code, text)
        or _setup_error(code, text)
        or _script_error(text)
        or Unavailable(f"{REFUSED}: {text}")
    )


def _access_error(code: str, text: str) -> HoldfastError | None:
    """Return the exception if the server refuses the user, or something that the user is not allowed."""
    # Before a login, Redis accepts only small requests, and answers a larger script call with 'unauthenticated'.
    if (
        code in ("NOAUTH", "WRONGPASS")
        or "unauthenticated" in text
        or "invalid password" in text
        or "invalid username" in text.lower()
    ):
        return Misuse(f"Redis {LOGIN_REFUSED}: {text}; give them in the URL: redis://user:password@host")
    if code == "NOPERM" or "ACL failure" in text or "user executing the script can't" in text:
        # A Sentinel has its own users, and knows few of a server's commands.
        advice = SENTINEL_ACL_HELP if "run the 'sentinel" in text else ACL_HELP
        if "key" in text:
            advice += "; but if the user is restricted to one namespace, connect with that namespace= (or --namespace)"
        return Misuse(f"Redis forbids a command, key or channel that holdfast needs: {text}; {advice}")
    return None


def _state_error(code: str, text: str) -> HoldfastError | None:
    """Return the exception if the server cannot write at present."""
    if code == "READONLY":
        return Unavailable(f"this Redis is a read-only replica: {text}; connect to the primary")
    if code == "LOADING":
        return Unavailable(f"this Redis has just started and still loads its data: {text}")
    if code == "OOM" or "OOM command" in text:
        return Unavailable(
            f"Redis is out of memory and accepts no new locks or values: {text}; raise maxmemory or delete data"
        )
    if code == "NOREPLICAS":
        return Unavailable(f"Redis refuses writes, because it has too few replicas (min-replicas-to-write): {text}")
    return None


def _cluster_error(code: str, text: str) -> HoldfastError | None:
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
    return None


def _setup_error(code: str, text: str) -> HoldfastError | None:
    """Return the exception if the server, or the URL, is not set up as holdfast needs."""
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
    # A Sentinel knows neither scripts nor databases, and its reply does not show that it is a Sentinel.
    for_sentinel = "if this is the port of a Sentinel, connect to redis+sentinel://host:port/service instead"
    if "unknown command" in text and "eval" in text.lower():
        return Misuse(
            f"this Redis lacks a command that holdfast needs: {text}; in place of a fake server without Lua, "
            f"tests can use memory:// or holdfast.testing; {for_sentinel}"
        )
    if "unknown command" in text:
        return Misuse(f"this Redis lacks a command that holdfast needs: {text}; {for_sentinel}")
    return None


_LACKING_IN_SCRIPT = re.compile(
    r"not allowed from script|Unknown (\w+ )?command called from|nonexistent global variable '(cmsgpack|struct)'"
)


def _script_error(text: str) -> HoldfastError | None:
    """Return the exception if scripts lack a command or a library. The server does not say which command."""
    if not _LACKING_IN_SCRIPT.search(text):
        return None
    return UnfitServer(
        "this Redis does not let scripts do all that holdfast needs, which includes TIME and the commands for keys, "
        f"strings, hashes and sorted sets (Redis replied: {text}); run holdfast doctor to see what is missing, and "
        "allow that or use another server"
    )


def connection_error(error: BaseException, where: str) -> HoldfastError:
    # valkey-py has its own exception classes with the same names, so compare the names.
    kinds = {kind.__name__ for kind in type(error).__mro__}
    text = str(error) or type(error).__name__
    if "AuthenticationError" in kinds and "NOAUTH" not in text and "WRONGPASS" not in text:
        return exception_for(f"WRONGPASS {text}")
    if kinds & {"ResponseError", "AuthenticationError"}:
        return exception_for(text)
    cause = error.__context__
    if isinstance(cause, OSError) and " connecting to " in text:
        # redis-py repeats the address, and may put the cause's text where it expects a number, or the reverse.
        text = hidden_reason(cause) or cause.strerror or str(cause) or text
    return Unavailable(f"no connection to Redis at {where}: {reason(text)}")
