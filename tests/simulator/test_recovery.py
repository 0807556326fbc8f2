"""After a trigger the service comes back, and "busy" is true. Planted bugs show that a run can fail."""

from dataclasses import replace

import pytest

from holdfast.core.locks.waiting import Queue
from holdfast.errors import AcquireTimeout, Unavailable
from simulator.checks.comes_back import SERVED
from simulator.recovery.drawing import RECIPES, TRIGGERS, scene_of
from simulator.recovery.run import run
from simulator.recovery.scene import Scene, Stream, Trigger

SEEDS = range(1, 81)


def small_scene(recipe, kind, **changes) -> Scene:
    stream = Stream("main", recipe, "wait", timeout_s=0.3, shares=(1,), per_s=5, names=6, permits=3)
    trigger = Trigger(kind, at=1.1, for_s=1.5, spike_calls=100)
    streams = (replace(stream, **changes),)
    return Scene(1, round_trip_s=0.03, ttl_s=3.0, patience_s=None, trigger=trigger, streams=streams)


def violated(scene: Scene) -> set[str]:
    return {verdict.name for verdict in run(scene).verdicts if verdict.counts}


@pytest.mark.parametrize("seed", SEEDS)
def test_it_comes_back_and_busy_is_true(seed: int) -> None:
    result = run(scene_of(seed))
    if result.failures:
        replay = f"replay: python -m simulator.recovery --seeds {seed}"
        pytest.fail("\n".join([str(result.scene), *result.failures, replay]), pytrace=False)


def test_each_recipe_meets_each_trigger() -> None:
    pairs = {(scene.streams[0].recipe, scene.trigger.kind) for scene in map(scene_of, SEEDS)}
    assert len(pairs) == len(RECIPES) * len(TRIGGERS)


def test_a_scene_always_has_the_same_calls() -> None:
    scene = small_scene("lock", "stall")
    assert run(scene).calls == run(scene).calls


@pytest.mark.parametrize("kind", TRIGGERS)
def test_each_trigger_makes_calls_fail_for_a_while(kind) -> None:
    result = run(small_scene("lock", kind, hold_s=0.05))
    assert any(call.outcome != SERVED for call in result.calls)
    assert result.failures == []


@pytest.mark.parametrize("recipe", ["lock", "rate", "once"])
@pytest.mark.parametrize("kind", ["outage", "stall"])
def test_with_a_breaker_few_calls_wait_in_a_long_outage_and_none_fails_a_second_later(recipe, kind) -> None:
    scene = small_scene(recipe, kind, timeout_s=5.0, names=1, permits=100, duplicates=1000)  # all on one shard
    calls = run(replace(scene, fail_fast_s=2.0, trigger=Trigger(kind, at=1.0, for_s=14.0, spike_calls=0))).calls
    assert sum(call.began_at < 14 < call.ended_at for call in calls) <= 4  # about 25 without the breaker
    assert {call.outcome for call in calls if call.began_at >= 16} == {SERVED}


@pytest.mark.parametrize("recipe", RECIPES)
def test_a_client_that_stays_busy_after_one_timeout_is_found(recipe, monkeypatch: pytest.MonkeyPatch) -> None:
    take = Queue.take
    timed_out = set()

    async def take_until_a_timeout(self, session, claim_state, deadline):
        if session in timed_out:
            raise AcquireTimeout("planted")
        try:
            await take(self, session, claim_state, deadline)
        except AcquireTimeout:
            timed_out.add(session)
            raise

    scene = small_scene(recipe, "slow holder")
    assert violated(scene) == set()
    monkeypatch.setattr(Queue, "take", take_until_a_timeout)
    assert violated(scene) == {"it comes back", "busy is true"}


@pytest.mark.parametrize("manner", ["wait", "skip"])
@pytest.mark.parametrize("kind", ["outage", "hung shard", "slow network"])
def test_silence_that_is_reported_as_busy_is_found(kind, manner, monkeypatch: pytest.MonkeyPatch) -> None:
    take = Queue.take

    async def take_or_time_out(self, session, claim_state, deadline):
        try:
            await take(self, session, claim_state, deadline)
        except Unavailable:
            raise AcquireTimeout("planted") from None

    monkeypatch.setattr(Queue, "take", take_or_time_out)
    assert violated(small_scene("lock", kind, manner=manner)) == {"busy is true"}
