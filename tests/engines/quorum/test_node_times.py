"""The ages of claims, their turns and the lifetimes of keys on one node."""

import math
from random import Random

import pytest

from tests.engines.quorum.test_node_locks import Node
from tests.support.redis_scripts import TICK_S


@pytest.mark.parametrize("seed", range(3))
def test_a_claim_ages_from_its_arrival_and_its_keys_last_as_long_as_its_lease(seed: int) -> None:
    random = Random(seed)
    node = Node()
    arrived_at: dict[str, float] = {}
    expires_at: dict[str, float] = {}
    for _ in range(80):
        node.now_s += random.choice([0, 1, 5]) * TICK_S
        id = random.choice("abc")
        ttl_s = random.choice([20.0, 50.0])
        verb = random.choice(["take", "take", "undo", "undo", "renew", "leave"]) if id in arrived_at else "take"
        if verb == "leave":
            assert node.leave(id)
            del arrived_at[id], expires_at[id]
        else:
            holder = node.holder()
            if verb == "take" and holder and holder[0] == id:
                ttl_s = 20.0  # only a renewal may raise the TTL of a grant
            if getattr(node, verb)(id, ttl_s=ttl_s):
                arrived_at.setdefault(id, node.now_s)
                expires_at[id] = node.now_s + ttl_s

        rows = node.look()
        assert sorted(row[0] for row in rows) == sorted(arrived_at)
        assert node.command("ZCARD", "x:w") == sum(not row[2] for row in rows)
        for id, _, holds, owner, payload, age_ms, left_ms, _ in rows:
            assert (owner, payload) == (f"owner {id}", f"payload {id}")
            assert float(age_ms) == (node.now_s - arrived_at[id]) * 1000
            assert float(left_ms) == (expires_at[id] - node.now_s) * 1000
            for key in ["x:h"] if holds else ["x:w", "x:c"]:
                assert math.floor(float(left_ms)) <= node.command("PTTL", key) <= 51_000


@pytest.mark.parametrize("verb", ["leave", "undo", "renew"])
def test_a_late_request_of_an_unknown_claim_begins_no_turn(verb: str) -> None:
    node = Node()
    node.grant("expired", ttl_s=1.0)
    node.take("waiter")
    node.now_s += 1.0
    node.messages()
    getattr(node, verb)("unknown")
    assert node.messages() == []
    node.grant("newcomer")
