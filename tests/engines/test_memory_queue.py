"""A queue in memory is edited in place, and yet each version keeps its claims, whatever interrupts a change."""

import contextlib
import itertools
import random

import pytest

from holdfast.engines.common.claim_index import ClaimIndex
from holdfast.engines.memory import MemoryEngine
from holdfast.model import Claim, Turnstile
from tests.support.signal_handlers import HandlerAtLine

POOL = Turnstile("semaphore", "pool", 3)


def summary(index):
    return [*index.items()], index.held, index.holder_ends, index.waiter_ends, index.waiters, [*index.unwanted]


@pytest.mark.parametrize("seed", range(5))
def test_the_edited_index_equals_a_new_one_and_earlier_versions_stay(seed):
    chance = random.Random(seed)
    now = 0.0
    engine = MemoryEngine(lambda: now, tombstones=False)
    versions = []
    for _ in range(500):
        now += chance.random()
        claim = Claim(str(chance.randrange(30)), chance.randint(1, 2), chance.choice([3, 20, 60]))
        step = chance.choice(["enter", "enter", "renew", "leave"])
        if step == "enter":
            engine._enter(POOL, claim, nowait=chance.random() < 0.2)
        elif step == "renew":
            engine._renew(POOL, claim)
        else:
            engine._leave(POOL, claim.id, False)
        if queue := engine.queues.get(POOL.address):
            (index,) = queue._unused_index
            assert summary(index) == summary(ClaimIndex(queue.claims))
            versions.append((queue, [*index.items()]))
    assert all([*queue.claims.items()] == entries for queue, entries in versions)


def full_engine():
    engine = MemoryEngine(tombstones=False)
    for id in "abcde":
        engine._enter(POOL, Claim(id, 1, 1000), False)
    return engine


def states(engine):
    return "".join(claim.id.upper() if claim.admitted else claim.id for claim in engine._look(POOL).claims)


def test_a_handler_may_change_the_queue_at_each_line_of_a_change():
    for number in itertools.count():
        engine = full_engine()
        with HandlerAtLine(number, lambda engine=engine: engine._leave(POOL, "b", False)) as line:
            engine._leave(POOL, "a", False)
        if not line.where:
            break
        assert states(engine) == "CDE", line.where
    assert number > 50


def test_an_interrupted_change_is_made_wholly_or_not_at_all():
    def interrupt():
        raise KeyboardInterrupt

    outcomes = set()
    for number in itertools.count():
        engine = full_engine()
        with HandlerAtLine(number, interrupt) as line, contextlib.suppress(KeyboardInterrupt):
            engine._leave(POOL, "a", False)
        if not line.where:
            break
        outcomes.add(states(engine))
    assert outcomes == {"ABCde", "BCDe"}
