"""Judges Redis's replicas and sentinels: what happens to locks if the primary fails.

| check | severity | finding |
| --- | --- | --- |
| replicas | unsafe | Fewer replicas are connected than ``wait_replicas`` requires. |
| replicas | risky | Replication is asynchronous, or no replica could take over. |
| replicas | unknown | A replica's settings, or ``min-replicas-to-write``, could not be read. |
| replicas | note | This is a single server, or ``min-replicas-to-write`` is 0. |
| sentinels | risky | Some sentinels do not answer, or there are fewer than three. |
| restart | note | Even a clean restart causes a recovery delay. |
| failover | note | Even a planned failover causes a recovery delay. |
| shards | note | The cluster has only one shard. |
"""

from __future__ import annotations

from ..continuity import LONGEST_RECOVERY_DELAY_S
from ..engines.common.facts import EngineFacts, NodeFacts
from .findings import Finding, Findings, called, fine, note, number, risky, unknown, unsafe


def is_replica(node: NodeFacts) -> bool:
    """Return whether a server is a replica of another one."""
    return node.says.get("role") in ("slave", "replica")


def replicas(facts: EngineFacts, node: NodeFacts) -> Finding | None:
    connected = node.says.get("replicas", node.says.get("connected_slaves"))
    if connected is None or is_replica(node):
        return None
    count = int(connected)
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
            (
                "add ?wait_replicas=1 to the URL, and set min-replicas-to-write 1 on the servers. Where two "
                "writers at once would do harm, also send the lease's fencing token with each write, and refuse "
                "writes with an older token"
            ),
        )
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
    return fine(f"{wait_replicas} of {count} replicas confirm each lock")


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
    connected = int(node.says.get("replicas", node.says.get("connected_slaves", 0)))
    if facts.says["deployment"] != "standalone" or is_replica(node) or not connected:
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
