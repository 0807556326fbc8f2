"""The doctor names the setting that removes a pause of Redis after a harmless event."""

from pathlib import Path

import pytest

from holdfast.doctor import (
    examine,
    redis,
)
from holdfast.engines import engine_for
from holdfast.engines.common.facts import EngineFacts, NodeFacts
from holdfast.engines.redis.marker import RESTARTED
from holdfast.lab.servers.redis import RedisServer


@pytest.mark.parametrize(
    ("deployment", "says", "advice"),
    [
        ("standalone", {"appendonly": "no"}, {"restart": "appendfsync always"}),
        ("standalone", {"appendonly": "yes", "appendfsync": "everysec"}, {"restart": "appendfsync always"}),
        ("standalone", {"appendonly": "yes", "appendfsync": "always", "connected_slaves": "0"}, {}),
        ("standalone", {"connected_slaves": "2"}, {"failover": "redis+sentinel://"}),
        ("cluster", {"connected_slaves": "2"}, {}),
    ],
)
def test_a_pause_that_a_setting_removes_gets_a_note(
    deployment: str, says: dict[str, str], advice: dict[str, str]
) -> None:
    facts = EngineFacts(engine="redis", nodes=[NodeFacts("here", says)], says={"deployment": deployment})
    fixes = {finding.check: finding.fix for finding in redis.judge(facts) if finding.check in ("restart", "failover")}
    assert fixes.keys() == advice.keys()
    assert all(setting in fixes[check] for check, setting in advice.items())


@pytest.mark.live
def test_the_doctor_shows_the_pause_of_a_server_that_has_loaded_keys_but_no_marker(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("holdfast.continuity.LONGEST_RECOVERY_DELAY_S", 600.0)

    def why_held_back() -> str:
        report = examine(engine_for(server.url), measure_s=0.02, watch_s=0.01)
        return report.facts.nodes[0].says.get("pause_why", "")

    with RedisServer(tmp_path) as server:
        server.command("SET", "page", "cached")
        assert not why_held_back()
        server.command("SAVE")
        server.restart()
        assert why_held_back() == RESTARTED
