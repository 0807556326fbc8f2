"""Nodes that delete keys when their memory is full: no strict store begins on them, and one in use says so."""

import logging

import pytest

from holdfast.store.client.checks import judge
from holdfast.store.data.map import StoreMap
from holdfast.store.maintenance.maintainer import StoreMaintainer
from holdfast.store.maintenance.probing import SETTINGS_S
from holdfast.store.maintenance.status import status_of, unready_nodes
from tests.support.store_access import MemoryAccess, Nodes, drive, serving

THREE = {name: f"redis://{name}" for name in "abc"}


def checked(nodes: Nodes, map: StoreMap, **options: bool) -> StoreMaintainer:
    maintainer = StoreMaintainer(MemoryAccess(nodes, map), **options)
    drive(maintainer.begin())
    return maintainer


@pytest.mark.parametrize("policy", ["allkeys-lru", "volatile-ttl", "a-later-one"])
def test_a_strict_store_begins_on_no_node_that_evicts_keys(policy: str) -> None:
    nodes, map = Nodes("abc"), StoreMap.static(THREE, partitions=8)
    nodes.evicting["b"] = policy
    began_s = nodes.now_s
    unusable = checked(nodes, map).diagnosis.unusable
    assert policy in unusable["b"]
    assert "set maxmemory-policy noeviction" in unusable["b"]
    assert nodes.now_s == began_s, "the user is told at once"
    assert {nodes.state(name) for name in "abc"} == {""}
    nodes.evicting.clear()
    checked(nodes, map)
    assert {nodes.state(name) for name in "abc"} == {"serving"}


def test_a_strict_store_in_use_goes_on_when_a_policy_is_changed_and_says_so(caplog: pytest.LogCaptureFixture) -> None:
    nodes, map = Nodes("abc"), StoreMap.static(THREE, partitions=8)
    serving(nodes, map)
    maintainer = checked(nodes, map)
    assert status_of(maintainer, map, None).well
    nodes.evicting["b"] = "volatile-lru"
    with caplog.at_level(logging.WARNING):
        for _ in range(3):
            nodes.now_s += SETTINGS_S
            drive(maintainer.round())
    status = status_of(maintainer, map, None)
    assert [maintainer._access.health.is_current(name) for name in "abc"] == [True, False, True]
    told = {node.name: (node.evicts, "set maxmemory-policy noeviction" in node.trouble) for node in status.nodes}
    assert told == {"a": ("", False), "b": ("volatile-lru", True), "c": ("", False)}
    assert not status.well
    assert [record.getMessage().count("noeviction") for record in caplog.records] == [1], "once, not at each check"
    assert unready_nodes(maintainer, map) == {}, "a restart of a node is as safe as before"


@pytest.mark.parametrize(("policy", "well"), [("allkeys-lru", True), ("volatile-lru", True), ("allkeys-random", False)])
def test_a_cache_takes_policies_that_keep_what_a_node_knows_of_itself(policy: str, well: bool) -> None:
    nodes, map = Nodes("abc"), StoreMap.static(THREE, partitions=8, replicas=2, write=1, read=1)
    nodes.evicting = dict.fromkeys("abc", policy)
    maintainer = checked(nodes, map)
    status = status_of(maintainer, map, None)
    assert {nodes.state(name) for name in "abc"} == {"serving"}
    assert status.well == well
    assert all(("allkeys-lru or allkeys-lfu" in node.trouble) != well for node in status.nodes)


@pytest.mark.parametrize(("policy", "severity"), [("", "fine"), ("volatile-lru", "unsafe")])
def test_the_doctor_judges_a_store_by_its_nodes(policy: str, severity: str) -> None:
    nodes, map = Nodes("abc"), StoreMap.static(THREE, partitions=8)
    serving(nodes, map)
    nodes.evicting["b"] = policy
    nodes.down.add("c")
    found = {finding.check: finding for finding in judge(status_of(checked(nodes, map), map, None))}
    assert found["store eviction"].severity == severity
    assert found["store eviction"].where == (("b",) if policy else ())
    assert (found["store nodes"].severity, found["store nodes"].where) == ("risky", ("c",))
    assert found["store persistence"].severity == "note"
    assert "holdfast store wait store" in found["store persistence"].fix


@pytest.mark.parametrize(("quorum", "state"), [(1, "serving"), (2, "empty")], ids=["cache", "strict"])
def test_evicted_beats_are_a_loss_only_in_a_strict_store(quorum: int, state: str) -> None:
    nodes = Nodes("abc")
    nodes.synced = set("abc")
    nodes.evicting["b"] = "allkeys-random"
    map = StoreMap.static(THREE, partitions=8, write=quorum, read=quorum)
    serving(nodes, map)
    maintainer = checked(nodes, map)
    nodes.boxes["b"].drop("beats", b"b")
    drive(maintainer.round())
    assert nodes.state("b") == state
