"""Members of partitions that stay idle in a document store, in virtual time."""

from collections.abc import Iterator

import pytest

from holdfast.engines.document.timing import EXACT, ROUGH
from holdfast.model import Turnstile
from simulator.backends import documents
from simulator.backends.documents import Documents
from simulator.backends.documents_server import Features
from simulator.host import Host
from simulator.protocols import plan_of
from simulator.simulation import Simulation, quiet
from simulator.workloads import partitions

TTL_S, COUNT = 15.0, 64


class Idle(partitions.Partitions):
    def start(self, host: Host) -> None:
        host.runtime.spawn(self.work(host), "work")

    async def work(self, host: Host) -> None:
        await host.runtime.sleep(1.7 * host.index)
        host.memory["member"] = member = partitions.Member(host)
        member.rests = True
        await member.join()


class Fleet:
    """Three members that share `COUNT` partitions."""

    def __init__(self) -> None:
        # With several tasks in the plan, members have no names and so no grace.
        plan = plan_of("partitions@documents", 1).but(
            hosts=3, tasks=2, ttl_s=TTL_S, least_ttl_s=1.0, patience_s=5.0, base_s=0.002, has_slow_messages=False,
            tame=True, rates=(1.0,) * 4, faults=(), constants=(),
        )  # fmt: skip
        simulation = Simulation(plan, Idle(Documents), Documents)
        assert isinstance(simulation.backend, Documents)
        self.server, self.hosts = simulation.backend.server, simulation.hosts
        self.scheduler = simulation.environment.scheduler
        for host in self.hosts:
            host.start()
        self.run(60.0)

    def run(self, for_s: float) -> None:
        self.scheduler.run(self.scheduler.now + for_s)

    def kill(self, host: Host) -> None:
        assert host.process is not None
        self.scheduler.kill(host.process)
        self.hosts.remove(host)

    def tokens(self) -> dict[int, int]:
        owned = [one for host in self.hosts for one in host.memory["member"].share.owned.items()]
        return {partition: lease.token for partition, lease in owned if lease.is_held}


@pytest.fixture
def fleet(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> Iterator[Fleet]:
    monkeypatch.setattr(documents, "FEATURES", (Features(request.param, waits=False, watches=request.param == ROUGH),))
    monkeypatch.setattr(partitions, "group", lambda _: Turnstile("partitions", "x", COUNT, announces=True))
    with quiet():
        yield (fleet := Fleet())
        for host in list(fleet.hosts):
            fleet.kill(host)


@pytest.mark.slow
@pytest.mark.parametrize("fleet", [ROUGH], indirect=True)
def test_three_idle_members_write_less_than_once_a_second(fleet: Fleet) -> None:
    tokens, before = fleet.tokens(), len(fleet.server.written)
    fleet.run(550.0)
    assert len(tokens) == COUNT
    assert fleet.tokens() == tokens
    assert (len(fleet.server.written) - before) / 550.0 < 0.9


@pytest.mark.parametrize("fleet", [ROUGH, pytest.param(EXACT, marks=pytest.mark.slow)], indirect=True)
def test_the_partitions_of_a_dead_member_are_taken_over_within_its_ttl(fleet: Fleet) -> None:
    fleet.kill(fleet.hosts[0])
    fleet.run(TTL_S + 2.0)
    assert len(fleet.tokens()) == COUNT


@pytest.mark.slow
@pytest.mark.parametrize("fleet", [EXACT], indirect=True)
def test_a_lost_partition_is_not_kept_by_a_member_that_lives_on(fleet: Fleet, monkeypatch: pytest.MonkeyPatch) -> None:
    tokens, serve = fleet.tokens(), fleet.server.serve
    with monkeypatch.context() as patch:
        patch.setattr(fleet.server, "serve", lambda one: "partition-x-7." in str(one[0].args[:1]) or serve(one))
        fleet.run(3 * TTL_S)
    assert 7 not in fleet.tokens()
    fleet.run(TTL_S)
    assert fleet.tokens()[7] > tokens.pop(7)
    assert tokens.items() < fleet.tokens().items()
