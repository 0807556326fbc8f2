"""Check whether the settings of a Redis or Valkey server are safe for locks.

| check | severity | finding |
| --- | --- | --- |
| persistence | unsafe | The server has no append-only file, or cannot write it. |
| persistence | risky | The append-only file is not synced at each write, or not while it is rewritten. |
| persistence | unknown | The settings could not be read, for example because CONFIG is forbidden. |
| eviction | unsafe | The server evicts keys when its memory is full. |
| eviction | unknown | ``maxmemory-policy`` could not be read. |
| eviction | note | Eviction is on, but memory is unlimited. |
| memory | risky | 90 % of ``maxmemory`` is in use. |
| role | unsafe | The server is a replica. |
| writes | unsafe | The server refuses writes. |
| rights | unsafe | The server refuses a command that locks need. |
| rights | risky | The server refuses another command, such as SCAN. |
| rights | unknown | The commands could not be checked. |
| cluster | unsafe | The cluster is down, or a ``redis://`` URL names one of its nodes. |
| version | unsafe | Redis is older than 5. |
| version | unknown | INFO could not be read. |
| forks | note | The last fork blocked the server for more than 0.1 s. |
| idle | note | Idle connections are closed within a minute. |

For ``rights``, the doctor runs the commands of locks and semaphores on each primary, on a key that does not exist. One
script stays in the script cache, and refused commands appear in ``ACL LOG``. Replicas, users that may not write at all,
and commands that only a cluster needs are checked with ACL DRYRUN alone. If the user may only use the keys of one
namespace, pass ``--namespace``, and on a quorum also ``--try-lock``; otherwise no command is tried.

Locks need scripts, and TIME within scripts. Waiting needs PUBLISH and SUBSCRIBE, and a quorum needs INFO. Locks work
without CONFIG, ACL, PING, SCAN and UNSUBSCRIBE, and also if PUBLISH is forbidden only within scripts.
"""

from collections.abc import Callable
from functools import partial

from .._transport.redis.protocol import ACL_ADDITIONS, ACL_COMMANDS
from .._util.numbers import duration
from ..continuity import RecoveryDelay
from ..engines.common.facts import EngineFacts, NodeFacts
from . import recovery_delay
from .findings import Finding, called, fine, note, number, of_nodes, risky, run, unknown, unsafe
from .redis_failover import (
    delay_after_failover,
    delay_after_restart,
    is_replica,
    min_replicas,
    replicas,
    replicas_for_strict,
    scripts_ignore_min_replicas,
    sentinels,
    shards,
    strict,
    sync_delay,
    unread_replicas,
)
from .shared import clock, reachable

CLOCK_WHY = (
    "fencing tokens come from the server's clock. If a replica with another clock takes over, or data is "
    "lost, new tokens may be lower than old ones. Anything that checks tokens may then refuse a lock's new "
    "holder, or accept a former one"
)
FULL = 0.9
"""The fraction of maxmemory from which there is a warning. A full server refuses new locks."""

LONG_FORK_S = 0.1

DISPENSABLE = ("ping", "scan", "unsubscribe", "config")
"""Of the commands that ACL DRYRUN is asked about, those without which locks work."""

ALLOW = (
    f"allow the commands in Redis: ACL SETUSER <user> ~holdfast:* resetchannels &holdfast:* {ACL_COMMANDS} (some "
    f"setups need more rights, see docs/managed-services.md#least-privilege); {ACL_ADDITIONS}; "
    "if the service itself forbids them, use "
    "another server"
)


def judge(facts: EngineFacts) -> list[Finding]:
    found = run(reachable, facts.nodes)
    if facts.says["deployment"] == "sentinel":
        found += run(sentinels, facts)
    primaries = [node for node in facts.nodes if "follows" not in node.says]
    readable = [node for node in facts.nodes if "settings" not in node.unread]
    found += of_nodes(primaries, version, role, cluster, shards, writes, memory, *_given(facts, replicas), forks, idle)
    found += of_nodes(primaries, delay_after_restart, *_given(facts, delay_after_failover))
    found += of_nodes(primaries, *_given(facts, replicas_for_strict, strict, min_replicas))
    found += of_nodes(readable, persistence, eviction, rights, *_given(facts, sync_delay))
    found += of_nodes(facts.nodes, unread_replicas)
    found += recovery_delay.judge(*_longest_delay(primaries))
    return found + run(clock, facts.nodes, CLOCK_WHY)


def _given(
    facts: EngineFacts, *checks: Callable[[EngineFacts, NodeFacts], Finding | None]
) -> list[Callable[[NodeFacts], Finding | None]]:
    """Turn checks that also need the ``facts`` of the whole deployment into checks of one server."""
    return [called(check.__name__)(partial(check, facts)) for check in checks]


def _longest_delay(primaries: list[NodeFacts]) -> tuple[RecoveryDelay | None, str]:
    """Return the longest recovery delay of any primary, or else why that of one could not be read."""
    delays = [
        RecoveryDelay(number(node, "pause_s"), node.says["pause_why"]) for node in primaries if "pause_s" in node.says
    ]
    if delays:
        return max(delays), ""
    return None, next((node.unread["pause"] for node in primaries if "pause" in node.unread), "")


def version(node: NodeFacts) -> Finding | None:
    release = node.says.get("redis_version")
    if release is None:
        return unknown(
            f"INFO could not be read: {node.unread.get('INFO', 'no reason was given')}",
            "without it, the version, the role and the memory of the server are not known",
            "allow the command for this user: +info",
        )
    if int(release.split(".")[0]) < 5:
        return unsafe(
            f"Redis {release} is too old for holdfast",
            "holdfast's scripts need Redis 5, so no lock can be acquired",
            "upgrade to Redis 7 or newer",
        )
    return fine(
        f"Redis {release}" if "valkey_version" not in node.says else f"Valkey {node.says['valkey_version']}",
    )


def role(node: NodeFacts) -> Finding | None:
    if is_replica(node):
        return unsafe(
            "this server is a replica",
            "a replica accepts no writes, so no lock can be acquired on it",
            "use the URL of the primary, or of the sentinels: redis+sentinel://host,host,host/service",
        )
    return None


def cluster(node: NodeFacts) -> Finding | None:
    if "redirects" in node.says:
        return unsafe(
            f"this server is one node of a cluster (it replied: {node.says['redirects']})",
            "it serves only some of the hash slots, so holdfast refuses this URL",
            "connect to redis+cluster://host,host",
        )
    if node.says.get("cluster_state", "ok") != "ok":
        return unsafe(
            f"the cluster is down (its state is {node.says['cluster_state']})",
            f"only {node.says.get('cluster_slots_ok', '?')} of its 16384 hash slots are served; locks in the others "
            "can be neither acquired nor renewed",
            "run redis-cli --cluster check, and start the missing primaries",
        )
    return None


def writes(node: NodeFacts) -> Finding | None:
    """Return a finding if the server refuses writes."""
    needed = number(node, "min-replicas-to-write")
    present = number(node, "min_slaves_good_slaves")
    lacks_replicas = "min_slaves_good_slaves" in node.says and present < needed
    if lacks_replicas and not scripts_ignore_min_replicas(node):
        return unsafe(
            (
                f"the server refuses all writes: min-replicas-to-write is {needed:g}, but only {present:g} "
                "replicas keep up with it"
            ),
            "no lock can be acquired, and no lease can be renewed",
            "start replicas, or require fewer; for a server without replicas, set min-replicas-to-write 0",
        )
    failed = node.says.get("rdb_last_bgsave_status", "ok") != "ok"
    if failed and node.says.get("save") and node.says.get("stop-writes-on-bgsave-error") == "yes":
        return unsafe(
            "the server refuses all writes: its last snapshot failed, and stop-writes-on-bgsave-error is yes",
            "until a snapshot succeeds, no lock can be acquired, and no lease can be renewed",
            "read the server's log, and make room on its disk and in its memory; or, if it has an append-only file, "
            "switch snapshots off: save ''",
        )
    # The doctor also tries writes outside a script, so this refusal may not apply to locks.
    spares_locks = scripts_ignore_min_replicas(node) and node.says.get("refuses_writes", "").startswith("NOREPLICAS")
    if "refuses_writes" in node.says and not is_replica(node) and not spares_locks:
        return unsafe(
            f"the server refuses writes: {node.says['refuses_writes']}",
            "no lock can be acquired",
            "remove the cause that the server names, or use the URL of the primary",
        )
    return None


def persistence(node: NodeFacts) -> Finding:
    says = node.says
    restart = (
        "after a restart, another client can acquire a lock that is still held; its holder learns of it at the next "
        "renewal"
    )
    fix = "set appendonly yes, appendfsync always, and no-appendfsync-on-rewrite no in redis.conf"
    needed = ["appendonly"]
    if says.get("appendonly") != "no":
        needed += ["appendfsync", "no-appendfsync-on-rewrite"]
    if missing := [name for name in needed if name not in says]:
        reason = node.unread.get(missing[0], "the server does not report it")
        why = "these settings decide which locks are forgotten after a restart or a crash"
        if says.get("appendonly") == "yes":
            why += (
                ". Clients that may not read them take a restart of this server for one that has lost nothing, unless "
                "their URL sets recovery_s. After a crash of the machine, that is true only with appendfsync always; "
                "otherwise a lock can have two holders"
            )
        return unknown(
            f"{', '.join(missing)} could not be read: {reason}",
            why,
            f"allow +config|get for this user; or check the settings yourself, and {fix}",
        )
    if says["appendonly"] != "yes":
        if says.get("save") == "":
            return unsafe(
                "the server stores nothing on disk (appendonly no, save '')",
                f"{restart}. A restart also loses all values stored through holdfast",
                fix,
            )
        return unsafe(
            (
                "the server has no append-only file, only snapshots (its 'save' setting: "
                f"'{says.get('save', 'could not be read')}')"
            ),
            (
                "a restart loses all changes since the last snapshot, even confirmed writes to cells and the records "
                "of finished work. It also loses held locks, so clients then wait for a recovery delay"
            ),
            fix,
        )
    if says.get("aof_last_write_status", "ok") != "ok":
        return unsafe(
            "the server cannot write its append-only file",
            (
                "the server may refuse writes, so that no lock can be acquired. Any writes that it does accept "
                "are lost in a restart"
            ),
            "read the server's log, and free space on its disk",
        )
    if says["appendfsync"] == "everysec":
        return risky(
            "the server syncs its append-only file once a second (appendfsync everysec)",
            (
                "if the machine crashes, the last two seconds of changes to locks and cells may be lost. "
                "Another client can then acquire a lock that is still held; the first holder finds out at its "
                "next renewal"
            ),
            "set appendfsync always",
        )
    if says["appendfsync"] != "always":
        return risky(
            f"the server does not sync its append-only file (appendfsync {says['appendfsync']})",
            (
                "if the machine crashes, about the last 30 seconds of changes to locks and cells are "
                "lost. Another client can then acquire a lock that is still held"
            ),
            "set appendfsync always",
        )
    if says["no-appendfsync-on-rewrite"] != "no":
        return risky(
            "the server does not sync writes while it rewrites its append-only file (no-appendfsync-on-rewrite yes)",
            "if the machine crashes during a rewrite, locks acquired since the rewrite began are forgotten",
            "set no-appendfsync-on-rewrite no",
        )
    return fine("every write is on disk before the server confirms it")


def eviction(node: NodeFacts) -> Finding:
    policy = node.says.get("maxmemory-policy")
    if policy is None:
        reason = node.unread.get("maxmemory-policy", "the server does not report it")
        return unknown(
            f"maxmemory-policy could not be read: {reason}",
            "with any other policy than noeviction, a server whose memory is full may delete locks that are held",
            "allow +info or +config|get for this user, or check yourself that the policy is noeviction",
        )
    if policy == "noeviction":
        return fine("the server never evicts keys")
    limit = node.says.get("maxmemory", "not reported")  # Redis Enterprise names its policy, but not its limit
    if limit == "0":
        return note(
            f"maxmemory-policy is {policy}, but the memory has no limit (maxmemory 0)",
            "nothing is evicted now, but once somebody sets a limit, locks that are held can be deleted",
            "set maxmemory-policy noeviction",
        )
    return unsafe(
        f"the server evicts keys when its memory is full (maxmemory-policy {policy}, maxmemory {limit})",
        "a lock is a key, too. If it is evicted while it is held, a second client can acquire it, and nobody is "
        "warned. So clients refuse locks here, unless they have allow_eviction=True. Values of a strict store get "
        "lost in the same way",
        "set maxmemory-policy noeviction, and keep caches on another server",
    )


def memory(node: NodeFacts) -> Finding | None:
    limit = number(node, "maxmemory")
    used = number(node, "used_memory")
    if not limit or not used or used / limit < FULL:
        return None
    return risky(
        f"{used / limit:.0%} of the server's maxmemory is in use",
        "once the memory is full, no new lock can be acquired; locks that are held can still be renewed and released",
        "raise maxmemory, or move other data to another server",
    )


def rights(node: NodeFacts) -> Finding:
    """Judge the commands that the server has refused in the trial, and those that its ACL says it would refuse."""
    denied = node.says.get("acl_denied", "").split()
    user = f"the user {node.says['user']}" if "user" in node.says else "this user"
    reply = f" (Redis replied: {node.says['refusal']})" if "refusal" in node.says else ""
    for_locks = node.says.get("refused_for_locks", "").split()
    refused = _listed([*denied, *for_locks, *node.says.get("refused_for_others", "").split()])
    what = f"{user} may not run {refused} on holdfast's keys{reply}"
    if for_locks or set(denied).difference(DISPENSABLE):
        return unsafe(what, "calls that need these commands fail, so locks do not work reliably", ALLOW)
    if refused:
        why = (
            "locks can be acquired. But depending on the command, a loss of data goes unnoticed, waiters wake late, "
            "or listings, watches or cells fail"
        )
        return risky(what, why, ALLOW)
    is_tried = "refused_for_locks" in node.says
    if "acl" in node.unread and not is_tried:
        untried = f"; no command was tried: {node.unread['trial']}" if "trial" in node.unread else ""
        return unknown(
            f"the rights of this user could not be read: {node.unread['acl']}{untried}",
            "a missing right would only show when a lock fails",
            "use the URL of your programs, and allow +acl|whoami and +acl|dryrun for its user (Redis 7 or newer)",
        )
    return fine(f"{user} has all the rights that holdfast needs")


def _listed(commands: list[str]) -> str:
    """Name each command once. Say "in scripts" of those that were refused only there."""
    plain_names = dict.fromkeys(command.removeprefix("script:") for command in commands)
    return ", ".join(name if name in commands else f"{name} in scripts" for name in plain_names)


def forks(node: NodeFacts) -> Finding | None:
    took_s = number(node, "latest_fork_usec") / 1e6
    if took_s < LONG_FORK_S:
        return None
    return note(
        (
            f"the server was blocked for {duration(took_s)} when it last forked to save a snapshot or rewrite its "
            "append-only file"
        ),
        "lease renewals can be delayed that long; the ttl_s that this report suggests is long enough for that",
        "store less data on this server, or switch transparent huge pages off",
    )


def idle(node: NodeFacts) -> Finding | None:
    after_s = number(node, "timeout")
    if not 0 < after_s < 60:
        return None
    return note(
        f"the server closes connections that are idle for {after_s:g} s (Redis's 'timeout' setting)",
        "holdfast then has to connect again, which takes time, but no lease is lost",
        "set timeout 0",
    )


def server_pause_s(facts: EngineFacts) -> float:
    """Return the longest time for which a server's last fork, as for a snapshot, has blocked it."""
    return max((number(node, "latest_fork_usec") / 1e6 for node in facts.nodes), default=0.0)
