"""Without any one condition of the proof for ``wait_replicas=strict``, a seed finds a loss that causes no delay."""

from collections.abc import Callable
from functools import partial
from typing import NamedTuple

import pytest

from holdfast.engines.redis import succession
from holdfast.engines.redis.engine import RedisEngine
from holdfast.engines.redis.headcount import Headcount
from holdfast.engines.redis.roll import RollKeeper
from holdfast.engines.redis.sentinel import PrimarySearch
from simulator.failovers.drawing import draw
from simulator.failovers.run import run
from tests.support.planting import rewrite

type Plant = Callable[[pytest.MonkeyPatch], None]


class Bug(NamedTuple):
    plant: Plant
    seed: int
    """A seed that is red with the bug. After a change of the simulator, search for another."""


def replacing(owner: object, name: str, right: str, wrong: str) -> Plant:
    return partial(rewrite, owner=owner, name=name, right=right, wrong=wrong)


def without(condition: str) -> Plant:
    """Return the plant that takes a condition of the proof for granted."""
    return replacing(succession, "has_all_acknowledged", f"if not {condition}:", "if False:")


def silent_replica_is_skipped(patch: pytest.MonkeyPatch) -> None:
    condition = "if replica is None:\n            "
    rewrite(patch, succession, "has_all_acknowledged", condition + "return False", condition + "continue")


BUGS = {
    "a client without the option is ignored": Bug(without("are_all_clients_strict"), 114),
    "a primary in between is ignored": Bug(without("is_direct_successor"), 31),
    "the successor need not be on the roll": Bug(without("is_successor_on_roll"), 706),
    "a replica that is not on the roll is ignored": Bug(without("is_roll_complete"), 4839),
    "a silent replica is skipped": Bug(silent_replica_is_skipped, 452),
    "a restarted replica counts": Bug(without("is_same_process"), 469),
    "a full resynchronisation counts": Bug(without("has_continued"), 126),
    "a renewal needs no acknowledgement": Bug(
        replacing(RedisEngine, "_with_renewal_acks", " and not self._is_strict", ""), 91
    ),
    "a replica that one sentinel knows is enrolled": Bug(
        replacing(RollKeeper, "write", " if server.is_known_to_majority", ""), 62441
    ),
    "too few sentinels may list the replicas": Bug(
        replacing(PrimarySearch, "group", " if has_majority_answered else None", ""), 22962
    ),
    "any replica may acknowledge": Bug(replacing(RollKeeper, "_count_strangers", "if roll is None:", "if True:"), 2578),
    "a client without the option does not announce itself": Bug(
        replacing(RollKeeper, "see", "has_strict_clients and not", "False and not"), 129
    ),
    "a new replica makes up for the promoted one": Bug(replacing(Headcount, "expected", " + newcomers", ""), 69478),
}


@pytest.mark.slow
@pytest.mark.parametrize("name", BUGS)
def test_a_seed_finds_the_bug(name: str) -> None:
    plant, seed = BUGS[name]
    with pytest.MonkeyPatch.context() as patch:
        plant(patch)
        violated = {verdict.name for verdict in run(draw(seed)).verdicts if not verdict.ok}
    assert violated & {"admission", "lost writes"}
    assert not run(draw(seed)).failures, "without the bug, the same seed is fine"


def test_a_proof_that_never_succeeds_is_found(monkeypatch: pytest.MonkeyPatch) -> None:
    rewrite(monkeypatch, succession, "has_all_acknowledged", "return True", "return False")
    assert [verdict.name for verdict in run(draw(5)).verdicts if not verdict.ok] == ["service"]
