"""What the doctor says about `wait_replicas=strict`, and about `min-replicas-to-write` before Redis 7."""

from pathlib import Path

import pytest

from bench.availability.rehearsal import settings
from bench.availability.rehearsal.deployments import Sentinels
from holdfast.doctor import examine, redis
from holdfast.doctor.findings import Finding
from holdfast.engines import engine_for
from holdfast.engines.common.facts import EngineFacts, NodeFacts
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis_deployments import info

CHECKS = ("replicas", "writes", "min_replicas", "strict", "sync_delay")
REDIS_6 = {"redis_version": "6.2.6", "min-replicas-to-write": "1"}


def findings(deployment: str, wait_replicas: str | None, replicas: int, **says: str) -> dict[str, Finding]:
    """Judge a primary, and return the findings about its replication by their checks."""
    server = {"redis_version": "7.2.4", "connected_slaves": str(replicas), "min_slaves_good_slaves": str(replicas)}
    whole = {"deployment": deployment, "sentinels": "3", "sentinels_answering": "3"}
    if wait_replicas is not None:
        whole["wait_replicas"] = wait_replicas
    facts = EngineFacts("redis", [NodeFacts("here", server | says)], whole)
    return {finding.check: finding for finding in redis.judge(facts) if finding.check in CHECKS}


@pytest.mark.parametrize(("replicas", "severity"), [(0, "unsafe"), (1, "unsafe"), (2, "fine"), (3, "fine")])
def test_strict_needs_two_replicas(replicas: int, severity: str) -> None:
    assert findings("sentinel", "strict", replicas)["replicas"].severity == severity


@pytest.mark.parametrize("wait_replicas", [None, "0", "1", "2", "strict"])
def test_with_two_replicas_the_doctor_says_how_to_roll_out_strict(wait_replicas: str | None) -> None:
    found = findings("sentinel", wait_replicas, 2)["strict"]
    assert found.severity == "note"
    for words in ("every client", "upgrade", "before you roll back to holdfast 0.7.0"):
        assert words in found.fix


def test_clients_that_wait_for_neither_of_two_replicas_get_one_advice() -> None:
    fix = findings("sentinel", None, 2)["replicas"].fix
    assert "wait_replicas=strict" in fix
    assert "wait_replicas=1" not in fix


@pytest.mark.parametrize(("deployment", "replicas"), [("sentinel", 1), ("standalone", 2), ("cluster", 2)])
def test_strict_is_not_suggested_where_it_cannot_work(deployment: str, replicas: int) -> None:
    assert "strict" not in str(findings(deployment, None, replicas))


@pytest.mark.parametrize(
    ("wait_replicas", "diskless", "delay", "is_noted"),
    [
        ("strict", "yes", "5", True),
        ("strict", "yes", "0", False),
        ("strict", "no", "5", False),
        ("1", "yes", "5", False),
    ],
)
def test_a_sync_delay_is_noted_if_it_keeps_strict_clients_waiting(
    wait_replicas: str, diskless: str, delay: str, is_noted: bool
) -> None:
    says = {"repl-diskless-sync": diskless, "repl-diskless-sync-delay": delay}
    assert ("sync_delay" in findings("sentinel", wait_replicas, 2, **says)) is is_noted


@pytest.mark.parametrize(
    ("deployment", "wait_replicas", "severity"),
    [
        ("standalone", None, "risky"),
        ("standalone", "0", "risky"),
        ("standalone", "1", "note"),
        ("sentinel", None, "note"),
        ("sentinel", "0", "risky"),
        ("sentinel", "strict", "note"),
        ("cluster", None, "note"),
    ],
)
def test_min_replicas_is_reported_as_ignored_before_redis_7(
    deployment: str, wait_replicas: str | None, severity: str
) -> None:
    assert findings(deployment, wait_replicas, 2, **REDIS_6)["min_replicas"].severity == severity
    assert "min_replicas" not in findings(deployment, wait_replicas, 2, **REDIS_6 | {"redis_version": "7.0.0"})


@pytest.mark.parametrize("wait_replicas", [None, "1"])
def test_min_replicas_is_not_advised_before_redis_7(wait_replicas: str | None) -> None:
    assert "min-replicas" not in str(findings("sentinel", wait_replicas, 1, redis_version="6.2.6"))
    assert "min-replicas" in findings("sentinel", wait_replicas, 1)["replicas"].fix


def test_a_redis_6_that_lacks_its_replicas_is_not_said_to_refuse_locks() -> None:
    assert "writes" not in findings("standalone", None, 0, **REDIS_6, refuses_writes="NOREPLICAS Not enough replicas")
    assert "writes" in findings("standalone", None, 0, **REDIS_6, refuses_writes="OOM command not allowed")


@pytest.mark.live
@pytest.mark.slow
def test_the_production_settings_pass_until_a_replica_is_lost(tmp_path: Path) -> None:
    def severities() -> dict[str, str]:
        report = examine(engine_for(deployment.url), measure_s=0.02, watch_s=0.01)
        return {finding.check: finding.severity for finding in report.findings if finding.check in CHECKS}

    with Sentinels(tmp_path, settings.read()) as deployment:
        assert severities() == {"replicas": "fine", "strict": "note"}
        primary = deployment.primary
        deployment.ask(primary, "CONFIG", "SET", "repl-diskless-sync", "yes")
        deployment.ask(primary, "CONFIG", "SET", "repl-diskless-sync-delay", "5")
        deployment.replica.kill()
        eventually(lambda: info(primary.port, "INFO REPLICATION")["connected_slaves"] == "1")
        assert severities() == {"replicas": "unsafe", "strict": "note", "sync_delay": "note"}
