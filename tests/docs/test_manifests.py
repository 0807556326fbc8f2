"""The commands and probes of the Kubernetes manifests work as in a pod."""

import os
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
import yaml

from holdfast import Misuse
from holdfast._commands.leadership import state_file
from holdfast.lab.servers import eventually
from holdfast.lab.servers.kubernetes import KubernetesServer
from tests.support import ROOT
from tests.support.commands import Commands

pytestmark = [pytest.mark.live, pytest.mark.skipif(os.name == "nt", reason="lead needs POSIX signals")]

MANIFESTS = ROOT / "examples" / "kubernetes"
PROGRAM = "while [ ! -e ready ]; do sleep 0.02; done; echo READY=1 >&$HOLDFAST_READY_FD; while :; do sleep 0.1; done"


class Pod:
    """What the container of a manifest's Deployment runs, with its program and its file replaced."""

    def __init__(self, here: Commands, manifest: str, who: str) -> None:
        documents = yaml.safe_load_all((MANIFESTS / manifest).read_text())
        (self.deployment,) = (one["spec"] for one in documents if one["kind"] == "Deployment")
        self.pod = self.deployment["template"]["spec"]
        (self.container,) = self.pod["containers"]
        self._here, self._file = here, str(here.folder / who)
        arguments = self._arguments(self.container["command"])
        end = arguments.index("--")
        self.process = here.start(*arguments[:end], "--", "sh", "-c", PROGRAM)

    def _arguments(self, command: list[str]) -> list[str]:
        program, *arguments = command
        assert program == "holdfast"
        return [self._file if argument == "/tmp/lead" else argument for argument in arguments]

    def passes(self, probe: str) -> bool:
        given: dict[str, Any] = self.container[probe]["exec"]
        return self._here.run(*self._arguments(given["command"])).code == 0

    def is_now(self, wanted: state_file.Wanted) -> bool:
        return state_file.probe(self._file, wanted)[0]


@pytest.fixture
def here(sqlite_url: str, tmp_path: Path) -> Iterator[Commands]:
    here = Commands(tmp_path, sqlite_url)
    yield here
    here.close()


def test_who_stands_by_is_ready_so_that_an_update_goes_on(here: Commands) -> None:
    leader = Pod(here, "lead.yaml", "leader")
    eventually(lambda: leader.is_now("leading"))
    standby = Pod(here, "lead.yaml", "standby")
    eventually(lambda: standby.is_now("ready"))
    assert not standby.is_now("leading")
    for pod in (leader, standby):
        assert pod.passes("readinessProbe")
        assert pod.passes("livenessProbe")
        assert pod.pod["terminationGracePeriodSeconds"] > 8
    leader.process.terminate()
    eventually(lambda: standby.is_now("leading"))
    assert leader.process.wait(60) == 0
    assert not leader.is_now("alive")


def test_without_another_server_the_cluster_says_who_leads(
    kubernetes_session: KubernetesServer, tmp_path: Path
) -> None:
    here = Commands(tmp_path, None)
    here.environment["KUBECONFIG"] = str(kubernetes_session.kubeconfig(kubernetes_session.new_namespace()))
    try:
        leader = Pod(here, "lead-leases.yaml", "leader")
        eventually(lambda: leader.is_now("leading"))
        standby = Pod(here, "lead-leases.yaml", "standby")
        eventually(lambda: standby.is_now("ready"))
        leader.process.terminate()
        eventually(lambda: standby.is_now("leading"))
        assert "scheduler" in here.run("status", "--engine", "kubernetes://").out
    finally:
        here.close()


def test_behind_a_service_only_the_leader_is_ready_and_only_once_its_program_is(here: Commands) -> None:
    leader = Pod(here, "lead-service.yaml", "leader")
    eventually(lambda: "CMD pid" in state_file.probe(str(here.folder / "leader"), "alive")[1])
    assert not leader.is_now("ready")
    assert not leader.passes("readinessProbe")
    (here.folder / "ready").touch()
    eventually(lambda: leader.is_now("leading"))
    assert leader.passes("readinessProbe")
    standby = Pod(here, "lead-service.yaml", "standby")
    eventually(lambda: standby.is_now("ready"))
    assert not standby.passes("readinessProbe")
    assert standby.deployment["strategy"]["rollingUpdate"]["maxUnavailable"] == "100%"


def test_a_leader_that_is_frozen_for_longer_than_its_lease_leads_no_more(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = str(tmp_path / "lead")
    state_file.StateFile(path, 4).say(status="leading", serves=True)
    now = state_file.monotonic()
    monkeypatch.setattr(state_file, "monotonic", lambda: now + 3)
    assert state_file.probe(path, "leading")[0]
    monkeypatch.setattr(state_file, "monotonic", lambda: now + 7)
    assert [state_file.probe(path, wanted)[0] for wanted in ("leading", "ready", "alive")] == [False, False, True]
    assert "its lease has expired" in state_file.probe(path, "leading")[1]


def test_a_lead_that_says_nothing_any_more_is_not_alive(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    path = str(tmp_path / "lead")
    state_file.StateFile(path, 15).say(status="standing by", stands_by=True)
    assert state_file.probe(path, "alive") == (True, "standing by")
    monkeypatch.setattr(state_file, "SILENT_S", 0.0)
    is_alive, why = state_file.probe(path, "alive")
    assert not is_alive
    assert why.startswith("no sign of life for ")
    (tmp_path / "lead").write_text("[]")
    with pytest.raises(Misuse, match="was not written by"):
        state_file.probe(path, "alive")
