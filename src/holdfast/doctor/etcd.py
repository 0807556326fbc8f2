"""Check whether the settings of an etcd cluster are safe for locks.

| check | severity | finding |
| --- | --- | --- |
| fsync | unsafe | Writes are not synced to disk. |
| fsync | risky | The 99th percentile of syncs is above 0.1 s. |
| fsync | unknown | The member's metrics could not be read, or it has written too little to tell. |
| fsync | note | The 99th percentile of syncs is above 10 ms. |
| alarm | unsafe | The member reports an alarm, such as NOSPACE or CORRUPT. |
| space | risky | 80 % of the storage quota is in use. |
| leader | unsafe | The member knows no leader. |
| cluster | unsafe | The URL names members of different clusters. |
| cluster | risky | The URL does not name all members. |
| cluster | unknown | The member list could not be read. |
| cluster | note | There is only one member, or an even number. |
| learner | risky | The URL names a learner. |
| lease | note | etcd does not report its minimum lease TTL. |
| rights | unsafe | The user may not read the keys below ``holdfast/``. |
| status | unknown | The member's status could not be read. etcd 3.5 shows it only to the role ``root``. |
| version | risky | etcd 3.5.0 to 3.5.2 can corrupt data. |
"""

from .._util.numbers import duration
from ..engines.common.facts import EngineFacts, NodeFacts
from .findings import Finding, Findings, fine, note, number, of_nodes, risky, run, unknown, unsafe
from .shared import majority, reachable

MANY_COMMITS = 8
FEW_SYNCS = 4
"""A healthy server syncs before it commits. So fsync counts as off with at most one sync per ``FEW_SYNCS`` commits,
once there are ``MANY_COMMITS``.
"""

SLOW_SYNC_S = 0.01
TOO_SLOW_SYNC_S = 0.1
"""The 99th percentiles of fsync at which a disk is slow, and too slow.

etcd asks for less than 10 ms. 100 ms is its heartbeat interval, so the cluster may replace its leader.
"""

FULL = 0.8
UNSYNCED_WHY = (
    "after a power failure, an etcd member forgets writes that it has confirmed. If that happens to a "
    "majority, held locks and cells are lost, and new fencing tokens may be lower than old ones"
)
CORRUPTING = ("3.5.0", "3.5.1", "3.5.2")


def judge(facts: EngineFacts) -> list[Finding]:
    """Check whether the settings of an etcd cluster are safe for locks."""
    members = [node for node in facts.nodes if node.says or node.trouble]
    known = [node for node in members if "status" not in node.unread]
    found = run(reachable, members) + run(cluster, members) + run(rights, facts)
    found += of_nodes(known, version, leader, alarm, space, learner) + of_nodes(members, status, fsync)
    return found + run(lease)


def rights(facts: EngineFacts) -> Findings:
    if "refused" in facts.says:
        yield unsafe(
            f"this user may not read holdfast's keys: {facts.says['refused']}",
            "no lock can be acquired",
            "etcdctl role grant-permission ROLE readwrite holdfast/ --prefix=true",
        )


def lease() -> Findings:
    yield note(
        "etcd does not report its minimum lease TTL",
        (
            "the minimum is 1.5 times the server's --election-timeout, and comes to 2 s with the default "
            "settings. A higher minimum keeps a dead client's locks held for longer"
        ),
    )


def cluster(members: list[NodeFacts]) -> Findings:
    """Check how many failures the cluster survives, and whether the URL lists all members."""
    readable = [node for node in members if not node.trouble]
    size = max((int(number(node, "voting_members")) for node in readable), default=0)
    if len({node.says["cluster"] for node in readable if "cluster" in node.says}) > 1:
        yield unsafe(
            "the URL names members of different clusters",
            "each cluster has its own locks, so two clients can hold the same lock in different clusters",
            "change the URL so that it lists the members of one cluster only",
        )
    elif not size:
        yield unknown(
            f"the list of members could not be read: {readable[0].unread.get('members', 'no reason was given')}",
            "it is not known how many members can fail before locks stop working",
            "run etcdctl member list",
        )
    else:
        yield from majority(size, len(members), "members")


def status(node: NodeFacts) -> Finding | None:
    if "status" not in node.unread:
        return None
    return unknown(
        f"the etcd member's status could not be read: {node.unread['status']}",
        "the doctor cannot check this member's version, alarms or leader, or whether it is a non-voting learner",
        "run the doctor as a user with the role root",
    )


def version(node: NodeFacts) -> Finding:
    release = node.says["version"]
    if release in CORRUPTING:
        return risky(
            f"etcd {release} has a known bug that corrupts data",
            (
                "a member that is killed under load may restart with data that differs from the rest of the "
                "cluster, including which locks are held"
            ),
            "upgrade to 3.5.3 or newer",
        )
    return fine(f"etcd {release}")


def leader(node: NodeFacts) -> Finding | None:
    if node.says["leader"] != "0":
        return None
    return unsafe(
        "this member knows no leader",
        "the cluster has lost its majority, so no lock can be acquired or renewed",
        "start the missing members",
    )


def alarm(node: NodeFacts) -> Finding | None:
    errors = node.says["errors"]
    if "NOSPACE" in errors:
        return unsafe(
            "the member has raised the alarm NOSPACE: its storage quota is used up",
            "no new lock can be acquired until the alarm is disarmed; locks that are held can still be renewed and "
            "released",
            "compact and defragment the member, or raise --quota-backend-bytes; then run etcdctl alarm disarm. To "
            "prevent this, use --auto-compaction-retention",
        )
    if errors:
        return unsafe(
            f"the member reports an error: {errors}",
            "the member may fail to serve locks, or may return wrong data",
            "read the member's log, and run etcdctl endpoint status",
        )
    return fine("the member has raised no alarm")


def space(node: NodeFacts) -> Finding | None:
    quota = number(node, "etcd_server_quota_backend_bytes")
    used = number(node, "db_bytes")
    if not quota or used / quota < FULL:
        return None
    return risky(
        f"{used / quota:.0%} of the member's storage quota (--quota-backend-bytes) is in use",
        "once it is used up, no new lock can be acquired until somebody compacts and defragments the member",
        "use --auto-compaction-retention, run etcdctl defrag, or raise the quota",
    )


def fsync(node: NodeFacts) -> Finding:
    syncs = node.says.get("etcd_disk_wal_fsync_duration_seconds_count")
    if syncs is None:
        return unknown(
            (
                "could not find out whether the etcd member syncs its writes to disk: "
                f"{node.unread.get('metrics', 'no such metric')}"
            ),
            UNSYNCED_WHY,
            "check that the member's command line does not contain --unsafe-no-fsync, or let the doctor read its "
            "/metrics",
        )
    commits = number(node, "etcd_disk_backend_commit_duration_seconds_count")
    if commits >= MANY_COMMITS and float(syncs) * FEW_SYNCS <= commits:
        return unsafe(
            f"the member does not sync its disk: it wrote {commits:.0f} times, but synced its log only {syncs} times",
            UNSYNCED_WHY,
            "remove --unsafe-no-fsync from the member's command line",
        )
    if commits < MANY_COMMITS:
        return unknown(
            (
                "the etcd member has not written enough since it started, so the doctor cannot tell yet whether "
                "it uses fsync"
            ),
            UNSYNCED_WHY,
            "run the doctor again later, or check that the member's command line does not contain --unsafe-no-fsync",
        )
    slow_s = number(node, "wal_fsync_p99_s")
    if slow_s > TOO_SLOW_SYNC_S:
        return risky(
            f"the etcd member's disk is too slow: the 99th percentile of its fsync times is {duration(slow_s)}",
            "acquiring a lock always waits for an fsync, and the cluster may replace its leader again and again",
            "give etcd a disk of its own, preferably an SSD",
        )
    if slow_s > SLOW_SYNC_S:
        return note(
            f"the member's disk is slow: 99 % of syncs take up to {duration(slow_s)}",
            "acquiring a lock always waits for an fsync; etcd recommends fsync times below 10 ms",
            "give etcd a disk of its own, preferably an SSD",
        )
    return fine(f"the member syncs every write, 99 % within {duration(slow_s)}")


def learner(node: NodeFacts) -> Finding | None:
    if node.says["learner"] != "yes":
        return None
    return risky(
        "this member is a learner",
        "learners serve none of holdfast's requests, so the client has one server less than the URL suggests",
        "promote it, or remove it from the URL",
    )


def server_pause_s(facts: EngineFacts) -> float:
    """Return how many seconds a disk sync of the slowest etcd member takes (99th percentile)."""
    return max((number(node, "wal_fsync_p99_s") for node in facts.nodes), default=0.0)
