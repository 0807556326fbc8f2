"""Judges Redis's replicas and sentinels: what happens to locks if the primary fails.

| check | severity | finding |
| --- | --- | --- |
| replicas | unsafe | Fewer replicas are connected than ``wait_replicas`` requires. ``strict`` requires two. |
| replicas | risky | Replication is asynchronous, or no replica could take over. |
| replicas | unknown | A replica's settings, or ``min-replicas-to-write``, could not be read. |
| replicas | note | This is a single server, or ``min-replicas-to-write`` is 0. |
| min_replicas | risky | Only ``min-replicas-to-write`` stops a replaced primary, but Redis 6 ignores it in scripts. |
| min_replicas | note | Before Redis 7, scripts ignore ``min-replicas-to-write``, but the client has its own checks. |
| strict | note | ``wait_replicas=strict`` would avoid a recovery delay. Or it is set, and every client must have it. |
| sync_delay | note | With ``wait_replicas=strict``, ``repl-diskless-sync-delay`` prolongs failovers. |
| sentinels | risky | Some sentinels do not answer, or there are fewer than three. |
| restart | note | Even a clean restart causes a recovery delay. |
| failover | note | Even a planned failover causes a recovery delay. |
| shards | note | The cluster has only one shard. |
"""

from ..continuity import LONGEST_RECOVERY_DELAY_S
from ..engines.common.facts import EngineFacts, NodeFacts
from .findings import Finding, Findings, called, fine, note, number, risky, unknown, unsafe

STRICT_REPLICAS = 2
"""With ``wait_replicas=strict``, one replica takes over in a failover, and another must acknowledge its writes."""

ADD_STRICT = (
    "upgrade all clients, including jobs and tools, and then add ?wait_replicas=strict to the URL of every client. "
    "Remove it before you roll back to holdfast 0.7.0, which refuses it"
)


def is_replica(node: NodeFacts) -> bool:
    """Return whether a server is a replica of another one."""
    return node.says.get("role") in ("slave", "replica")


def scripts_ignore_min_replicas(node: NodeFacts) -> bool:
    """Return whether scripts can write although the server has fewer replicas than ``min-replicas-to-write``."""
    release = node.says.get("redis_version")
    return release is not None and int(release.split(".")[0]) < 7


def _connected_replicas(node: NodeFacts) -> int | None:
    """Return how many replicas a primary has. Return None for a replica, or if the number could not be read."""
    connected = node.says.get("replicas", node.says.get("connected_slaves"))
    return None if connected is None or is_replica(node) else int(connected)


def _is_strict(facts: EngineFacts) -> bool:
    return facts.says.get("wait_replicas") == "strict"


def _could_be_strict(facts: EngineFacts, count: int) -> bool:
    return facts.says["deployment"] == "sentinel" and count >= STRICT_REPLICAS


def replicas(facts: EngineFacts, node: NodeFacts) -> Finding | None:
    count = _connected_replicas(node)
    if count is None or _is_strict(facts):
        return None
    wait_replicas = int(facts.says.get("wait_replicas", 0))
    alone = facts.says["deployment"] == "standalone"
    if wait_replicas > count:
        return unsafe(
            f"the URL says wait_replicas={wait_replicas}, but only {count} replicas are connected",
            "no lock can be acquired, since too few replicas can confirm it",
            "start replicas, or use a lower wait_replicas, so that fewer have to confirm",
        )
    if count == 0:
        if alone:
            return note(
                "this is a single server without replicas",
                "while it is down, no lock can be acquired, and leases that cannot be renewed end. On the other "
                "hand, there is no failover that could lose a lock",
                "use redis+sentinel:// or redis+quorum:// if locks have to survive the loss of a machine",
            )
        return risky(
            "the server has no replica",
            "no other server can take over if this one fails, and its locks are unavailable until it is back",
            "add a replica",
        )
    if not wait_replicas:
        return risky(
            "writes are confirmed before they have reached a replica",
            "after a failover, the newest locks may be missing on the new primary. Another client can then acquire "
            "a lock that is still held; its holder learns of it at the next renewal. A confirmed write to a cell is "
            "lost if a replica that lags takes over, even in a planned failover or a rolling restart",
            f"{_how_to_wait(facts, node, count)}. Where two writers at once would do harm, also send the lease's "
            "fencing token with each write, and refuse writes with an older token",
        )
    confirmed = fine(f"{wait_replicas} of {count} replicas confirm each lock")
    if scripts_ignore_min_replicas(node):
        return confirmed
    if "min-replicas-to-write" in node.unread:
        return unknown(
            f"min-replicas-to-write could not be read: {node.unread['min-replicas-to-write']}",
            "if it is 0, a primary that was paused and replaced may still confirm locks for some seconds",
            "allow +config|get for this user, or check yourself that it is 1 or more",
        )
    if not number(node, "min-replicas-to-write") and not alone:
        return note(
            "min-replicas-to-write is 0",
            "a primary that was paused and replaced may still reply to clients for some seconds",
            "set min-replicas-to-write 1 and min-replicas-max-lag 10",
        )
    return confirmed


@called("replicas")
def replicas_for_strict(facts: EngineFacts, node: NodeFacts) -> Finding | None:
    """Check that a replica is left to acknowledge strict clients' writes after a failover."""
    count = _connected_replicas(node)
    if count is None or not _is_strict(facts):
        return None
    if count >= STRICT_REPLICAS:
        return fine(f"1 of {count} replicas confirms each lock and each renewal")
    connected = "only one replica is connected" if count else "no replica is connected"
    return unsafe(
        f"the URL says wait_replicas=strict, which needs two replicas, but {connected}",
        "on a primary without a replica, no lock can be acquired and no lease can be renewed. If there is only one "
        "replica, that is so after each failover",
        "run two replicas, or remove the option from the URL of every client",
    )


def _how_to_wait(facts: EngineFacts, node: NodeFacts, count: int) -> str:
    """Return the advice for clients that wait for none of the ``count`` replicas."""
    if _could_be_strict(facts, count):
        return ADD_STRICT
    if scripts_ignore_min_replicas(node):
        return "add ?wait_replicas=1 to the URL"
    return "add ?wait_replicas=1 to the URL, and set min-replicas-to-write 1 on the servers"


def min_replicas(facts: EngineFacts, node: NodeFacts) -> Finding | None:
    """Return a finding if ``min-replicas-to-write`` is set, but has no effect on locks."""
    if not (scripts_ignore_min_replicas(node) and number(node, "min-replicas-to-write")):
        return None
    what = "before Redis 7, scripts ignore min-replicas-to-write, and holdfast acquires and renews locks with scripts"
    # Under Sentinel and in a cluster, the client checks its primary unless the URL says wait_replicas=0.
    is_checked_by_default = facts.says["deployment"] != "standalone"
    wait_replicas = facts.says.get("wait_replicas")
    is_checked = is_checked_by_default if wait_replicas is None else wait_replicas != "0"
    if is_checked:
        return note(what, "only the client's own checks keep a primary that has been replaced from granting locks")
    return risky(
        what,
        "a primary that has been replaced keeps granting and renewing locks beside its successor, so a lock can have "
        "two holders",
        "add ?wait_replicas=1 to the URL of every client, or upgrade to Redis 7",
    )


def strict(facts: EngineFacts, node: NodeFacts) -> Finding | None:
    """Suggest ``wait_replicas=strict`` where there are enough replicas. If it is set, say what it relies on."""
    if _is_strict(facts):
        return note(
            "wait_replicas=strict is safe only if every client uses it, which the doctor cannot check",
            "a client without the option brings the recovery delay back. If it runs holdfast 0.7.0, a failover can "
            "even lose its lock unnoticed, and that lock would have two holders",
            "give every client the option, including jobs and tools, once all are upgraded. Remove it before you roll "
            "back to holdfast 0.7.0, which refuses it",
        )
    if not _could_be_strict(facts, _connected_replicas(node) or 0):
        return None
    return note(
        "there are enough replicas for wait_replicas=strict",
        f"without it, free locks are held back for up to {LONGEST_RECOVERY_DELAY_S:g} s, or for recovery_s, after the "
        "primary has failed. The option avoids that, but locks are then unavailable while both replicas are down",
        ADD_STRICT,
    )


def sync_delay(facts: EngineFacts, node: NodeFacts) -> Finding | None:
    """Return a note if this server, as a new primary, would keep strict clients waiting for its first replica."""
    delay_s = number(node, "repl-diskless-sync-delay")
    if not (_is_strict(facts) and delay_s and node.says.get("repl-diskless-sync") == "yes"):
        return None
    return note(
        f"repl-diskless-sync-delay is {delay_s:g}",
        f"if the replicas need a full synchronisation after a failover, it starts {delay_s:g} s late. With "
        "wait_replicas=strict, locks are unavailable meanwhile",
        "set repl-diskless-sync-delay 0 on the primary and on all replicas",
    )


@called("restart")
def delay_after_restart(node: NodeFacts) -> Finding | None:
    """Return a note if even a clean restart of this server holds locks back."""
    has_no_log = node.says.get("appendonly") == "no"
    syncs_rarely = node.says.get("appendfsync", "always") != "always"
    if not has_no_log and not syncs_rarely:
        return None
    return note(
        f"even after a clean restart, free locks are held back for up to {LONGEST_RECOVERY_DELAY_S:g} s, "
        "or for recovery_s",
        "Redis does not record whether it was shut down or has crashed, so clients cannot know that no lock was lost",
        "set appendfsync always, with appendonly yes",
    )


@called("failover")
def delay_after_failover(facts: EngineFacts, node: NodeFacts) -> Finding | None:
    """Return a note if even a failover that loses nothing holds locks back."""
    connected = _connected_replicas(node)
    if facts.says["deployment"] != "standalone" or not connected:
        return None
    return note(
        f"even after a planned failover, free locks are held back for up to {LONGEST_RECOVERY_DELAY_S:g} s, "
        "or for recovery_s",
        "only the former primary can prove that no lock was lost, and clients cannot reach it behind one address",
        "use a redis+sentinel:// or redis+cluster:// URL if your service has one. Otherwise only ?recovery_s=0 removes "
        "the pause. Every lock that Redis loses can then have two holders, so combine it with "
        f"wait_replicas={connected} in all clients, and with fencing tokens",
    )


def shards(node: NodeFacts) -> Finding | None:
    if node.says.get("cluster_size") != "1" or node.says.get("replicas") == "0":
        return None
    return note(
        "the cluster has only one shard",
        "no other primary can say that a replica has taken over. A client that is cut off together with the former "
        "primary cannot learn of the takeover, so a lock can have two holders",
        "use three shards or more, or Sentinel; or add ?wait_replicas=N to the URL, with the number of all replicas",
    )


@called("replicas")
def unread_replicas(node: NodeFacts) -> Finding | None:
    """Return a finding if the replica's settings could not be read."""
    if "settings" not in node.unread:
        return None
    return unknown(
        f"the settings of this replica could not be read: {node.unread['settings']}",
        (
            "this replica may become the primary. The safety of locks then depends on its clock, and on its "
            "persistence and eviction settings"
        ),
        "run the doctor on a machine that can reach the replica",
    )


def sentinels(facts: EngineFacts) -> Findings:
    """Check whether enough sentinels run for a failover."""
    says = facts.says
    named = int(says["sentinels"])
    answering = int(says["sentinels_answering"])
    known = int(says.get("num-other-sentinels", 0)) + 1
    if answering < named:
        yield risky(
            f"{named - answering} of the {named} sentinels in the URL do not answer",
            "if fewer than a majority of the sentinels run, no replica takes over when the primary fails, and "
            "no lock can be acquired",
            "start them, or correct the URL",
        )
    if known < 3:
        yield risky(
            f"only {known} sentinel{'s' * (known > 1)} watch{'es' * (known == 1)} the service",
            "a majority of the sentinels has to agree on a failover. With fewer than three, the loss of one "
            "sentinel prevents it",
            "run three sentinels or more, each on its own machine",
        )
    elif answering >= named:
        yield fine(f"{known} sentinels watch the service")


def failover_s(facts: EngineFacts) -> float | None:
    """Estimate the time to replace a failed primary, or return None if that is not automatic."""
    # After this time, the sentinels need about two more seconds to choose a new primary.
    if "down-after-milliseconds" in facts.says:
        return float(facts.says["down-after-milliseconds"]) / 1000 + 2
    timeouts_ms = [
        number(node, "cluster-node-timeout") for node in facts.nodes if node.says.get("cluster_enabled") == "1"
    ]
    longest_ms = max(timeouts_ms, default=0.0)
    return longest_ms / 1000 + 2 if longest_ms else None
