"""Check whether the settings of an etcd cluster are safe for locks."""

from __future__ import annotations

from ..engines.common.facts import EngineFacts, NodeFacts
from ..numbers import duration
from .findings import Finding, fine, majority, note, number, of_nodes, risky, unknown, unreachable, unsafe

MANY_COMMITS, FEW_SYNCS = 8, 4
"""A member syncs its log before it commits to its store. So after ``MANY_COMMITS`` commits, a member that has synced
less than once for each ``FEW_SYNCS`` of them does not sync at all."""

SLOW_SYNC_S, TOO_SLOW_SYNC_S = 0.01, 0.1
"""etcd's documentation asks for disks that complete 99 % of syncs within 10 ms. A heartbeat takes 100 ms."""

FULL = 0.8
UNSYNCED_WHY = (
    "a member that loses its power forgets what it has confirmed. If a majority does, held locks and the contents of "
    "cells are lost, and new tokens may be lower than old ones"
)
CORRUPTING = ("3.5.0", "3.5.1", "3.5.2")


def judge(facts: EngineFacts) -> list[Finding]:
    """Check whether the settings of an etcd cluster are safe for locks."""
    members = [node for node in facts.nodes if node.says or node.trouble]
    found = [*unreachable(EngineFacts(facts.engine, members)), *cluster(members)]
    if "refused" in facts.says:
        found.append(
            unsafe(
                "rights",
                f"this user may not read holdfast's keys: {facts.says['refused']}",
                "no lock can be acquired",
                "etcdctl role grant-permission ROLE readwrite holdfast/ --prefix=true",
            )
        )
    known = [node for node in members if "status" not in node.unread]
    found += of_nodes(known, version, leads, alarms, space, learner)
    found += of_nodes(members, status, synced)
    found.append(
        note(
            "lease",
            "etcd does not report how short a lease may be",
            "a server grants no lease shorter than 1.5 times its --election-timeout, which is 2 s by default. With "
            "a longer timeout, it takes longer until a lock is free after its holder died",
        )
    )
    return found


def cluster(members: list[NodeFacts]) -> list[Finding]:
    """Return findings on how many server failures an etcd cluster can survive, and on whether the
    URL lists all its servers.
    """
    check = "cluster"
    readable = [node for node in members if not node.trouble]
    if len({node.says["cluster"] for node in readable if "cluster" in node.says}) > 1:
        return [
            unsafe(
                check,
                "the URL names members of different clusters",
                "each cluster has its own locks, so two clients can hold the same lock in different clusters",
                "name the members of one cluster only",
            )
        ]
    size = max((int(number(node, "voting_members")) for node in readable), default=0)
    if not size:
        return [
            unknown(
                check,
                f"the list of members could not be read: {readable[0].unread.get('members', 'no reason was given')}",
                "it is not known how many members can fail before locks stop working",
                "run etcdctl member list",
            )
        ]
    return majority(check, size, len(members), "members")


def status(node: NodeFacts) -> Finding | None:
    if "status" not in node.unread:
        return None
    return unknown(
        "status",
        f"the member's status could not be read: {node.unread['status']}",
        "its version, its alarms and its leader are not known, nor whether it is a learner",
        "run the doctor as a user with the role root",
    )


def version(node: NodeFacts) -> Finding:
    release = node.says["version"]
    if release in CORRUPTING:
        return risky(
            "version",
            f"etcd {release} has a known bug that corrupts data",
            "a member that is killed under load may come back with other data than the rest, and then with other locks",
            "upgrade to 3.5.3 or newer",
        )
    return fine("version", f"etcd {release}")


def leads(node: NodeFacts) -> Finding | None:
    if node.says["leader"] != "0":
        return None
    return unsafe(
        "leader",
        "this member knows no leader",
        "the cluster has lost its majority, so no lock can be acquired or renewed",
        "start the missing members",
    )


def alarms(node: NodeFacts) -> Finding | None:
    errors = node.says["errors"]
    if "NOSPACE" in errors:
        return unsafe(
            "alarm",
            "the member has raised the alarm NOSPACE: its storage quota is used up",
            "no new lock can be acquired until the alarm is disarmed; locks that are held can still be renewed and "
            "released",
            "compact and defragment the member, or raise --quota-backend-bytes; then run etcdctl alarm disarm. To "
            "prevent this, use --auto-compaction-retention",
        )
    if errors:
        return unsafe(
            "alarm",
            f"the member reports an error: {errors}",
            "it may not serve locks at all, or serve wrong data",
            "read the member's log, and run etcdctl endpoint status",
        )
    return fine("alarm", "the member has raised no alarm")


def space(node: NodeFacts) -> Finding | None:
    quota, used = number(node, "etcd_server_quota_backend_bytes"), number(node, "db_bytes")
    if not quota or used / quota < FULL:
        return None
    return risky(
        "space",
        f"{used / quota:.0%} of the member's storage quota (--quota-backend-bytes) is in use",
        "once it is used up, no new lock can be acquired until somebody compacts and defragments the member",
        "use --auto-compaction-retention, run etcdctl defrag, or raise the quota",
    )


def synced(node: NodeFacts) -> Finding:
    check, why = "fsync", UNSYNCED_WHY
    syncs = node.says.get("etcd_disk_wal_fsync_duration_seconds_count")
    if syncs is None:
        return unknown(
            check,
            f"it could not be read whether the member syncs its disk: {node.unread.get('metrics', 'no such metric')}",
            why,
            "check that the member's command line does not contain --unsafe-no-fsync, or let the doctor read its "
            "/metrics",
        )
    commits = number(node, "etcd_disk_backend_commit_duration_seconds_count")
    if commits >= MANY_COMMITS and float(syncs) * FEW_SYNCS <= commits:
        return unsafe(
            check,
            f"the member does not sync its disk: it wrote {commits:.0f} times, but synced its log only {syncs} times",
            why,
            "remove --unsafe-no-fsync from the member's command line",
        )
    if commits < MANY_COMMITS:
        return unknown(
            check,
            "the member has not written enough since its start to tell whether it syncs its disk",
            why,
            "run the doctor again later, or check that the member's command line does not contain --unsafe-no-fsync",
        )
    slow_s = number(node, "wal_fsync_p99_s")
    if slow_s > TOO_SLOW_SYNC_S:
        return risky(
            check,
            f"the member's disk is too slow: 99 % of syncs take up to {duration(slow_s)}",
            "every lock waits for a sync, and the cluster may replace its leader again and again",
            "give etcd a disk of its own, preferably an SSD",
        )
    if slow_s > SLOW_SYNC_S:
        return note(
            check,
            f"the member's disk is slow: 99 % of syncs take up to {duration(slow_s)}",
            "every lock waits for a sync; etcd recommends less than 10 ms",
            "give etcd a disk of its own, preferably an SSD",
        )
    return fine(check, f"the member syncs every write, 99 % within {duration(slow_s)}")


def learner(node: NodeFacts) -> Finding | None:
    if node.says["learner"] != "yes":
        return None
    return risky(
        "learner",
        "this member is a learner",
        "learners serve none of holdfast's requests, so the client has one server less than the URL suggests",
        "promote it, or remove it from the URL",
    )


def server_pause_s(facts: EngineFacts) -> float:
    """Return how many seconds a disk sync of the slowest etcd member takes (99th percentile)."""
    return max((number(node, "wal_fsync_p99_s") for node in facts.nodes), default=0.0)
