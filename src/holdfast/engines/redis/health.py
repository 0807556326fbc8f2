"""The facts about a Redis or Valkey server, Sentinel service or cluster, for `holdfast doctor`.

No data is changed. Besides the commands of `trial`, these are sent: INFO, CONFIG GET, TIME, PING, ACL WHOAMI,
ACL DRYRUN, CLUSTER INFO, CLUSTER NODES, SENTINEL MASTER, and HMGET for the marker. To measure latency, a read-only
script is called with EVALSHA. It is never uploaded, so a server that lacks it just replies NOSCRIPT.
"""

from collections.abc import Callable, Sequence
from contextlib import closing
from dataclasses import replace
from functools import partial
from typing import Any, NamedTuple, cast

from ..._transport.operations import run, unwrap
from ..._transport.redis.connections import RedisConnection
from ..._transport.redis.nodes.handshake import has_loaded_keys
from ..._transport.redis.protocol import ErrorReply, ScriptCall, pack, pack_body, reply_or_error
from ..._transport.redis.target import RedisTarget
from ...errors import HoldfastError, Misuse, Unavailable
from ...model import Turnstile
from ..common.facts import (
    ClockOffset,
    EngineFacts,
    NodeFacts,
    ServerAccess,
    ask_each,
    clock_offset,
    measure,
    one_line,
)
from .deployments import Address, ClusterAddresses, SentinelAddresses
from .engine import RedisEngine
from .marker import Place
from .marker_reading import read_delay
from .one_endpoint import PROBES
from .sentinel import connect_to_primary, without_login
from .slots import SLOTS, NodeBatch, SlotMap, load_slots, slot_of
from .trial import CHANNEL, OF_REDIS, with_trial

INFO = (
    "redis_version", "valkey_version", "redis_mode", "run_id", "role", "uptime_in_seconds", "hz", "loading",
    "used_memory", "connected_slaves", "aof_enabled", "aof_last_write_status", "aof_delayed_fsync",
    "rdb_last_bgsave_status", "evicted_keys", "latest_fork_usec", "cluster_enabled", "master_link_status",
    "min_slaves_good_slaves",
)  # fmt: skip

CONFIG = (
    "save", "appendonly", "appendfsync", "no-appendfsync-on-rewrite", "maxmemory", "maxmemory-policy",
    "min-replicas-to-write", "min-replicas-max-lag", "stop-writes-on-bgsave-error", "timeout", "cluster-node-timeout",
    "repl-diskless-sync", "repl-diskless-sync-delay",
)  # fmt: skip

type Commands = Sequence[tuple[str, ...]]
"""Commands, each as its words."""

NEEDS_IN_CLUSTER = (("CLUSTER", "SLOTS"), ("ASKING",), ("SPUBLISH", CHANNEL, ""), ("SSUBSCRIBE", CHANNEL))
NEEDS_BY_SENTINEL = (("ROLE",),)


class ServerProbe(NamedTuple):
    """What to ask of a server, and for how long."""

    call: bytes
    """An encoded command to time besides PING, or empty."""
    needs: Commands
    """The commands whose permissions are checked."""
    timeout_s: float
    """How long to wait for each reply."""
    measure_s: float
    """For how long to measure the latency."""


def needed_commands(key: str) -> Commands:
    """Return the commands that holdfast needs, with sample arguments for ACL DRYRUN."""
    return (
        ("EVALSHA", "0" * 40, "1", key), ("EVAL", "return 1", "1", key), ("PING",), ("SCAN", "0"),
        ("SUBSCRIBE", CHANNEL), ("UNSUBSCRIBE", CHANNEL), ("PUBLISH", CHANNEL, ""), ("HSET", key, "a", "b"),
        ("ZADD", key, "1", "a"), ("SET", key, "a"), ("PEXPIRE", key, "1"), ("TIME",),
    )  # fmt: skip


def read_facts(engine: RedisEngine, timeout_s: float, measure_s: float) -> EngineFacts:
    """Read the settings and the state of all servers, replicas included."""
    deployment = engine.deployment
    says: dict[str, str] = {"deployment": "standalone"}
    call = cast(ScriptCall, engine.read("holdfast doctor", None).body).by_sha()
    needs = needed_commands(engine.changed_channel(Turnstile("lock", "x", 1)).decode())
    probe = ServerProbe(call, needs, timeout_s, measure_s)
    if isinstance(deployment, SentinelAddresses):
        server = deployment.primary
        probe = probe._replace(needs=(*needs, *NEEDS_BY_SENTINEL))
        says |= {"deployment": "sentinel"} | _ask_sentinels(deployment, timeout_s)
        nodes = ask_each([(deployment.where, partial(_read_primary, engine, deployment, probe))])
    elif isinstance(deployment, ClusterAddresses):
        server = deployment.node
        probe = probe._replace(needs=(*needs, *NEEDS_IN_CLUSTER))
        says["deployment"] = "cluster"
        nodes = _read_cluster(engine, deployment, probe)
    else:
        server = deployment
        nodes = ask_each([(server.where, partial(_read_single, engine, server, probe))])
    nodes += [_read_replica(server, primary, host, probe) for primary in nodes for host in _replicas(primary)]
    if engine.acks is not None:
        wait_replicas = "strict" if engine.acks.is_strict else str(engine.acks.replicas)
        says |= {"wait_replicas": wait_replicas, "wait_timeout_s": f"{engine.acks.timeout_s:g}"}
    access = access_to([server], [node.where for node in nodes if node.says])
    return EngineFacts("redis", nodes, says, least_ttl_s=engine.capabilities.min_ttl_s, access=access)


def access_to(servers: Sequence[RedisTarget], addresses: Sequence[str]) -> ServerAccess | None:
    """Describe how the servers at ``addresses`` (host:port) are secured. Return None if any uses a Unix socket."""
    if any("path" in server.options for server in servers):
        return None
    logins = ("password", "credential_provider", "ssl_certfile")
    return ServerAccess(
        tuple(address.rpartition(":")[0] for address in addresses),
        login=all(any(server.options.get(name) for name in logins) for server in servers),
        encrypted=all(server.encrypted for server in servers),
        verified=all(server.verified for server in servers),
    )


def read_connected(connection: RedisConnection, probe: ServerProbe) -> NodeFacts:
    """Read the settings and the state of a server, and measure its latency."""

    def execute(*words: str) -> Any:
        return connection.exchange(pack(*words), 1, probe.timeout_s)[0]

    def ask(command: bytes) -> Any:
        return unwrap(connection.exchange(command, 1, probe.timeout_s)[0])

    says: dict[str, str] = {}
    unread: dict[str, str] = {}
    pong = execute("PING")
    is_forbidden = type(pong) is ErrorReply and (pong.code == "NOPERM" or "unknown command" in pong.text)
    if not is_forbidden:  # locks need no PING
        _unwrap(pong)  # the login is wrong, or the server is not Redis
    info_reply = execute("INFO")
    info = parse_fields(info_reply, "INFO", unread)
    if type(info_reply) is bytes and has_loaded_keys(info_reply):
        says["has_loaded_keys"] = "yes"
    if "server_mode" in info:  # only Valkey has this field
        info["redis_mode"] = info["server_mode"]
    says |= {name: info[name] for name in INFO if name in info}
    if info.get("role") == "master" and (replicas := _replicas_in(info)):
        says["followers"] = " ".join(replicas)
    _read_config(execute, info, says, unread)
    _read_rights(execute, probe.needs, says, unread)
    clock = _read_clock(execute, unread)
    trips_s = measure(partial(ask, pack("PING")), probe.measure_s / 2)
    # Two calls stand for an acquisition and its release.
    pairs_s = measure(lambda: (ask(probe.call), ask(probe.call)), probe.measure_s / 2) if probe.call else []
    return NodeFacts(connection.where, says, unread, clock=clock, trips_s=trips_s, pairs_s=pairs_s)


def _replicas_in(info: dict[str, str]) -> list[str]:
    """Return the host:port of each replica, from fields such as ``slave0:ip=10.0.0.2,port=6379,state=online``."""
    lines = [line for name, line in info.items() if name.startswith("slave") and name.removeprefix("slave").isdigit()]
    replicas = [dict(pair.split("=", 1) for pair in line.split(",")) for line in lines]
    return [f"{replica['ip']}:{replica['port']}" for replica in replicas]


def _read_config(
    execute: Callable[..., Any], info: dict[str, str], says: dict[str, str], unread: dict[str, str]
) -> None:
    """Put the settings into ``says``, from INFO where CONFIG GET lacks them, and the errors into ``unread``."""
    for name in CONFIG:
        reply = execute("CONFIG", "GET", name)
        if type(reply) is ErrorReply:
            unread[name] = one_line(reply.text)
        elif unwrap(reply):
            says[name] = reply[1].decode(errors="replace")
    for name, in_info in (("maxmemory", "maxmemory"), ("maxmemory-policy", "maxmemory_policy")):
        if name not in says and in_info in info:
            says[name] = info[in_info]
            unread.pop(name, None)
    if "appendonly" in unread and "aof_enabled" in info:
        says["appendonly"] = "yes" if info["aof_enabled"] == "1" else "no"
        del unread["appendonly"]


def _replicas(primary: NodeFacts) -> list[str]:
    return primary.says.get("followers", "").split()


def _read_replica(server: RedisTarget, primary: NodeFacts, host: str, probe: ServerProbe) -> NodeFacts:
    """Read the replica at ``host`` with the options of ``server``. If that fails, the result has the reason."""
    says = {"follows": primary.where}
    name, _, port = host.rpartition(":")
    try:
        if "path" in server.options:
            raise Unavailable(
                "the Redis replica's configuration was not checked, because its address may not be valid "
                "here when the primary is reached through a Unix socket: connect over TCP to check it"
            )
        with closing(RedisConnection(server.at(name, int(port)), probe.timeout_s)) as connection:
            facts = read_connected(connection, probe._replace(call=b"", measure_s=0.0))
    except HoldfastError as error:
        return NodeFacts(host, says, {"settings": str(error)})
    return NodeFacts(facts.where, {**facts.says, **says}, facts.unread, facts.clock)


def _unwrap(reply: Any) -> Any:
    return unwrap(reply_or_error(reply))


def parse_fields(reply: Any, command: str, unread: dict[str, str]) -> dict[str, str]:
    """Parse ``name:value`` lines. For an error reply, return {} and put its text into ``unread[command]``."""
    if type(reply) is ErrorReply:
        unread[command] = one_line(reply.text)
        return {}
    text: str = unwrap(reply).decode(errors="replace")
    return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)


def _read_clock(execute: Callable[..., Any], unread: dict[str, str]) -> ClockOffset | None:
    def read() -> float:
        seconds, micros = _unwrap(execute("TIME"))
        return int(seconds) + int(micros) / 1e6

    try:
        return clock_offset(read)
    except (Misuse, Unavailable) as error:
        unread["TIME"] = str(error)
        return None


def _read_rights(execute: Callable[..., Any], needs: Commands, says: dict[str, str], unread: dict[str, str]) -> None:
    """Put the commands of ``needs`` that the ACL forbids into ``says``, or the check's error into ``unread``."""
    user = execute("ACL", "WHOAMI")
    if type(user) is ErrorReply:
        unread["acl"] = one_line(user.text)
        return
    says["user"] = name = unwrap(user).decode(errors="replace")
    denied: list[str] = []
    for command in needs:
        reply = execute("ACL", "DRYRUN", name, *command)
        if type(reply) is ErrorReply:
            unread["acl"] = one_line(reply.text)
            return
        if unwrap(reply) != b"OK":
            denied.append(" ".join(command[:2]).lower() if command[0] == "CLUSTER" else command[0].lower())
    says["acl_denied"] = " ".join(denied)


def _as_primary(
    engine: RedisEngine, connection: RedisConnection, facts: NodeFacts, place: Place, timeout_s: float
) -> NodeFacts:
    """Add the facts that only a primary has. This is the last use of ``connection``."""
    facts = _with_delay(engine, connection, facts, place, timeout_s)
    # This key is in the namespace, and in a hash slot of the server.
    key = engine._keys.marker(place.part) + b":none"  # pyright: ignore[reportPrivateUsage]
    return with_trial(
        facts, connection, key=key, is_in_namespace=bool(engine.namespace), needs=OF_REDIS, timeout_s=timeout_s
    )


def _with_delay(
    engine: RedisEngine, connection: RedisConnection, facts: NodeFacts, place: Place, timeout_s: float
) -> NodeFacts:
    """Add to a primary's facts for how long its locks are held back and why, or why that could not be read."""
    recovery_s = engine.continuity.recovery_s
    keys = engine._keys  # pyright: ignore[reportPrivateUsage]
    try:
        delay = read_delay(connection, keys, place, info=facts.says, recovery_s=recovery_s, timeout_s=timeout_s)
    except HoldfastError as error:
        return replace(facts, unread={**facts.unread, "pause": one_line(str(error))})
    if delay is None:
        return facts
    return replace(facts, says={**facts.says, "pause_s": f"{delay.left_s:.3f}", "pause_why": delay.why})


def _with_redirection(
    engine: RedisEngine, connection: RedisConnection, facts: NodeFacts, timeout_s: float
) -> NodeFacts:
    """Note in ``facts`` if a single server turns out to be a node of a cluster that lacks some hash slots."""
    for slot in range(0, SLOTS, SLOTS // PROBES):
        key = engine._keys.last_token_in(slot)  # pyright: ignore[reportPrivateUsage]
        reply = unwrap(connection.exchange(pack("EXISTS", key), 1, timeout_s)[0])
        if type(reply) is ErrorReply and reply.code == "MOVED":
            return replace(facts, says={**facts.says, "redirects": reply.text})
    return facts


def _read_single(engine: RedisEngine, server: RedisTarget, probe: ServerProbe) -> NodeFacts:
    with closing(RedisConnection(server, probe.timeout_s)) as connection:
        facts = _with_redirection(engine, connection, read_connected(connection, probe), probe.timeout_s)
        return _as_primary(engine, connection, facts, Place(facts.where), probe.timeout_s)


def _read_primary(engine: RedisEngine, addresses: SentinelAddresses, probe: ServerProbe) -> NodeFacts:
    with closing(connect_to_primary(addresses, probe.timeout_s)) as connection:
        facts = read_connected(connection, probe)
        return _as_primary(engine, connection, facts, Place(facts.where), probe.timeout_s)


def _ask_sentinels(addresses: SentinelAddresses, timeout_s: float) -> dict[str, str]:
    """Return the service's settings, the number of Sentinels, and how many of them answered."""
    settings: dict[str, str] = {}
    answering = 0
    command = pack("SENTINEL", "MASTER", addresses.service)
    for sentinel in addresses.sentinels:
        (reply,) = _ask(sentinel, [command], timeout_s)
        if isinstance(reply, Misuse) and (without_password := without_login(sentinel, reply)):
            (reply,) = _ask(without_password, [command], timeout_s)
        if isinstance(reply, (ErrorReply, Exception)):
            continue
        answering += 1
        texts = [field.decode(errors="replace") for field in reply]
        settings = dict(zip(texts[::2], texts[1::2], strict=True)) | settings  # the first answer wins
    wanted = ("quorum", "num-other-sentinels", "num-slaves", "down-after-milliseconds", "failover-timeout")
    return {name: settings[name] for name in wanted if name in settings} | {
        "sentinels": str(len(addresses.sentinels)),
        "sentinels_answering": str(answering),
    }


def _read_cluster(engine: RedisEngine, cluster: ClusterAddresses, probe: ServerProbe) -> list[NodeFacts]:
    """Find the primaries of a cluster, and read each."""
    slots = SlotMap(cluster)
    timeout_s = probe.timeout_s

    def send(batches: Sequence[NodeBatch]) -> list[list[Any]]:
        return [_ask(cluster.node.at(*batch.node), batch.bodies, timeout_s * batch.share) for batch in batches]

    def read(node: Address) -> NodeFacts:
        server = cluster.node.at(*node)
        own_slots = slots.slots_of(node)
        with closing(RedisConnection(server, timeout_s)) as connection:
            facts = read_connected(connection, probe._replace(call=_call_at(engine, slots, node)))
            place = Place(facts.where, slots=own_slots, part=min(own_slots, default=None))
            facts = _as_primary(engine, connection, facts, place, timeout_s)
        return _with_cluster_state(server, facts, timeout_s)

    run(load_slots(slots), send)
    return ask_each([(cluster.node.at(*node).where, partial(read, node)) for node in slots.primaries])


def _with_cluster_state(server: RedisTarget, facts: NodeFacts, timeout_s: float) -> NodeFacts:
    """Add to a primary's facts what it knows of the cluster, and the number of its replicas."""
    says = dict(facts.says)
    unread = dict(facts.unread)
    info, nodes = _ask(server, [pack("CLUSTER", "INFO"), pack("CLUSTER", "NODES")], timeout_s)
    state = parse_fields(info, "CLUSTER INFO", unread)
    says |= {name: state[name] for name in ("cluster_state", "cluster_slots_ok", "cluster_size") if name in state}
    if type(nodes) is ErrorReply:
        unread["CLUSTER NODES"] = one_line(nodes.text)
    else:
        says["replicas"] = str(_count_replicas(unwrap(nodes).decode(errors="replace")))
    return replace(facts, says=says, unread=unread)


def _count_replicas(cluster_nodes: str) -> int:
    """Return how many working replicas the node has that gave this reply to CLUSTER NODES."""
    rows = [line.split(" ")[:4] for line in cluster_nodes.splitlines()]
    own_id = next(node_id for node_id, _, flags, _ in rows if "myself" in flags)
    return sum(primary_id == own_id and "fail" not in flags for _, _, flags, primary_id in rows)


def _ask(server: RedisTarget, commands: Sequence[ScriptCall | bytes], timeout_s: float) -> list[Any]:
    """Send commands over a new connection. Return a reply or an exception for each."""
    try:
        with closing(RedisConnection(server, timeout_s)) as connection:
            return connection.exchange(b"".join(map(pack_body, commands)), len(commands), timeout_s)
    except HoldfastError as error:
        return [error] * len(commands)


def _call_at(engine: RedisEngine, slots: SlotMap, node: Address) -> bytes:
    """Return an encoded call that only reads, for a key that ``node`` owns. Return nothing if no such key is found."""
    for number in range(1000):
        call = cast(ScriptCall, engine.read(f"holdfast doctor {number}", None).body)
        try:
            if slots.owner(slot_of(call)) == node:
                return call.by_sha()
        except Unavailable:
            # No node owns the slot of this name.
            continue
    return b""
