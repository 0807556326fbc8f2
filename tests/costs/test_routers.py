"""What a router's calls cost: the threads of hedged calls, and the work for each key while many nodes fail."""

import contextlib
import threading
import tomllib
from pathlib import Path

import pytest

from holdfast import BatchFailed, HashRing, Router
from holdfast.lab.servers import eventually
from holdfast.routing.router_base import RouterBase
from tests.support.bytecodes import counting

RECORD = tomllib.loads(Path(__file__).with_name("record.toml").read_text())["router"]
FLAT = 1.2


def test_hedged_calls_that_are_answered_at_once_reuse_an_idle_thread():
    router = Router(HashRing(["a", "b", "c"]), repeatable=True, hedge_s=600)
    threads = set()
    for key in range(20):
        threads.add(router.call(key, lambda node: threading.current_thread()))
        eventually(lambda: router._threads._workers._idle)  # a caller can get its answer just before that
    assert {"threads": len(threads)} == RECORD["hedged calls, one after another"]


@pytest.mark.parametrize("failing", [3, 6])
def test_a_batch_on_failing_nodes_sends_the_recorded_requests(failing):
    requests = []

    def send(node, keys):
        requests.append(node)
        if int(node) < failing:
            raise ConnectionRefusedError

    with contextlib.suppress(BatchFailed):
        Router(HashRing(list("012345")), repeatable=True).call_many(range(500), send)
    assert {"requests": len(requests)} == RECORD[f"call_many, {failing} of 6 nodes fail"]


def test_a_key_costs_the_same_in_an_outage_of_more_nodes(monkeypatch):
    monkeypatch.setattr(RouterBase, "_now", staticmethod(lambda: 0.0))  # so that no trial becomes due

    def refuse(node, keys):
        raise ConnectionRefusedError

    def cost_of_more_keys(nodes):
        router = Router(HashRing([f"node{number}" for number in range(nodes)]), repeatable=True, failures=1)

        def cost(keys):
            with counting() as counts, pytest.raises(BatchFailed):
                router.call_many(range(keys), refuse)
            return counts.total()

        cost(1000)
        assert router._routes._health.is_outage
        return cost(2000) - cost(1000)

    assert 0 < cost_of_more_keys(50) < FLAT * cost_of_more_keys(5)
