"""The simulated node of a quorum gives the same replies as the scripts on a real Redis server."""

from __future__ import annotations

from collections.abc import Iterator
from random import Random
from typing import Any

import pytest
import redis

from holdfast.engines.quorum import cell_scripts, cells, scripts
from holdfast.engines.quorum.engine import QuorumEngine
from holdfast.engines.quorum.nodes import NODE_KEYS, READMISSION, node_call
from holdfast.engines.redis.protocol import ScriptCall, bulk
from holdfast.lab.servers.redis import RedisServer
from holdfast.model import Claim, Fence, Turnstile
from simulator.backends.node import Node, arguments

BEGAN_S = 1_700_000_000.25
TTL_S, SHORT_TTL_S, LASTS_S = 100.0, 50.0, 50.5
"""Keys go by the server's own time, some ms after what is in them is over by ours: so a test ends before they would."""


class Real:
    """The scripts themselves; only their clock is ours."""

    def __init__(self, port: int) -> None:
        self.redis = redis.Redis(port=port)
        self.redis.flushall()
        self.subscription = self.redis.pubsub()
        self.subscription.psubscribe("holdfast:*")
        assert self.subscription.get_message(timeout=60.0)

    def at(self, now_s: float) -> None:
        seconds, microseconds = divmod(round(now_s * 1e6), 1_000_000)
        self.redis.hset("the:time", mapping={"s": seconds, "us": microseconds})

    def do(self, body: ScriptCall, run: bytes, synced: bytes) -> Any:
        keys, args = arguments(body)
        source = body.script.by_text.split(b"\r\n", 3)[3].replace(b"call('TIME')", b"call('HMGET','the:time','s','us')")
        assert b"TIME" not in source
        return self.redis.execute_command("EVAL", source.strip(), len(keys), *keys, *args, synced, run)

    def said(self, count: int) -> list[tuple[bytes, bytes]]:
        messages: list[tuple[bytes, bytes]] = []
        while (message := self.subscription.get_message(timeout=60.0 if len(messages) < count else 0.0)) is not None:
            messages.append((message["channel"], message["data"]))
        return messages


class Simulated:
    def __init__(self) -> None:
        self.now_s = 0.0
        self.published: list[tuple[bytes, bytes]] = []
        self.node = Node(lambda: self.now_s, b"", lambda channel, text: self.published.append((channel, text)))

    def do(self, body: ScriptCall, run: bytes, synced: bytes) -> Any:
        keys, args = arguments(body)
        return self.node.do(body.script, keys, [*args, synced, run])


@pytest.fixture(scope="module")
def real(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Real]:
    with RedisServer(tmp_path_factory.mktemp("redis")) as server:
        made = Real(server.port)
        yield made
        made.subscription.close()
        made.redis.close()


class Bodies:
    """Random ones, built by the real engine."""

    def __init__(self, random: Random) -> None:
        self.random = random
        self.engine = QuorumEngine("redis+quorum://a,b,c")
        self.turnstiles = [Turnstile("lock", name, 1) for name in ("x", "y")]
        self.keys = self.engine._cell("c")

    def any(self) -> ScriptCall:
        pick = self.random.choice
        return pick((self.turn, self.turn, self.turn, self.cell, self.cell, self.node))()

    def turn(self) -> ScriptCall:
        random = self.random
        turnstile = random.choice(self.turnstiles)
        id = random.choice("pqrs")
        claim = Claim(id, 1, random.choice((TTL_S, SHORT_TTL_S)), f"inbox {id}", "owner", b"load")
        attempt = self.engine._attempt(turnstile, claim, random.randrange(3), random.random() < 0.7)
        token = int(BEGAN_S) * 1_000_000 + random.randrange(12)
        match random.randrange(8):
            case 0 | 1 | 2:
                return attempt.take
            case 3:
                return attempt.undo
            case 4:
                return attempt.mark(token)
            case 5:
                return attempt.regrant(token, random.random() < 0.5)
            case 6:
                rest = bulk(id) + bulk(random.choice("01")) + bulk("900000")
                return ScriptCall(scripts.LEAVE, 10, bulk("6") + self.engine._keys(turnstile, id) + rest)
            case _:
                other = self.turnstiles[turnstile is self.turnstiles[0]]
                renewed = ((turnstile, id), (other, random.choice("pqrs")))[: random.choice((1, 2))]
                keys = b"".join(self.engine._base_keys(one) for one, _ in renewed)
                args = b"".join(
                    bulk(one) + bulk(repr(TTL_S * 1000)) + bulk(f"holdfast:inbox {one}") for _, one in renewed
                )
                head = bulk(b"%d" % (2 + 3 * len(renewed))) + NODE_KEYS
                return ScriptCall(scripts.RENEW, 0, head + keys + args)

    def cell(self) -> ScriptCall:
        random = self.random
        fence = Fence(random.choice(("lock:x", "lock:x", "lock:x", "lock:y")), random.choice((5, 5, 6, 10)),
                      random.choice("pq"), random.choice((1, 1, 2)))  # fmt: skip
        args = cells.fence_of(fence)
        numbers = [b"%d" % random.choice((0, 1, 2, 5, 6)) for _ in range(4)]
        at = [random.choice((b"0", b"5", b"6")), random.choice((b"0", b"1"))]
        op = random.choice((b"", b"op"))
        content = [numbers[0], b"value", random.choice((b"0", b"1")), op, b"1", b"k", b"v"]
        match random.randrange(10):
            case 0 | 1:
                return cells.call_of(cell_scripts.RAISE, self.keys, args)
            case 2:
                return cells.call_of(cell_scripts.COMMIT, self.keys, [*args, *at, numbers[0], op, numbers[1]])
            case 3:
                return cells.call_of(cell_scripts.DUMP, self.keys, args)
            case 4:
                return cells.call_of(cell_scripts.RESTORE, self.keys, [*args, *content])
            case 7 | 8:
                return cells.call_of(cell_scripts.WRITE_BACK, self.keys, [*args, *at, *content])
            case 5 | 6:
                changes = random.choice(((), (b"set", b"k", b"1"), (b"create", b"k", b"2", b"delete", b"l", b"")))
                put = [numbers[0], random.choice((b"op", b"op 2")), random.choice((b"0", b"1")), b"new"]
                return cells.call_of(cell_scripts.PUT, self.keys, [*args, *put, *changes])
            case _:
                if random.random() < 0.2:
                    return cells.call_of(cell_scripts.DROP, self.keys, [b"", b"", b"", b""])
                return cells.call_of(cell_scripts.READ, self.keys, random.choice(([b"all"], [b"keys", b"k", b"z"])))

    def node(self) -> ScriptCall:
        random = self.random
        match random.randrange(5):
            case 0:
                return READMISSION.state
            case 1:
                return READMISSION.admit(
                    b"%.3f" % (BEGAN_S * 1000), random.choice((0, int(BEGAN_S) * 10**6 + 5)), 100.0, True
                )
            case 2:
                return node_call(scripts.ANNOUNCE, bulk(repr(random.choice((100.0, 2000.0)))))
            case _:
                return ScriptCall(scripts.LOOK, 6, bulk("5") + self.engine_look())

    def engine_look(self) -> bytes:
        return NODE_KEYS + self.engine._base_keys(self.random.choice(self.turnstiles))


def unordered(reply: Any) -> Any:
    """A hash's fields come in any order."""
    if (
        isinstance(reply, list)
        and reply
        and isinstance(reply[-1], list)
        and all(isinstance(x, bytes) for x in reply[-1])
    ):
        pairs = reply[-1]
        return [*reply[:-1], dict(zip(pairs[::2], pairs[1::2], strict=True))]
    return reply


@pytest.mark.parametrize("seed", range(40))
def test_the_simulated_node_answers_as_the_scripts_do(real: Real, seed: int) -> None:
    random = Random(seed)
    bodies, simulated = Bodies(random), Simulated()
    real.redis.flushall()
    now_s, run, asked = BEGAN_S, b"first", []
    for step in range(60):
        if step == 0:
            body = READMISSION.state
        elif step == 1:
            body = READMISSION.admit(b"%.3f" % (BEGAN_S * 1000), 0, 100.0, True)
        else:
            now_s += random.choice((0.0, 0.0, 0.001, 0.06, 1.0, 30.0)) if random.random() < 0.5 else 0.0
            now_s = min(now_s, BEGAN_S + LASTS_S)
            body = bodies.any()
            if random.random() < 0.02:
                run = random.choice((b"first", b"second"))
        synced = b"0" if random.random() < 0.03 else b"1"
        real.at(now_s)
        simulated.now_s = now_s
        asked.append((body.script.by_sha, arguments(body)))
        expected = unordered(real.do(body, run, synced))
        assert unordered(simulated.do(body, run, synced)) == expected, asked[-3:]
    assert real.said(len(simulated.published)) == simulated.published
