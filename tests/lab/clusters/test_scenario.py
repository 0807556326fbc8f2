"""Real deployments keep the aims through each event, and a scenario notices one that does not."""

import signal
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from holdfast.lab.clusters import aims
from holdfast.lab.clusters.catalog import CLUSTERS, ClusterKind, scenarios
from holdfast.lab.clusters.deployment import Ground, StormCluster
from holdfast.lab.clusters.on_redis import IndependentRedis
from holdfast.lab.clusters.scenario import RESULT, read_result, run_scenario
from holdfast.lab.servers import eventually
from tests.support.commands import Commands, is_running

pytestmark = [pytest.mark.live, pytest.mark.skipif(sys.platform != "linux", reason="storms on clusters need Linux")]


@pytest.fixture
def on(tmp_path: Path) -> Iterator[Commands]:
    commands = Commands(tmp_path, None)
    with tempfile.TemporaryDirectory() as folder:
        Path(folder).chmod(0o755)  # for the user postgres
        commands.environment["TMPDIR"] = folder
        yield commands
        for process in commands.started:
            # A storm that is killed cannot end its servers.
            process.terminate()
            process.communicate(timeout=120)
        commands.close()


class Strangers(IndependentRedis):
    """Three servers that know nothing of each other, of which each client uses only one."""

    def url(self, offset: int) -> str:
        return self.members[offset].url


class Planted(ClusterKind):
    def build(self, ground: Ground) -> StormCluster[Any]:
        return Strangers(ground)


def test_a_scenario_finds_second_holders_and_lost_writes(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(CLUSTERS, "planted", Planted("strangers", "redis-py", "", ("failover",)))
    monkeypatch.setattr(aims, "longest_wait_s", lambda event, ttl_s: 0.0)  # nobody is held back here
    found = run_scenario("planted", "failover", tmp_path, ttl_s=3.0)
    assert {aims.SECOND, aims.LOST} <= {failure.partition(":")[0] for failure in aims.failures(found)}
    assert (found.late_tries, found.late_refusals) == (6, [])
    assert read_result(tmp_path / RESULT) == found


@pytest.mark.slow
@pytest.mark.timeout(900)
@pytest.mark.parametrize(("cluster", "event"), scenarios())
def test_a_deployment_keeps_the_aims_through_an_event(on: Commands, cluster: str, event: str) -> None:
    process = on.start("storm", "--out", "out", "--cluster", cluster, "--event", event)
    out, err = process.communicate(timeout=720)
    assert process.returncode == 0, (out + err).decode()
    found = read_result(on.folder / "out" / f"{cluster}-{event}" / RESULT)
    assert found.acquisitions > found.leaders > 0
    assert found.writes > 0
    assert found.late_tries >= 3
    assert list(Path(on.environment["TMPDIR"]).iterdir()) == []


@pytest.mark.slow
def test_an_interrupt_leaves_no_process_and_no_data_even_while_a_member_hangs(on: Commands) -> None:
    process = on.start("storm", "--out", "out", "--cluster", "quorum", "--event", "hang")
    record = on.folder / "out" / "quorum-hang" / "raw" / "storm.jsonl"
    eventually(lambda: record.exists() and '"healed"' in record.read_text(), 150)
    children = Path(f"/proc/{process.pid}/task/{process.pid}/children").read_text().split()
    assert len(children) == 3 + 4
    process.send_signal(signal.SIGINT)
    assert on.ended(process).code == 130
    assert not any(is_running(int(pid)) for pid in children)
    assert list(Path(on.environment["TMPDIR"]).iterdir()) == []
