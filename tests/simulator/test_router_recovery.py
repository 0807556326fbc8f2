"""Failover does not spread an overload, and still leaves the nodes that are dead or hung."""

import asyncio
from typing import Any

import pytest

from holdfast import HashRing, aio
from simulator.checks import comes_back
from simulator.recovery.routers import HASTY, SPIKE_S, TROUBLE_AT, TRY_S, Scene, draw, run, served_share

WORKERS: dict[str, Any] = {"routers": 100, "is_serial": True}


def seeds(count: int, *, in_ci: set[int]) -> list[Any]:
    return [pytest.param(seed, marks=() if seed in in_ci else pytest.mark.slow) for seed in range(count)]


def assert_comes_back(scene: Scene, ended_at: float) -> None:
    calls = [call for call in run(scene) if call.client != HASTY]  # the usual queue is too long for some of those
    verdict = comes_back.check(calls, comes_back.Disturbance(TROUBLE_AT, ended_at), scene.deadline_s)
    assert (verdict.violations, verdict.undecided) == ([], []), scene


@pytest.mark.parametrize("nodes", [{}, {"sheds": True, "queue_s": 0.9}], ids=["queue", "shed"])
@pytest.mark.parametrize("seed", seeds(6, in_ci={1, 2, 3}))
def test_routers_come_back_after_a_spike(seed: int, nodes: dict[str, Any]) -> None:
    scene = draw(seed, spike=2, lasts_s=30, **nodes)
    # The spike has gone when a bare ring has worked it off.
    failures = [call.began_at for call in run(scene, is_routed=False) if call.outcome != comes_back.SERVED]
    assert_comes_back(scene, max(TROUBLE_AT + SPIKE_S, *failures))


@pytest.mark.parametrize("callers", [WORKERS, WORKERS | {"hasty": 0.2}, {"hasty": 0.2}], ids=str)
@pytest.mark.parametrize("seed", seeds(4, in_ci={1}))
def test_many_routers_and_mixed_timeouts_come_back_after_a_spike(seed: int, callers: dict[str, Any]) -> None:
    scene = Scene(seed, spike=2, **callers)
    bare = [call for call in run(scene, is_routed=False) if call.client != HASTY]
    assert_comes_back(scene, max(call.began_at for call in bare if call.outcome != comes_back.SERVED))


@pytest.mark.parametrize("seed", seeds(6, in_ci={3}))
def test_hedges_do_not_keep_an_overload_going(seed: int) -> None:
    scene = Scene(seed, routers=4, deadline_s=1, hedge_s=0.5, spike=2, lasts_s=30)
    bare = run(scene, is_routed=False)
    assert_comes_back(scene, max(call.began_at for call in bare if call.outcome != comes_back.SERVED))


@pytest.mark.parametrize("callers", [{}, {"hasty": 0.3}, WORKERS], ids=str)
@pytest.mark.parametrize("latency_s", [(0, 0.4), (0.35, 0.75), (0.55, 0.75)], ids=str)
@pytest.mark.parametrize("seed", seeds(3, in_ci={1}))
def test_nodes_without_a_limit_stand_in_however_slow_they_are(
    seed: int, latency_s: tuple[float, float], callers: dict[str, Any]
) -> None:
    scene = Scene(seed, nodes=3, has_limit=False, load=0.4, latency_s=latency_s, broken=2, returns_at=9, **callers)
    assert_comes_back(scene, scene.returns_at)


@pytest.mark.parametrize("load", [0.4, 0.7])
@pytest.mark.parametrize("seed", seeds(4, in_ci={2}))
def test_beside_a_hot_key_routers_serve_as_much_as_a_bare_ring(seed: int, load: float) -> None:
    scene = draw(seed, load=load, hot=1.5, lasts_s=80)
    assert served_share(run(scene), TROUBLE_AT) >= 0.95 * served_share(run(scene, is_routed=False), TROUBLE_AT)


@pytest.mark.parametrize("how", [{}, {"refuses": True}, {"stagger_s": 2}, {"hedge_s": 0.5}], ids=str)
@pytest.mark.parametrize("load_of_the_rest", [0.05, 0.6])
@pytest.mark.parametrize(("nodes", "broken"), [(2, 1), (3, 2), (4, 2), (5, 4)])
def test_if_half_or_more_of_the_nodes_break_the_rest_serve_all_calls(
    nodes: int, broken: int, load_of_the_rest: float, how: dict[str, Any]
) -> None:
    load = load_of_the_rest * (nodes - broken) / nodes
    known_at = 15 + 3 / load_of_the_rest  # routers learn only from their calls
    scene = Scene(nodes, nodes=nodes, routers=2, load=load, broken=broken, deadline_s=4, lasts_s=2 * known_at, **how)
    assert served_share(run(scene), since=known_at) == 1


@pytest.mark.parametrize("refuses", [False, True])
@pytest.mark.parametrize("seed", seeds(3, in_ci={0, 1}))
def test_routers_come_back_if_a_node_breaks_in_a_spike(seed: int, refuses: bool) -> None:
    scene = draw(seed, nodes=5, load=0.5, deadline_s=4, spike=2, broken=1, breaks_at=TROUBLE_AT + 2, refuses=refuses)
    assert_comes_back(scene, TROUBLE_AT + SPIKE_S + scene.queue_s)


@pytest.mark.parametrize("seed", [pytest.param(seed, marks=pytest.mark.slow) for seed in (1, 3, 4)])
def test_many_routers_come_back_after_a_spike_in_which_a_node_dies(seed: int) -> None:
    scene = Scene(seed, routers=100, spike=2, broken=1, refuses=True, lasts_s=60)
    assert served_share(run(scene), since=45) == 1


def test_the_keys_of_a_dead_node_do_not_bring_down_nodes_that_are_nearly_full() -> None:
    scene = Scene(seed=1, routers=2, load=0.9, broken=1, refuses=True, lasts_s=35)
    assert served_share(run(scene), since=20) >= 0.8 * served_share(run(scene, is_routed=False), since=20)


def test_a_node_that_is_slow_but_in_time_stands_in_for_a_hung_one() -> None:
    scene = Scene(seed=0, nodes=2, load=0.2, broken=1, latency_s=(0, 0.7 * TRY_S))
    assert served_share(run(scene), since=10) == 1


def test_a_rush_fails_no_call_because_one_node_refuses_connections() -> None:
    router = aio.Router(HashRing(["dead", "alive"]), repeatable=True)

    async def send(node: str) -> str:
        await asyncio.sleep(0)
        if node == "dead":
            raise ConnectionRefusedError
        return node

    async def rush() -> list[str]:
        return await asyncio.gather(*(router.call(key, send) for key in range(1000)))

    assert set(asyncio.run(rush())) == {"alive"}
