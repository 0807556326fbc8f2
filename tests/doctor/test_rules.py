"""The doctor reports each unsafe setting with a reason and a fix, and accepts safe ones."""

import inspect
import re
from annotationlib import Format, get_annotations
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from types import ModuleType
from typing import Any

import pytest

from holdfast.doctor import RULES, access, document, judge, liveness, machine, recovery_delay, redis_failover, ttl
from holdfast.doctor.findings import SEVERITIES, Finding, by_severity
from holdfast.engines.common.facts import (
    ClockOffset,
    EngineFacts,
    NodeFacts,
    ServerAccess,
    ask_each,
    clock_offset,
    measure,
)
from holdfast.errors import HoldfastError, Misuse, Unavailable
from tests.support import ROOT

NO = "NOPERM this user may not"

REDIS = {
    "redis_version": "7.2.4", "redis_mode": "standalone", "run_id": "a", "role": "master", "used_memory": "1000",
    "connected_slaves": "1", "aof_last_write_status": "ok", "latest_fork_usec": "300", "save": "", "appendonly": "yes",
    "appendfsync": "always", "no-appendfsync-on-rewrite": "no", "maxmemory": "100000",
    "maxmemory-policy": "noeviction", "min-replicas-to-write": "1", "min_slaves_good_slaves": "1",
    "rdb_last_bgsave_status": "ok", "stop-writes-on-bgsave-error": "yes", "timeout": "0", "user": "default",
    "acl_denied": "",
}  # fmt: skip
SENTINEL = {
    "deployment": "sentinel", "sentinels": "3", "sentinels_answering": "3", "num-other-sentinels": "2",
    "down-after-milliseconds": "5000", "wait_replicas": "1",
}  # fmt: skip
ETCD = {
    "version": "3.5.12", "db_bytes": "1000", "leader": "1", "member": "1", "cluster": "c", "learner": "no",
    "errors": "", "members": "3", "voting_members": "3", "etcd_disk_wal_fsync_duration_seconds_count": "900",
    "etcd_disk_backend_commit_duration_seconds_count": "100", "etcd_server_quota_backend_bytes": "2000000000",
    "wal_fsync_p99_s": "0.004",
}  # fmt: skip
ZOOKEEPER = {
    "mode": "follower", "version": "3.8.4", "tickTime": "2000", "minSessionTimeout": "4000",
    "maxSessionTimeout": "40000", "ensemble": "3", "forceSync": "yes",
}  # fmt: skip
SESSION = {"session_asked_s": "24", "session_granted_s": "24"}
POSTGRES = {
    "server_version": "15.18 (Debian 15.18-0+deb12u1)", "fsync": "on", "full_page_writes": "on",
    "synchronous_commit": "on", "synchronous_standby_names": "ANY 1 (*)", "wal_writer_delay": "200",
    "transaction_read_only": "off", "transaction_isolation": "read committed", "max_connections": "100",
    "superuser_reserved_connections": "3", "idle_in_transaction_session_timeout": "60000", "statement_timeout": "0",
    "lock_timeout": "0", "autovacuum": "on", "in_recovery": "f", "connections": "5", "idle_in_transaction_s": "0",
    "standbys": "1", "sync_standbys": "1", "hidden_standbys": "0", "user": "app", "pooler": "none", "schema": "stands",
    "schema_name": "holdfast",
    "may_create_schema": "yes", "lacks": "", "listens_elsewhere": "no", "ends_with_connection": "no",
}  # fmt: skip
SQLITE = {
    "file": "stands", "file_system": "ext4", "free_bytes": str(9 << 30), "folder": "/x", "folder_mode": "700",
    "mode": "600", "writable": "yes", "layout": "1", "known_layout": "1",
    "sqlite_version": "3.51.3",
}  # fmt: skip

type Say = Mapping[str, str | None]


def nodes(says: Mapping[str, str], count: int, changes: Say) -> list[NodeFacts]:
    """Each on a host of its own. A change to None: it could not be read."""
    said = {**says, **{name: value for name, value in changes.items() if value is not None}}
    unread = {name: NO for name, value in changes.items() if value is None}
    return [
        NodeFacts(f"h{n}:1", {name: f"{value}{n}" if name == "run_id" else value for name, value in said.items()
                         if name not in unread}, unread, ClockOffset(0.001, 0.0005))
        for n in range(count)
    ]  # fmt: skip


def good(engine: str, changes: Say | None = None, whole: Say | None = None) -> EngineFacts:
    """An engine that is set up well, but for the changes (``whole``: to what concerns no single server)."""
    says, about, count = {
        "redis": (REDIS, SENTINEL, 1),
        "quorum": (REDIS, {}, 3),
        "etcd": (ETCD, {}, 3),
        "zookeeper": (ZOOKEEPER, SESSION, 3),
        "postgres": (POSTGRES, {}, 1),
        "sqlite": (SQLITE, {}, 1),
    }[engine]
    said = {**about, **(whole or {})}
    facts = EngineFacts(engine, nodes(says, count, changes or {}), {n: v for n, v in said.items() if v is not None})
    return replace(facts, ttl_s=15.0, most_ttl_s=25.0) if engine == "zookeeper" else facts


def bad(findings: list[Finding]) -> list[tuple[str, str]]:
    """What is worse than a note."""
    return [(one.severity, one.check) for one in findings if one.severity in ("unsafe", "risky", "unknown")]


@pytest.mark.parametrize("engine", ["redis", "quorum", "etcd", "zookeeper", "postgres", "sqlite"])
def test_good_settings_are_found_fine(engine: str) -> None:
    findings = judge(good(engine))
    assert bad(findings) == []
    assert sum(one.severity == "fine" for one in findings) >= 3


@pytest.mark.parametrize("setting", ["read_only", "innodb_read_only"])
def test_a_mysql_replica_is_named_by_the_setting_that_is_on(setting: str) -> None:
    writable = {"has_clock": "yes", "read_only": "OFF", "innodb_read_only": "OFF"}
    assert bad(document.judge(EngineFacts("mysql", nodes(writable, 1, {}), {}))) == []
    findings = document.judge(EngineFacts("mysql", nodes(writable, 1, {setting: "ON"}), {}))
    assert [one.what for one in findings if one.severity == "unsafe"] == [f"{setting} is on"]


STANDALONE = {"deployment": "standalone", "wait_replicas": None}

# engine, changes to each server, changes to the whole; what is found, and what is said to change it
UNSAFE_OR_RISKY: list[tuple[str, Say, Say, tuple[str, str], str]] = [
    ("redis", {"appendonly": "no"}, {}, ("unsafe", "persistence"), "appendfsync always"),
    ("redis", {"appendonly": "no", "save": "3600 1"}, {}, ("unsafe", "persistence"), "appendonly yes"),
    ("redis", {"appendonly": "no", "save": None}, {}, ("unsafe", "persistence"), "appendonly yes"),
    ("redis", {"appendfsync": "everysec"}, {}, ("risky", "persistence"), "appendfsync always"),
    ("redis", {"appendfsync": "no"}, {}, ("risky", "persistence"), "appendfsync always"),
    ("redis", {"no-appendfsync-on-rewrite": "yes"}, {}, ("risky", "persistence"), "no-appendfsync-on-rewrite no"),
    ("redis", {"aof_last_write_status": "err"}, {}, ("unsafe", "persistence"), "free space"),
    ("redis", {"appendonly": None}, {}, ("unknown", "persistence"), "config|get"),
    ("redis", {"appendfsync": None}, {}, ("unknown", "persistence"), "config|get"),
    ("redis", {"maxmemory-policy": "allkeys-lru"}, {}, ("unsafe", "eviction"), "noeviction"),
    ("redis", {"maxmemory-policy": "volatile-ttl"}, {}, ("unsafe", "eviction"), "noeviction"),
    ("redis", {"maxmemory-policy": None}, {}, ("unknown", "eviction"), "noeviction"),
    ("redis", {"used_memory": "99000"}, {}, ("risky", "memory"), "maxmemory"),
    ("redis", {"connected_slaves": "0"}, {"wait_replicas": None}, ("risky", "replicas"), "add a replica"),
    ("redis", {}, {"wait_replicas": None}, ("risky", "replicas"), "wait_replicas=1"),
    ("redis", {}, {"deployment": "standalone", "wait_replicas": None}, ("risky", "replicas"), "wait_replicas=1"),
    ("redis", {}, {"wait_replicas": "2"}, ("unsafe", "replicas"), "fewer"),
    ("redis", {}, {"wait_replicas": "strict"}, ("unsafe", "replicas"), "two replicas"),
    ("redis", {"min-replicas-to-write": None}, {}, ("unknown", "replicas"), "config|get"),
    ("redis", {"redis_version": "6.2.6", "connected_slaves": "0"}, STANDALONE, ("risky", "min_replicas"),
     "wait_replicas=1"),
    ("redis", {"role": "slave"}, STANDALONE, ("unsafe", "role"), "primary"),
    ("redis", {"min-replicas-to-write": "2"}, {}, ("unsafe", "writes"), "start replicas"),
    ("redis", {"rdb_last_bgsave_status": "err", "save": "3600 1"}, {}, ("unsafe", "writes"), "room on its disk"),
    ("redis", {"redis_version": "4.0.9"}, {}, ("unsafe", "version"), "upgrade"),
    ("redis", {"redis_version": None}, {}, ("unknown", "version"), "+info"),
    ("redis", {"acl_denied": "publish scan"}, {}, ("unsafe", "rights"), "ACL SETUSER"),
    ("redis", {"acl": None}, {}, ("unknown", "rights"), "acl|dryrun"),
    ("redis", {"cluster_state": "fail"}, {"deployment": "cluster"}, ("unsafe", "cluster"), "--cluster check"),
    ("redis", {}, {"sentinels_answering": "1"}, ("risky", "sentinels"), "start them"),
    ("redis", {}, {"num-other-sentinels": "1"}, ("risky", "sentinels"), "three"),
    ("quorum", {"maxmemory-policy": "allkeys-random"}, {}, ("unsafe", "eviction"), "noeviction"),
    ("quorum", {"min-replicas-to-write": "2"}, {}, ("unsafe", "writes"), "min-replicas-to-write 0"),
    ("quorum", {"redis_mode": "cluster"}, {}, ("unsafe", "mode"), "plain"),
    ("quorum", {"role": "slave"}, {}, ("unsafe", "role"), "primary"),
    ("etcd", {"errors": "memberID:1 alarm:NOSPACE"}, {}, ("unsafe", "alarm"), "disarm"),
    ("etcd", {"errors": "memberID:1 alarm:CORRUPT"}, {}, ("unsafe", "alarm"), "log"),
    ("etcd", {"leader": "0"}, {}, ("unsafe", "leader"), "missing members"),
    ("etcd", {"etcd_disk_wal_fsync_duration_seconds_count": "2"}, {}, ("unsafe", "fsync"), "--unsafe-no-fsync"),
    ("etcd", {"etcd_disk_wal_fsync_duration_seconds_count": None}, {}, ("unknown", "fsync"), "--unsafe-no-fsync"),
    ("etcd", {"etcd_disk_backend_commit_duration_seconds_count": "3"}, {}, ("unknown", "fsync"), "later"),
    ("etcd", {"wal_fsync_p99_s": "0.256"}, {}, ("risky", "fsync"), "disk"),
    ("etcd", {"db_bytes": "1900000000"}, {}, ("risky", "space"), "compaction"),
    ("etcd", {"version": "3.5.1"}, {}, ("risky", "version"), "3.5.3"),
    ("etcd", {"learner": "yes"}, {}, ("risky", "learner"), "promote"),
    ("etcd", {"voting_members": "5"}, {}, ("risky", "cluster"), "name all"),
    ("etcd", {"voting_members": None}, {}, ("unknown", "cluster"), "member list"),
    ("etcd", {}, {"refused": "no rights"}, ("unsafe", "rights"), "grant-permission"),
    ("zookeeper", {}, {"session_granted_s": "10"}, ("unsafe", "session"), "maxSessionTimeout"),
    ("zookeeper", {}, {"chroot": "missing"}, ("unsafe", "chroot"), "create the chroot node"),
    ("zookeeper", {}, {"refused": "not yours"}, ("unsafe", "rights"), "namespace"),
    ("zookeeper", {"forceSync": "no"}, {}, ("unsafe", "forceSync"), "zoo.cfg"),
    ("zookeeper", {"forceSync": None}, {}, ("unknown", "forceSync"), "zoo.cfg"),
    ("zookeeper", {"forceSync": None, "zk_cnt_fsynctime": "0", "zk_cnt_sync_processor_batch_size": "50"}, {},
     ("unsafe", "forceSync"), "forceSync"),
    ("zookeeper", {"tickTime": "5000"}, {}, ("risky", "tickTime"), "tickTime=2000"),
    ("zookeeper", {"version": "3.4.14"}, {}, ("unsafe", "version"), "upgrade"),
    ("zookeeper", {"version": None}, {}, ("unknown", "version"), "whitelist"),
    ("zookeeper", {"maxSessionTimeout": None}, {}, ("unknown", "limits"), "whitelist"),
    ("zookeeper", {"ensemble": "5"}, {}, ("risky", "ensemble"), "name all"),
    ("zookeeper", {"ensemble": None}, {}, ("unknown", "ensemble"), "whitelist"),
    ("postgres", {"fsync": "off"}, {}, ("unsafe", "fsync"), "fsync = on"),
    ("postgres", {"full_page_writes": "off"}, {}, ("unsafe", "full_page_writes"), "= on"),
    ("postgres", {"synchronous_commit": "off"}, {}, ("risky", "synchronous_commit"), "in the URL"),
    ("postgres", {"synchronous_commit": "local"}, {}, ("risky", "synchronous_commit"), "in the URL"),
    ("postgres", {"synchronous_standby_names": ""}, {}, ("risky", "standbys"), "synchronous_standby_names"),
    ("postgres", {"standbys": "0", "sync_standbys": "0"}, {}, ("risky", "standbys"), "start the standby"),
    ("postgres", {"sync_standbys": "0", "hidden_standbys": "1"}, {}, ("unknown", "standbys"), "pg_monitor"),
    ("postgres", {"in_recovery": "t"}, {}, ("unsafe", "primary"), "all hosts"),
    ("postgres", {"transaction_read_only": "on"}, {}, ("unsafe", "primary"), "ALTER ROLE"),
    ("postgres", {"pooler": "statement"}, {}, ("unsafe", "pooler"), "pool_mode"),
    ("postgres", {"pooler": "transaction or session", "ends_with_connection": "yes"}, {}, ("unsafe", "pooler"),
     "listen_url"),
    ("postgres", {"schema": "missing", "may_create_schema": "no"}, {}, ("unsafe", "rights"), "CREATE SCHEMA"),
    ("postgres", {"lacks": "INSERT on claim"}, {}, ("unsafe", "rights"), "GRANT"),
    ("postgres", {"connections": "95"}, {}, ("risky", "connections"), "max_connections"),
    ("postgres", {"statement_timeout": "200"}, {}, ("risky", "timeouts"), "ALTER ROLE"),
    ("postgres", {"lock_timeout": "100"}, {}, ("risky", "timeouts"), "ALTER ROLE"),
    ("postgres", {"idle_in_transaction_session_timeout": "1"}, {}, ("risky", "timeouts"), "ALTER ROLE"),
    ("postgres", {"idle_in_transaction_s": "9000"}, {}, ("risky", "idle_in_transaction"), "pg_terminate_backend"),
    ("postgres", {"autovacuum": "off"}, {}, ("risky", "autovacuum"), "= on"),
    ("postgres", {"server_version": "11.2"}, {}, ("unsafe", "version"), "upgrade"),
    ("sqlite", {"network": "/x is on nfs4"}, {}, ("unsafe", "file system"), "local"),
    ("sqlite", {"file_system": "tmpfs"}, {}, ("risky", "file system"), "disk"),
    ("sqlite", {"writable": "no"}, {}, ("unsafe", "rights"), "chmod"),
    ("sqlite", {"mode": "666"}, {}, ("risky", "permissions"), "chmod"),
    ("sqlite", {"folder_mode": "777"}, {}, ("risky", "permissions"), "folder"),
    ("sqlite", {"free_bytes": "1000"}, {}, ("risky", "space"), "room"),
    ("sqlite", {"layout": "9"}, {}, ("unsafe", "layout"), "the same release"),
    ("sqlite", {"sqlite_version": "3.51.2"}, {}, ("risky", "version"), "3.51.3"),
    ("sqlite", {"sqlite_version": "3.50.6"}, {}, ("risky", "version"), "3.51.3"),
    ("sqlite", {"sqlite_version": "3.45.0"}, {}, ("risky", "version"), "3.51.3"),
    ("sqlite", {"sqlite_version": "3.40.1"}, {}, ("risky", "version"), "3.51.3"),
]  # fmt: skip


@pytest.mark.parametrize(("engine", "changes", "whole", "found", "fix"), UNSAFE_OR_RISKY, ids=str)
def test_one_bad_setting_is_the_one_thing_found_with_why_and_what_to_change(
    engine: str, changes: Say, whole: Say, found: tuple[str, str], fix: str
) -> None:
    findings = judge(good(engine, changes, whole))
    assert bad(findings) == [found]
    (one,) = (finding for finding in findings if (finding.severity, finding.check) == found)
    assert one.what
    assert one.why
    assert fix in one.fix
    for name in (name for name, value in changes.items() if value is None and found[0] == "unknown"):
        assert NO in one.what or name not in ("appendonly", "appendfsync", "maxmemory-policy", "acl")


@pytest.mark.parametrize("release", ["3.44.6", "3.50.7", "3.51.3", "3.52.0", "4.0.0"])
def test_releases_of_sqlite_with_the_corrected_log_are_fine(release: str) -> None:
    assert bad(judge(good("sqlite", {"sqlite_version": release}))) == []


NOTES: list[tuple[str, Say, Say, str]] = [
    ("postgres", {"standbys": "2", "sync_standbys": "2"}, {}, "spare_standbys"),
    ("postgres", {"synchronous_standby_names": "FIRST 1 (a, b)"}, {}, "spare_standbys"),
    ("postgres", {"synchronous_standby_names": '"a,1"', "standby_applications": "A,1\na,1"}, {}, "spare_standbys"),
    ("redis", {"connected_slaves": "0"}, STANDALONE, "replicas"),
    ("redis", {"maxmemory-policy": "allkeys-lru", "maxmemory": "0"}, {}, "eviction"),
    ("redis", {"min-replicas-to-write": "0"}, {}, "replicas"),
    ("redis", {"redis_version": "6.2.6"}, {}, "min_replicas"),
    ("redis", {"connected_slaves": "2"}, {}, "strict"),
    ("redis", {"latest_fork_usec": "400000"}, {}, "forks"),
    ("redis", {"timeout": "10"}, {}, "idle"),
    ("redis", {"cluster_size": "1"}, {"deployment": "cluster"}, "shards"),
    ("redis", {"pause_s": "12", "pause_why": "Redis was flushed"}, {}, "held back"),
    ("redis", {"pause": None}, {}, "held back"),
    ("quorum", {"appendfsync": "everysec"}, {}, "persistence"),
    ("quorum", {"counts": "not yet"}, {}, "counts"),
    ("etcd", {"wal_fsync_p99_s": "0.032"}, {}, "fsync"),
    ("zookeeper", {}, {"session_granted_s": "40"}, "session"),
    ("postgres", {"pooler": "transaction or session"}, {}, "pooler"),
    ("postgres", {"standbys": "0", "sync_standbys": "0", "synchronous_standby_names": ""}, {}, "standbys"),
    ("postgres", {"idle_in_transaction_session_timeout": "0"}, {}, "idle_in_transaction"),
    ("postgres", {"idle_session_timeout": "500"}, {}, "idle"),
    ("sqlite", {"log_bytes": str(1 << 30)}, {}, "log"),
    ("sqlite", {"file_system": ""}, {}, "file system"),
]


@pytest.mark.parametrize(("engine", "changes", "whole", "check"), NOTES, ids=str)
def test_what_is_good_to_know_and_not_unsafe_is_a_note(engine: str, changes: Say, whole: Say, check: str) -> None:
    findings = judge(good(engine, changes, whole))
    assert bad(findings) == []
    before = {one for one in judge(good(engine)) if one.severity == "note"}
    assert {one.check for one in findings if one.severity == "note" and one not in before} == {check}


def test_the_deployments_in_which_a_loss_goes_unnoticed_are_named() -> None:
    def why(facts: EngineFacts, check: str) -> str:
        return next(finding.why for finding in judge(facts) if finding.check == check)

    assert "recovery_s" in why(good("redis", {"appendfsync": None}), "persistence")
    assert "recovery_s" not in why(good("redis", {"appendonly": None}), "persistence")
    assert "write to a cell" in why(good("redis", {}, {"wait_replicas": None}), "replicas")


def test_the_same_of_several_servers_is_said_once_and_says_of_which() -> None:
    facts = good("quorum")
    odd = [replace(node, says={**node.says, "maxmemory-policy": "allkeys-lru"}) for node in facts.nodes[:2]]
    findings = judge(replace(facts, nodes=[*odd, facts.nodes[2]]))
    (one,) = (finding for finding in findings if finding.severity == "unsafe")
    assert one.where == ("h0:1", "h1:1")


def without(facts: EngineFacts, count: int) -> EngineFacts:
    """With the last servers away."""
    there = len(facts.nodes) - count
    away = [NodeFacts(node.where, trouble="no connection") for node in facts.nodes[there:]]
    return replace(facts, nodes=[*facts.nodes[:there], *away])


@pytest.mark.parametrize(
    ("engine", "away", "found"),
    [("quorum", 1, "risky"), ("quorum", 2, "unsafe"), ("etcd", 1, "risky"), ("zookeeper", 1, "risky")],
)
def test_a_server_that_is_away_is_risky_and_a_quorum_s_majority_unsafe(engine: str, away: int, found: str) -> None:
    assert bad(judge(without(good(engine), away))) == [(found, "reachable")]


def test_a_replica_counts_as_the_next_primary_and_one_that_cannot_be_asked_is_unknown() -> None:
    facts = good("redis")
    says = {**facts.nodes[0].says, "role": "slave", "connected_slaves": "0", "follows": "h0:1"}
    assert bad(judge(replace(facts, nodes=[*facts.nodes, NodeFacts("h1:1", says)]))) == []
    forgets = NodeFacts("h1:1", {**says, "appendonly": "no"}, clock=ClockOffset(9.0, 0.1))
    assert bad(judge(replace(facts, nodes=[*facts.nodes, forgets]))) == [("unsafe", "persistence"), ("risky", "clock")]
    hidden = NodeFacts("h1:1", {"follows": "h0:1"}, {"settings": "no connection"})
    assert bad(judge(replace(facts, nodes=[*facts.nodes, hidden]))) == [("unknown", "replicas")]


def test_nodes_of_a_quorum_that_are_one_server_or_on_one_host_are_found() -> None:
    facts = good("quorum")
    first = facts.nodes[0]
    twin = replace(facts.nodes[1], says={**facts.nodes[1].says, "run_id": first.says["run_id"]})
    assert bad(judge(replace(facts, nodes=[first, twin, facts.nodes[2]]))) == [("unsafe", "nodes")]
    together = [replace(node, where=f"h0:{port}") for port, node in enumerate(facts.nodes)]
    assert bad(judge(replace(facts, nodes=together))) == [("risky", "nodes")]


def test_an_etcd_that_tells_its_status_only_to_administrators_is_judged_by_the_rest() -> None:
    status = ("version", "leader", "member", "cluster", "learner", "errors", "db_bytes")
    facts, unread = good("etcd"), {"status": "only to administrators"}
    says = {name: value for name, value in facts.nodes[0].says.items() if name not in status}
    nodes = [replace(node, says=says, unread=unread) for node in facts.nodes]
    assert bad(judge(replace(facts, nodes=nodes))) == [("unknown", "status")]


def test_members_of_two_etcd_clusters_in_one_url_are_found() -> None:
    facts = good("etcd")
    other = replace(facts.nodes[0], says={**facts.nodes[0].says, "cluster": "another"})
    assert bad(judge(replace(facts, nodes=[other, *facts.nodes[1:]]))) == [("unsafe", "cluster")]


@pytest.mark.parametrize("engine", ["redis", "quorum", "postgres"])
def test_a_clock_is_off_only_by_more_than_the_measurement_leaves_open(engine: str) -> None:
    def with_clock(clock: ClockOffset) -> list[Finding]:
        facts = good(engine)
        return judge(replace(facts, nodes=[replace(facts.nodes[0], clock=clock), *facts.nodes[1:]]))

    for offset_s in (3.0, -3.0):
        assert bad(with_clock(ClockOffset(offset_s, 0.1))) == [("risky", "clock")]
        assert bad(with_clock(ClockOffset(offset_s, 2.5))) == []


def test_findings_come_worst_first() -> None:
    findings = by_severity(judge(good("redis", {"appendonly": "no", "used_memory": "99000", "acl": None})))
    order = [SEVERITIES.index(one.severity) for one in findings]
    assert order == sorted(order)
    assert len(set(order)) == 5


# -- asking


def test_a_clock_is_read_at_the_middle_of_the_quickest_answer(monkeypatch: pytest.MonkeyPatch) -> None:
    import holdfast.engines.common.facts as health

    class Time:
        """Answers take 0.4, 0.2 and then 0.6 s; the server's clock is 5 s ahead and read in the middle."""

        now = 100.0
        takes = iter([0.4, 0.2, *[0.6] * 20])

        def time(self) -> float:
            return self.now

        def read(self) -> float:
            half_s = next(self.takes) / 2
            self.now += half_s
            theirs = self.now + 5
            self.now += half_s
            return theirs

    fake = Time()
    monkeypatch.setattr(health, "wall", fake.time)
    monkeypatch.setattr(health, "monotonic", fake.time)
    clock = clock_offset(fake.read)
    assert clock == (pytest.approx(5.0), pytest.approx(0.1))


def test_round_trips_are_measured_within_a_bound() -> None:
    calls = 0

    def ask() -> None:
        nonlocal calls
        calls += 1

    assert len(measure(ask, 60.0, count=7)) == 7
    assert calls == 8  # the first one pays for what the others find ready
    assert len(measure(ask, 0.0)) == 1


def place(error: HoldfastError | None) -> tuple[str, Callable[[], NodeFacts]]:
    def look() -> NodeFacts:
        if error is not None:
            raise error
        return NodeFacts("h")

    return "h", look


def test_a_server_that_is_away_is_told_and_all_that_are_away_raise() -> None:
    away, refused = Unavailable("no connection"), Misuse("wrong password")
    nodes = ask_each([place(None), place(away), place(refused)])
    assert [node.trouble for node in nodes] == ["", "no connection", "wrong password"]
    with pytest.raises(Unavailable, match="no connection"):
        ask_each([place(away), place(away)])
    with pytest.raises(Misuse, match="wrong password"):  # which says more than that another is away
        ask_each([place(away), place(refused)])


# -- the page


PAGE = (ROOT / "docs" / "reference" / "doctor.md").read_text()
SECTIONS = {
    "redis": ("Redis and Valkey", "Redis failover"),
    "quorum": ("Redis quorum", "Redis and Valkey"),
    "etcd": ("etcd",),
    "zookeeper": ("ZooKeeper",),
    "postgres": ("PostgreSQL",),
    "sqlite": ("SQLite",),
}


def rows(*sections: str) -> set[tuple[str, str]]:
    """The check and the severity in each row of the sections' tables."""
    text = "".join(PAGE.partition(f"\n## {section}\n")[2].partition("\n## ")[0] for section in sections)
    return set(re.findall(rf"^\| ([^|]+) \| ({'|'.join(SEVERITIES)}) \|", text, re.MULTILINE))


def test_the_page_has_every_finding_with_its_severity() -> None:
    told = [(engine, *found) for engine, _, _, found, _ in UNSAFE_OR_RISKY]
    told += [(engine, "note", check) for engine, _, _, check in NOTES]
    for engine, severity, check in told:
        assert (check, severity) in rows("Every engine", "The recovery delay", *SECTIONS[engine]), engine


def test_the_page_names_no_check_that_there_is_not() -> None:
    known = {one.check for engine in SECTIONS for one in judge(good(engine))}
    known |= {found[1] for *_, found, _ in UNSAFE_OR_RISKY} | {check for *_, check in NOTES}
    named = {check for sections in SECTIONS.values() for check, _ in rows(*sections)}
    assert named <= known | {"nodes", "status", "restart", "failover", "sync_delay"}, named - known


def returned(function: Any) -> str:
    """Return the annotation of a function's result, as it is written."""
    return get_annotations(function, format=Format.STRING).get("return", "")


def checks_of(module: ModuleType) -> Iterator[tuple[str, str]]:
    """The name of each check that a module defines: in the source, and in its findings."""
    functions: dict[str, Any] = vars(module)
    for name, function in functions.items():
        is_own = inspect.isfunction(function) and function.__module__ == module.__name__
        if is_own and re.fullmatch(r"Findings?( \| None)?", returned(function)):
            yield name, function.__name__


CHECKS = [
    *((module, module, SECTIONS[engine][0]) for engine, module in RULES.items()),
    (redis_failover, RULES["redis"], "Redis failover"),
    (document, document, "Document stores"),
    (access, access, "Passwords and TLS"),
    (liveness, liveness, "The liveness folder"),
    (machine, machine, "This machine"),
    (recovery_delay, recovery_delay, "The recovery delay"),
    (ttl, ttl, "The lease length"),
]


@pytest.mark.parametrize(("module", "runner", "section"), CHECKS, ids=[module.__name__ for module, *_ in CHECKS])
def test_every_check_is_run_and_is_on_the_page(module: ModuleType, runner: ModuleType, section: str) -> None:
    on_page = {check for check, _ in rows(section)}
    assert list(checks_of(module))
    for function, check in checks_of(module):
        assert re.search(rf"[( ]{function}[,)]", inspect.getsource(runner.judge)), f"list {function} in judge()"
        assert check in on_page, f"add a row for {check} to the docstring of {module.__name__}, and run make reference"


@pytest.mark.parametrize("engine", RULES)
def test_every_check_of_an_engine_has_a_case_that_it_objects_to(engine: str) -> None:
    tried = {found[1] for one, _, _, found, _ in UNSAFE_OR_RISKY if one == engine}
    tried |= {check for one, *_, check in NOTES if one == engine}
    tried |= {one.check for one in judge(good(engine)) if one.severity == "note"}
    tried |= {"nodes", "status"}  # They have tests of their own.
    assert {check for _, check in checks_of(RULES[engine])} <= tried, "add a case to UNSAFE_OR_RISKY or NOTES"


# -- who can use the servers


def protections(*hosts: str, login: bool = False, encrypted: bool = False, verified: bool = False) -> dict[str, str]:
    found = judge(replace(good("redis"), access=ServerAccess(hosts, login, encrypted, verified)))
    return {one.check: one.severity for one in found if one.check in ("password", "tls")}


def test_a_server_without_a_password_or_tls_is_a_risk_unless_it_is_local() -> None:
    assert protections("127.0.0.1", "localhost", "::1") == {"password": "note", "tls": "note"}
    assert protections("127.0.0.1", "cache.example.com") == {"password": "risky", "tls": "risky"}
    assert protections("10.0.0.7", login=True) == {"password": "fine", "tls": "risky"}
    assert protections("10.0.0.7", login=True, encrypted=True) == {"password": "fine", "tls": "risky"}
    assert protections("10.0.0.7", login=True, encrypted=True, verified=True) == {"password": "fine", "tls": "fine"}
