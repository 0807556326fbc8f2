"""An idle watcher or candidate costs no more in a large fleet than in a small one, and still sees every change."""

import contextlib
import re

import pytest

import holdfast
from bench.common.relay import Relay
from holdfast._runtime.threads import drive
from holdfast.core import election
from holdfast.core.groups import group
from holdfast.core.groups.nodes import GroupNodes
from holdfast.engines.etcd import listing as etcd_listing
from holdfast.lab.servers import eventually
from holdfast.model import Claim, State

FEW = 10
MANY = 200
LOOKS = 16
"""Among `MANY`, one of so many looks is a listing."""

on_each_engine = pytest.mark.parametrize("engine", ["redis", "postgres", "zookeeper", "etcd"])


class Fleet:
    """A group and an election, whose claims nobody renews. Only the bytes of ``session`` are counted."""

    def __init__(self, stack, url, size):
        port = re.search(r"127\.0\.0\.1:(\d+)", url)[1]
        self._relay = stack.enter_context(Relay(int(port)))
        relayed_url = url.replace(f":{port}", f":{self._relay.port}")
        self.session = stack.enter_context(holdfast.connect(relayed_url, patience_s=60)).session
        self.others = stack.enter_context(holdfast.connect(url, patience_s=60)).session
        capabilities = self.session.engine.capabilities
        self._ttl_s = capabilities.ttl_s or 600
        self.group = group.group_turnstile(capabilities, f"web-{size}")
        self.rules = election.rules(capabilities, f"led-{size}", None, None)
        self.members = [self.enter(self.others, self.group) for _ in range(size)]
        self.candidates = [self.enter(self.others, self.rules.turnstile) for _ in range(size)]

    def enter(self, session, turnstile):
        id = session.new_id()
        weight = int(turnstile is not self.group)
        claim = Claim(id, weight, self._ttl_s, session.runtime.inbox, "host:1", id.encode())
        drive(session.call(session.engine.enter(turnstile, claim, False)))
        return claim

    def leave(self, turnstile, claim):
        drive(self.others.call(self.others.engine.leave(turnstile, claim.id, False)))

    def renew(self, candidate):
        (request,) = self.session.engine.renew([(self.rules.turnstile, candidate)])
        return drive(self.session.call(request))[candidate.id].state

    def bytes_of(self, step):
        for _ in range(2):
            step()
        before = self._relay.bytes
        for _ in range(LOOKS):
            step()
        return self._relay.bytes - before

    def idle_bytes(self):
        watches = {
            "ring": GroupNodes(self.session, self.group, None, lambda *news: None).watch,
            "watch": group.watch(self.session, self.group),
            "observer": election.watch(self.session, self.rules),
        }
        found = {name: self.bytes_of(lambda watch=watch: drive(watch.look())) for name, watch in watches.items()}
        for watch in watches.values():
            drive(watch.stop())
        candidate = self.enter(self.session, self.rules.turnstile)
        return found | {"candidate": self.bytes_of(lambda: self.renew(candidate))}


@pytest.fixture
def fleet_of(engine, request):
    url = request.getfixturevalue(f"{engine}_url")
    with contextlib.ExitStack() as stack:
        yield lambda size: Fleet(stack, url, size)


@on_each_engine
def test_an_idle_member_of_a_large_fleet_costs_about_as_many_bytes(fleet_of):
    few = fleet_of(FEW).idle_bytes()
    many = fleet_of(MANY).idle_bytes()
    assert {name: many[name] / few[name] for name in few if many[name] > 3 * few[name]} == {}


@on_each_engine
def test_a_summary_changes_with_each_join_leave_and_expiry(engine, fleet_of):
    fleet = fleet_of(2)

    def summary():
        return drive(fleet.session.call(fleet.session.engine.summary(fleet.group)))

    first = summary()
    assert summary() == first
    fleet.leave(fleet.group, fleet.members[0])
    after_leave = summary()
    fleet.enter(fleet.others, fleet.group)
    assert first != after_leave != summary()
    if engine != "etcd":  # etcd only counts
        assert summary() != first
    if engine in ("redis", "postgres"):  # the other servers delete expired claims by themselves
        before = summary()
        (shorten,) = fleet.others.engine.renew([(fleet.group, fleet.members[1]._replace(ttl_s=0.05))])
        drive(fleet.others.call(shorten))
        eventually(lambda: summary() != before)


@pytest.mark.parametrize("engine", ["zookeeper"])
def test_a_candidate_that_has_missed_its_turn_learns_of_it_by_a_renewal(fleet_of, monkeypatch):
    monkeypatch.setattr("holdfast.engines.zookeeper.watcher.ClaimWatcher._on_node_event", lambda *event: None)
    fleet = fleet_of(1)
    drive(fleet.session.listen())
    candidates = [fleet.enter(fleet.session, fleet.rules.turnstile) for _ in range(2)]
    assert [fleet.renew(candidate) for candidate in 2 * candidates] == 4 * [State.WAITING]
    fleet.leave(fleet.rules.turnstile, fleet.candidates[0])
    fleet.leave(fleet.rules.turnstile, candidates[1])
    assert [fleet.renew(candidate) for candidate in candidates] == [State.ADMITTED, State.GONE]


def test_a_ring_on_etcd_asks_for_no_lease_and_tokens_are_still_raised(etcd_url, monkeypatch):
    url = f"{etcd_url}{'&' if '?' in etcd_url else '?'}tokens_above=1000000000"
    with holdfast.connect(url, patience_s=60) as client:
        web = client.group("web")
        membership = web.join(b"a", ttl_s=600)
        monkeypatch.delattr(etcd_listing, "time_to_live")
        with web.ring() as ring:
            assert len(ring) == 1
        assert [member.token for member in web.members()] == [membership.token]


@pytest.mark.parametrize("engine", ["redis", "zookeeper"])
def test_a_change_in_a_large_group_reads_only_the_new_members(fleet_of):
    fleet = fleet_of(100)
    watch = group.watch(fleet.session, fleet.group)
    for _ in range(2):
        drive(watch.look())
    before = watch.claims.snapshot.claims
    fleet.leave(fleet.group, fleet.members[0])
    fleet.enter(fleet.others, fleet.group)
    assert drive(watch.look()) == drive(group.members(fleet.others, fleet.group, None))
    assert watch.claims.snapshot.claims[:-1] == before[1:]  # a new reading would have other times


@pytest.mark.parametrize("engine", ["zookeeper"])
def test_a_large_group_signals_one_change_after_each_listing(fleet_of):
    fleet = fleet_of(60)
    drive(fleet.session.call(fleet.session.engine.ping()))  # a new connection signals a change too
    runtime = fleet.session.runtime
    watch = group.watch(fleet.session, fleet.group)
    for _ in range(2):
        drive(watch.look())
        for _ in range(3):
            fleet.enter(fleet.others, fleet.group)
        assert drive(runtime.wait_signal(watch.mailbox, runtime.now() + 60)) is not None
        drive(fleet.session.call(fleet.session.engine.ping()))  # its reply comes after all events
        assert drive(runtime.wait_signal(watch.mailbox, runtime.now())) is None
