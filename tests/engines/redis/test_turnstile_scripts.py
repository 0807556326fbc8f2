"""What the scripts of turnstiles store: the layout's invariants, the fast path, and the compact form of marks."""

import json
import math
import random
from collections.abc import Iterator
from typing import Any

import pytest

pytest.importorskip("redis")

from holdfast._transport.redis.script import Script
from holdfast.engines.redis import scripts
from holdfast.engines.redis.scripts import Announcing
from holdfast.model import State
from tests.support.planting import occurrences, replaced
from tests.support.redis_scripts import TICK_S, ScriptServer

KEYS = ["hash", "holders", "waiters", "waiter_ends", "own_token"]
BATCH = 2

# The names are spelled out, since other releases read them. Numbers are text, since JSON would round a token.
READ_STORED = Script("""
local function numbers(packed, count)
  local values, texts = {cmsgpack.unpack(packed)}, {}
  for index = 1, count do texts[index] = string.format('%.17g', values[index]) end
  return texts
end
local stored = {records = {}, lifetimes = {}}
for _, field in ipairs(redis.call('HKEYS', 'hash')) do
  local value = redis.call('HGET', 'hash', field)
  if field == 's' then stored.summary = numbers(value, 9) end
  if field:sub(1, 1) == 'c' then stored.records[field:sub(2)] = numbers(value, 4) end
end
for _, key in ipairs({'holders', 'waiters', 'waiter_ends'}) do
  stored[key] = {}
  for _, id in ipairs(redis.call('ZRANGE', key, 0, -1)) do stored[key][id] = redis.call('ZSCORE', key, id) end
end
for _, key in ipairs(KEYS) do
  if redis.call('EXISTS', key) == 1 then stored.lifetimes[key] = redis.call('PTTL', key) end
end
return cjson.encode(stored)
""")


def read_stored(server: ScriptServer) -> dict[str, Any]:
    return json.loads(server.script(READ_STORED, KEYS))


def enter(
    server: ScriptServer, id: str, *, weight: int = 1, ttl_ms: int = 8000, capacity: int = 1, announcing: int = 0,
    nowait: int = 0, channel: str = "inbox", is_resizable: int = 0,
) -> str:  # fmt: skip
    arguments = (id, nowait, weight, ttl_ms, capacity, announcing, channel, "owner", "payload", is_resizable)
    return server.script(scripts.ENTER, [*KEYS, f"tombstone:{id}", "tokens"], *arguments)


def leave(server: ScriptServer, id: str, script: Script = scripts.LEAVE) -> int:
    return server.script(script, [*KEYS, f"tombstone:{id}"], id, 0, 100)


def random_replies(server: ScriptServer, seed: int, ids: str, leave_script: Script) -> Iterator[tuple[str, Any]]:
    """Send requests for a turnstile with the capacity 4, and yield the claim's id and the reply of each."""
    rng = random.Random(seed)
    for _ in range(150):
        server.now_s += rng.choices((0, TICK_S, 0.25, 2, -16), (2, 8, 6, 1, 0.3))[0]
        id = rng.choice(ids)
        ttl_ms = rng.choice((2000, 8000))
        operation = rng.choices(("enter", "renew", "leave"), (5, 2, 2))[0]
        if operation == "enter":
            weight = rng.choice((0, 1, 1, 1, 4))
            nowait = int(rng.random() < 0.2)
            yield id, enter(server, id, weight=weight, ttl_ms=ttl_ms, capacity=4, announcing=seed % 2, nowait=nowait)
        elif operation == "renew":
            yield id, server.script(scripts.RENEW, KEYS, id, ttl_ms, "inbox", 0)
        else:
            yield id, leave(server, id, leave_script)


def ends_of(stored: dict[str, Any]) -> dict[str, float]:
    return {id: float(end) for id, end in (stored["holders"] | stored["waiter_ends"]).items()}


def check_invariants(stored: dict[str, Any], now_ms: float) -> None:
    if not stored["records"]:
        assert not stored["lifetimes"]
        return
    capacity, _, load, holders, waiters, last_end, longest_ttl, admitted_up_to, _ = map(float, stored["summary"])
    tokens, weights, ttls = ({id: float(record[at]) for id, record in stored["records"].items()} for at in range(3))
    waiting = {id: token for id, token in tokens.items() if token > admitted_up_to}
    assert {id: float(token) for id, token in stored["waiters"].items()} == waiting
    assert stored["waiter_ends"].keys() == waiting.keys()
    assert stored["holders"].keys() == tokens.keys() - waiting.keys()
    assert (holders, waiters) == (len(stored["holders"]), len(waiting))
    assert load == sum(weights[id] for id in stored["holders"]) <= capacity
    assert max(ttls.values()) <= longest_ttl
    assert max(ends_of(stored).values()) <= last_end <= now_ms + longest_ttl
    for lifetime_ms in stored["lifetimes"].values():
        assert now_ms + lifetime_ms == pytest.approx(last_end + scripts.QueueLimit.KEYS_MARGIN_MS, abs=2)


def expected_check_ms(stored: dict[str, Any], id: str, now_ms: float) -> int:
    """Return in how many ms the waiter ``id`` has to ask again, or -1 for never."""
    ends = ends_of(stored)
    waiters = sorted(stored["waiters"], key=stored["waiters"].get)
    rank = waiters.index(id)
    capacity, _, load, *_ = map(float, stored["summary"])
    _, weight, *_ = map(float, stored["records"][id])
    if rank == 0 and load < capacity and load + weight <= capacity:
        return 0
    times = sorted(ends[holder] for holder in stored["holders"])[rank : rank + 1]
    times += [ends[ahead] for ahead in waiters[:rank][-1:]]
    return max(0, math.ceil(min(times) - now_ms)) if times else -1


@pytest.mark.parametrize("seed", range(6))
def test_the_invariants_hold_with_small_batches_and_a_clock_that_is_set_back(seed: int) -> None:
    server = ScriptServer(BATCH=BATCH)
    ends_before: dict[str, float] = {}
    for id, reply in random_replies(server, seed, "abcdefghij", scripts.LEAVE):
        now_ms = server.now_s * 1000
        stored = read_stored(server)
        check_invariants(stored, now_ms)
        ends = ends_of(stored)
        for other in ends_before.keys() - {id}:
            if other in ends:
                _, _, ttl_ms, _ = map(float, stored["records"][other])
                assert ends[other] in (ends_before[other], min(ends_before[other], now_ms + ttl_ms))
            else:
                assert ends_before[other] <= now_ms
        ends_before = ends
        if isinstance(reply, str):
            state, _, _, check_ms = map(int, reply.split())
            assert (state == State.ADMITTED) == (id in stored["holders"]) or state == State.TOMBSTONED
            assert check_ms == (expected_check_ms(stored, id, now_ms) if state == State.WAITING else -1)


@pytest.mark.parametrize("seed", range(2))
def test_the_fast_path_for_the_only_claim_equals_the_general_path(seed: int) -> None:
    condition = "queue.holder_count + queue.waiter_count == 1"
    source = scripts.LEAVE.source.decode()
    assert occurrences(source, condition) == 1

    def history(script: Script) -> list[Any]:
        server = ScriptServer(BATCH=BATCH)
        return [(reply, server.messages(), read_stored(server)) for reply in random_replies(server, seed, "ab", script)]

    assert history(scripts.LEAVE) == history(Script(replaced(source, condition, "false")))


@pytest.mark.parametrize("passed_s", [-16, 0, 4, 9])
@pytest.mark.parametrize(
    ("terms", "other_weight"),
    [({}, None), ({"capacity": 2}, None), ({"weight": 0}, None), ({"announcing": 1}, None), ({}, 0), ({}, 1)],
)
def test_compacting_a_mark_changes_no_reply(terms: dict[str, Any], other_weight: int | None, passed_s: int) -> None:
    def history(renewal: Script) -> list[Any]:
        server = ScriptServer()
        enter(server, "mark", **terms)
        if other_weight is not None:
            enter(server, "other", weight=other_weight)
        server.now_s += 1
        replies = [server.script(renewal, KEYS, "mark", 8000, "", 0)]
        is_compact = renewal is scripts.RENEW_AND_COMPACT and not terms and other_weight is None
        assert (read_stored(server)["lifetimes"] == {"hash": 8000}) == is_compact
        server.now_s += passed_s
        replies += [server.script(script, KEYS) for script in (scripts.LOOK, scripts.COUNT_CLAIMS)]
        replies.append(enter(server, "next", nowait=1))
        return [replies, server.messages(), read_stored(server)]

    assert history(scripts.RENEW_AND_COMPACT) == history(scripts.RENEW)


def test_a_new_queue_inherits_nothing_from_an_evicted_hash() -> None:
    server = ScriptServer()
    for id in "ab":
        enter(server, id)
    server.command("DEL", "hash")
    enter(server, "c")
    check_invariants(read_stored(server), server.now_s * 1000)


@pytest.mark.parametrize("announcing", [Announcing.OFF, Announcing.EVERYWHERE, Announcing.IN_SHARD])
def test_a_change_is_published_to_all_nodes_only_if_the_queue_says_so(announcing: int) -> None:
    server = ScriptServer()
    enter(server, "a", announcing=announcing)
    assert server.messages() == ([("hash", "")] if announcing == Announcing.EVERYWHERE else [])
