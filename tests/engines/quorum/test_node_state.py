"""What a node records about itself, and that no script gets around its vote."""

import math
from random import Random

import pytest

from holdfast._transport.redis.script import Script
from holdfast.engines.quorum import cell_scripts, scripts
from holdfast.engines.quorum.losses import Stamped
from tests.engines.quorum.test_node_locks import Node
from tests.support.redis_scripts import TICK_S

NEED_A_VOTE = [
    pytest.param(script, id=name)
    for name, script in (vars(scripts) | vars(cell_scripts)).items()
    if isinstance(script, Script) and name not in ("STATE", "ADMIT", "STAMP")
]


@pytest.mark.parametrize("script", NEED_A_VOTE)
def test_a_node_without_a_vote_refuses_before_it_looks_at_the_request(script: Script) -> None:
    node = Node()
    node.restart()
    assert node.ask(script, []) == "Q"
    node.command("HSET", "node", "v", "99")
    assert node.ask(script, []) == "L 99"


def stamp(node: Node, namespace: str = "", ends: bool = False, ages_s: tuple[float, float] | None = None) -> Stamped:
    reply = node.ask(scripts.STAMP, ["runs"], 7.5, namespace, int(ends), *(ages_s or ("", "")))
    stamped = Stamped.of(reply.encode())
    assert stamped is not None
    return stamped


@pytest.mark.parametrize("seed", range(3))
def test_stamps_date_the_last_loss_and_each_end_of_a_pause_however_the_clock_moves(seed: int) -> None:
    random = Random(seed)
    node = Node()
    loss_at = -math.inf
    ended_at = dict.fromkeys("ab", -math.inf)
    for count in range(1, 80):
        node.now_s += random.choice([0, 1, 1, 2, 64, -1, -3]) * TICK_S
        now = node.now_s
        if random.random() < 0.1:
            node.process = f"run-{count}"
        namespace = random.choice("ab")
        ends = random.random() < 0.3
        ages_s = random.choice([None, None, (0.0, TICK_S), (TICK_S, 2 * TICK_S)])

        loss_at = min(loss_at, now)
        if ages_s and now - loss_at > ages_s[1]:
            loss_at = now - ages_s[0]
        if ends:
            ended_at[namespace] = now
        elif ended_at[namespace] > now:
            ended_at[namespace] = -math.inf
        loss_name = b"%.6f" % loss_at if math.isfinite(loss_at) else b"-"
        expected = Stamped(node.process.encode(), count, 7.5, loss_name, now - loss_at, now - ended_at[namespace])
        assert stamp(node, namespace, ends, ages_s) == expected


def test_a_node_remembers_its_last_hundred_processes() -> None:
    node = Node()
    for number in range(102):
        node.process = str(number)
        stamp(node)
    assert node.command("ZRANGE", "runs", "0", "-1") == [b"%d" % number for number in range(2, 102)]


def test_a_node_without_free_memory_is_stamped() -> None:
    node = Node()
    stamp(node)
    node.command("CONFIG", "SET", "maxmemory", "1")
    try:
        assert stamp(node).number == 2
    finally:
        node.command("CONFIG", "SET", "maxmemory", "0")
