"""The handshake with a Redis node: whether it suits a quorum or a store, and whether a restart loses its data."""

import re
from typing import Any

from ....errors import Misuse, OutcomeUnknown, Unavailable, Unsupported
from ... import names
from ..protocol import ACL_HELP, ErrorReply, pack, reply_or_error
from .group import NodeGroup, ServerIdentity

OLDEST = (5, 0)
"""The oldest version of Redis whose scripts may read the clock before they write."""

SYNCED = {b"appendonly": b"yes", b"appendfsync": b"always", b"no-appendfsync-on-rewrite": b"no"}
"""The settings of a server that writes each change to its disk before it acknowledges it."""

GET_SYNCING = pack("CONFIG", "GET", "*append*")

_NEVER = -1
"""What INFO gives as the duration of something that has not happened."""


def is_synced(config: Any) -> bool:
    """Return whether a reply to `GET_SYNCING` shows that a restart loses nothing. A refusal does not."""
    if isinstance(config, (ErrorReply, Exception)):
        return False
    return SYNCED.items() <= dict(zip(config[::2], config[1::2], strict=True)).items()


def has_loaded_keys(info: bytes) -> bool:
    """Return whether a reply to INFO shows that the server has started with keys from its disk.

    ``lua/marker/_info.lua`` of the Redis engine reads the same signs.
    """

    def field(name: bytes) -> int | None:
        match = re.search(name + rb":(-?\d+)", info)
        return int(match[1]) if match else None

    keys = sum(map(int, re.findall(rb":keys=(\d+)", info)))
    # No field counts the keys from an append-only file. But only loading or rewriting one gives it a base size.
    has_read_log = bool(field(b"aof_base_size")) and field(b"aof_last_rewrite_time_sec") == _NEVER
    if has_read_log and keys:
        return True
    loaded = field(b"rdb_last_load_keys_loaded")
    if loaded is not None:
        return bool(loaded or field(b"rdb_last_load_keys_expired"))
    # Redis 5 and 6 lack that field. Each key that a client has made counts as a change, but a loaded one does not.
    changes = field(b"rdb_changes_since_last_save")
    return changes is not None and keys > changes


def greeting[K: int | str](group: NodeGroup[K]) -> tuple[bytes, int]:
    """Return the encoded commands of the handshake, which also load ``group.preloaded``, and their count."""
    loads = [pack("SCRIPT", "LOAD", script.source) for script in group.preloaded]
    reads = [pack("ZRANGE", group.history_key, "0", "-1", "WITHSCORES")] if group.history_key else []
    commands = (pack("INFO"), GET_SYNCING, *loads, *reads)
    return b"".join(commands), len(commands)


def identify_in[K: int | str](group: NodeGroup[K], replies: list[Any], where: str) -> ServerIdentity:
    """Do as `identify` does, and add the server's history if ``group`` keeps one."""
    identity = identify(replies, where, group.kind)
    last = reply_or_error(replies[-1])
    if isinstance(last, OutcomeUnknown):
        raise Unavailable(f"the server at {where} did not answer on a new connection: {last}")
    if group.history_key and not isinstance(last, Exception):
        identity = identity._replace(history=dict(zip(last[::2], map(int, last[1::2]), strict=True)))
    names.check_server(names.host_in(where), {where: identity.run_id}, former=identity.history or ())
    return identity


def identify(replies: list[Any], where: str, kind: str) -> ServerIdentity:
    """Return the identity of a server from its replies to the greeting. ``kind`` is `NodeGroup.kind`.

    Raises `Unavailable` if the server did not reply, is a replica, or is still loading its data. Raises `Misuse` or
    `Unsupported` if its version or configuration is unsuitable.
    """
    info, config = map(reply_or_error, replies[:2])
    for reply in (info, config):
        if isinstance(reply, (OutcomeUnknown, Unavailable)):
            raise Unavailable(f"the server at {where} did not answer INFO and CONFIG GET: {reply}")
    if isinstance(info, Exception):
        raise Misuse(
            f"the server at {where} refuses the command INFO, which holdfast needs on every server of a {kind}: "
            f"{info}; check the server's ACL: {ACL_HELP}"
        )
    fields = dict(line.split(b":", 1) for line in info.splitlines() if b":" in line)
    version = tuple(int(part) for part in fields[b"redis_version"].split(b".")[:2])
    if version < OLDEST:
        found, oldest = (".".join(map(str, numbers)) for numbers in (version, OLDEST))
        raise Unsupported(f"the server at {where} is Redis {found}; a {kind} needs Redis {oldest} or newer")
    # Valkey calls this field server_mode, and Redis calls it redis_mode.
    mode = (fields.get(b"server_mode") or fields.get(b"redis_mode", b"standalone")).decode()
    if mode != "standalone":
        raise Unsupported(
            f"the server at {where} runs in {mode} mode; each node of a {kind} must be a standalone server"
        )
    if fields.get(b"role", b"master") != b"master":
        raise Unavailable(
            f"the server at {where} is a replica, but each Redis server in a holdfast {kind} must be an "
            "independent primary"
        )
    if fields.get(b"loading", b"0") != b"0":
        raise Unavailable(f"the server at {where} has just started and is still loading its data")
    was_replica = bool(fields.get(b"master_replid2", b"").strip(b"0"))
    # The uptime is a difference of whole seconds, so it can be nearly one too high.
    uptime_s = max(0, int(fields.get(b"uptime_in_seconds", 0)) - 1)
    return ServerIdentity(
        fields[b"run_id"], is_synced(config), was_replica, uptime_s, has_loaded_keys=has_loaded_keys(info)
    )
