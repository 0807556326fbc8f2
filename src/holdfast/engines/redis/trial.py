"""Trying the commands that holdfast sends, inside a script and outside, for `holdfast doctor`.

ACL DRYRUN knows neither of a proxy, nor of what a service forbids to scripts alone. So each command is really run, but
in a form that changes no data, on a key that never exists.
"""

from collections.abc import Callable
from dataclasses import replace
from typing import Any, NamedTuple

from ..._transport.operations import unwrap
from ..._transport.redis.connections import RedisConnection
from ..._transport.redis.protocol import CHANNELS, MAYBE_REPLACED, ErrorReply, is_unknown_script, pack
from ..._transport.redis.script import Script
from ..._util.lua_files import LuaArgument, LuaKey, read_lua
from ..common.facts import NodeFacts, one_line


class TrialCall:
    MISSING_KEY = LuaKey(1)  # never exists
    SILENT_CHANNEL = LuaArgument(1)  # no client listens on it


TRIAL = Script(read_lua(__name__, "trial.lua", TrialCall))
CHANNEL = f"{CHANNELS}x"


class CommandNeeds(NamedTuple):
    """What an engine sends. A name that starts with ``script:`` stands for a call inside a script."""

    for_locks: frozenset[str]
    """Without one of these, some kind of lock cannot be acquired, waited for, renewed or released."""
    for_others: frozenset[str]
    """Locks work without these."""


def _names(plain: str, in_scripts: str) -> frozenset[str]:
    return frozenset((*plain.split(), *(f"script:{name}" for name in in_scripts.split())))


_FOR_ALL_LOCKS = _names(
    "eval evalsha publish subscribe",
    "time get set del exists pexpire pttl hget hmget hset hdel zadd zrange zrank zrem zscore cmsgpack",
)
OF_REDIS = CommandNeeds(
    for_locks=_FOR_ALL_LOCKS | _names("hdel", "hgetall hlen zrangebyscore"),
    for_others=_names("ping scan unsubscribe", "publish expire persist hexists hincrby"),
)
OF_QUORUM = CommandNeeds(
    for_locks=_FOR_ALL_LOCKS | _names("info", "hexists hvals zcard"),
    for_others=_names("ping", "publish scan persist hgetall hincrby zremrangebyrank"),
)

_NO_WRITES = MAYBE_REPLACED | {"OOM"}
_PASSING = ("ASK", "BUSY", "CLUSTERDOWN", "LOADING", "MOVED", "TRYAGAIN")
"""The error codes that say nothing about a command."""


def with_trial(
    facts: NodeFacts,
    connection: RedisConnection,
    *,
    key: bytes,
    is_in_namespace: bool,
    needs: CommandNeeds,
    timeout_s: float,
) -> NodeFacts:
    """Add to ``facts`` what the server refuses. Afterwards ``connection`` is subscribed, and of no further use.

    ``is_in_namespace`` says that ``key`` is in a namespace which the user has named.
    """

    def execute(*words: str | bytes) -> Any:
        return unwrap(connection.exchange(pack(*words), 1, timeout_s)[0])

    if _may_only_read(execute, key):
        return _not_tried(facts, "this user may not write")
    if not is_in_namespace and _refuses_key(execute("GET", key)):
        return _not_tried(facts, "this user has only some keys; pass its --namespace, and --try-lock")
    errors = _try_script(execute, key) | _try_plain(execute, key)
    if passing := [error for error in errors.values() if error.code in _PASSING]:
        return _not_tried(facts, one_line(passing[0].text))
    says = dict(facts.says)
    refused: dict[str, str] = {}
    for name, error in errors.items():
        if error.code in _NO_WRITES:
            says["refuses_writes"] = one_line(error.text)
        else:
            refused[name] = one_line(error.text)
    for_locks = [name for name in refused if name in needs.for_locks]
    for_others = [name for name in refused if name in needs.for_others]
    says["refused_for_locks"] = " ".join(for_locks)
    says["refused_for_others"] = " ".join(for_others)
    if names := for_locks or for_others:
        says["refusal"] = refused[names[0]]
    return replace(facts, says=says)


def _not_tried(facts: NodeFacts, why: str) -> NodeFacts:
    return replace(facts, unread={**facts.unread, "trial": why})


def _may_only_read(execute: Callable[..., Any], key: bytes) -> bool:
    """Return whether this is a user for monitoring, whose rights say nothing about those of the programs."""
    writes = (execute("SET", key, "", "XX"), execute("HDEL", key, ""), execute("DEL", key))
    if not all(type(reply) is ErrorReply and reply.code == "NOPERM" for reply in writes):
        return False
    writes_other_keys = any(map(_refuses_key, writes)) and _refuses_key(execute("GET", key))
    return not writes_other_keys


def _refuses_key(reply: Any) -> bool:
    """Return whether the user has the command, but not for this key."""
    return type(reply) is ErrorReply and "to access" in reply.text


def _try_script(execute: Callable[..., Any], key: bytes) -> dict[str, ErrorReply]:
    reply = execute("EVAL", TRIAL.source, "1", key, CHANNEL)
    if type(reply) is ErrorReply:
        return {"eval": reply}
    # Redis 6.2 and earlier leave the sign of an error in front of some codes.
    errors = {f"script:{name.decode()}": ErrorReply(text.decode(errors="replace").lstrip("-")) for name, text in reply}
    reply = execute("EVALSHA", TRIAL.sha, "1", key, CHANNEL)
    if type(reply) is ErrorReply and not is_unknown_script(reply):
        errors["evalsha"] = reply
    return errors


def _try_plain(execute: Callable[..., Any], key: bytes) -> dict[str, ErrorReply]:
    replies = {
        "ping": execute("PING"),
        "info": execute("INFO", "server"),
        "scan": execute("SCAN", "0", "COUNT", "1"),
        "hdel": execute("HDEL", key, ""),
        "publish": execute("PUBLISH", CHANNEL, ""),
        "unsubscribe": execute("UNSUBSCRIBE", CHANNEL),
        "subscribe": execute("SUBSCRIBE", CHANNEL),
    }
    return {name: reply for name, reply in replies.items() if type(reply) is ErrorReply}
