"""An exclusive lock on Redis decides as the reference engine does while leases and tombstones expire.

The scripts read the time from a key here, so that the test can turn the clock.
"""

import contextlib
import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("redis")

import redis

from holdfast._transport.redis.script import Script
from holdfast.contract import TOMBSTONE_S
from holdfast.engines.memory import MemoryEngine
from holdfast.engines.redis import lock_scripts
from holdfast.engines.redis.engine import RedisEngine
from holdfast.lab.servers.redis import RedisServer
from holdfast.model import Claim, State, Turnstile

LOCKS, STEPS = 60, 40
TTLS_S = (100.0, 100.0, 100.0, 250.0)
PAUSES_S = (*[0.001] * 12, 3.7, 11.3, 61.7, TOMBSTONE_S + 0.3)


class Both:
    """The Redis engine and the reference engine, with one clock."""

    def __init__(self, server: RedisServer) -> None:
        self.now_s = 1.8e9
        self.server = server
        self.engines: list[Any] = [MemoryEngine(lambda: self.now_s), RedisEngine(server.url, now=lambda: self.now_s)]
        self.links = [engine.blocking_link() for engine in self.engines]

    def wait(self, seconds: float) -> None:
        self.now_s += seconds
        self.server.command("MSET", "s", f"{self.now_s // 1:.0f}", "us", f"{self.now_s % 1 * 1e6 // 1:.0f}")

    def ask(self, operation: str, *arguments: Any) -> list[Any]:
        requests = [getattr(engine, operation)(*arguments) for engine in self.engines]
        if operation == "renew":
            requests = [next(iter(batches)) for batches in requests]
        return [link.call(request, 30.0) for link, request in zip(self.links, requests, strict=True)]


@pytest.fixture
def both(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Both]:
    for name, script in list(vars(lock_scripts).items()):
        if isinstance(script, Script):
            source = script.source.decode().replace("call('TIME')", "call('MGET', 's', 'us')")
            monkeypatch.setattr(lock_scripts, name, Script(source))
    with RedisServer(tmp_path) as server:
        both = Both(server)
        with contextlib.closing(both.links[1]):
            yield both


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_the_same_claims_hold_and_wait_as_in_the_reference_engine(both: Both, seed: int) -> None:
    rng = random.Random(seed)
    for number in range(LOCKS):
        lock = Turnstile("lock", f"lock {number}", 1)
        claims: list[Claim] = []
        tokens: dict[int, int] = {}
        for step in range(STEPS):
            both.wait(rng.choice(PAUSES_S))
            operation = rng.choice(("enter", "enter", "enter", "leave", "leave", "renew", "renew", "look"))
            if not claims or rng.random() < (0.8 if operation == "enter" else 0.15):
                claims.append(Claim(f"c{step}", 1, rng.choice(TTLS_S), ""))
                claim = claims[-1]
            else:
                claim = rng.choice(claims[-5:])
            if operation == "enter":
                expected, found = both.ask("enter", lock, claim, rng.random() < 0.2)
                assert found.state is expected.state
                if found.state in (State.ADMITTED, State.WAITING):
                    assert tokens.setdefault(expected.token, found.token) == found.token
            elif operation == "leave":
                # Redis may answer that a claim was there whose lease has ended, if nobody has noticed that yet.
                expected, found = both.ask("leave", lock, claim.id, rng.random() < 0.3)
                assert found >= expected
                if found != expected:  # then only the reference has a tombstone
                    claims.remove(claim)
            elif operation == "renew":
                expected, found = both.ask("renew", [(lock, claim)])
                assert found[claim.id].state is expected[claim.id].state
            else:
                expected, found = ([(one.id, one.admitted) for one in seen.claims] for seen in both.ask("look", lock))
                assert found == expected
        in_order = [tokens[token] for token in sorted(tokens)]
        assert in_order == sorted(set(in_order))


@pytest.mark.parametrize("waiters", [0, 1])
def test_the_key_outlives_every_renewed_lease(both: Both, waiters: int) -> None:
    lock, key = Turnstile("lock", "x", 1), "holdfast:{:lock:x}:h"
    claims = [Claim(f"c{number}", 1, 100.0, "") for number in range(1 + waiters)]
    both.wait(0.001)
    for claim in claims:
        both.ask("enter", lock, claim, False)
    expires_ms = 170_000  # after the ttl, and a minute and ten seconds more
    for _ in range(30):
        both.wait(17.0)
        # Redis expires keys by the real clock, so the test takes these seconds off.
        both.server.command("PEXPIRE", key, f"{expires_ms - 17_000}")
        assert both.ask("renew", [(lock, claims[0])])[1]["c0"].state is State.ADMITTED
        expires_ms = int(both.server.command("PTTL", key).strip(b":\r\n"))
        assert expires_ms > 100_000


@pytest.mark.parametrize("uses", [1, 2, 3, 8])
def test_tokens_rise_if_the_clock_is_set_back_into_the_last_use_of_an_expired_lock(both: Both, uses: int) -> None:
    lock, tokens = Turnstile("lock", "x", 1), []

    def use() -> None:
        claim = Claim(f"c{len(tokens)}", 1, 100.0, "")
        tokens.append(both.ask("enter", lock, claim, False)[1].token)
        both.ask("leave", lock, claim.id, False)

    for _ in range(uses):
        both.wait(1.0)
        use()
    both.server.command("DEL", "holdfast:{:lock:x}:h")  # as when it expires
    both.wait(-0.5)
    use()
    assert tokens == sorted(set(tokens))


@pytest.mark.parametrize("is_held", [False, True])
def test_a_lock_that_stays_in_use_keeps_only_the_tombstones_that_have_not_expired(both: Both, is_held: bool) -> None:
    lock = Turnstile("lock", "x", 1)
    both.wait(1.0)
    if is_held:
        both.ask("enter", lock, Claim("holder", 1, 10 * TOMBSTONE_S, ""), False)
    for id in ("old 1", "old 2", "old 3", "recent"):
        both.wait(TOMBSTONE_S + 1.0 if id == "recent" else 0.001)
        both.ask("leave", lock, id, True)
    both.ask("enter", lock, Claim("next", 1, 10 * TOMBSTONE_S, ""), False)
    fields = both.server.command("HKEYS", "holdfast:{:lock:x}:h")
    assert (b"xold" in fields, b"xrecent" in fields) == (False, True)


def test_a_lock_leaves_no_key_unless_it_is_reused_within_its_ttl(both: Both) -> None:
    lock, tokens, kept = Turnstile("lock", "x", 1), [], []
    for number, pause_s in enumerate((1.0, 101.0, -150.0, 1.0)):
        both.wait(pause_s)
        claim = Claim(f"c{number}", 1, 100.0, "")
        tokens.append(both.ask("enter", lock, claim, False)[1].token)
        assert both.ask("leave", lock, claim.id, False)[1]
        kept.append(b":lock:x" in both.server.command("KEYS", "*"))
    assert kept == [False, False, True, True]
    assert tokens == sorted(set(tokens))


@pytest.mark.parametrize(
    ("last_token", "own_last_token"),
    [
        ("1799999999000000 1799999999000000 ", None),
        ("1799999999000000 1800000009000001 ", None),  # another lock has reserved tokens
        ("1799999999000000 1800000009000000 0", None),  # the same, as 0.6.1 stores it
        ("1799999999000000 1799999999000000 1799999999500000", None),  # 0.6.1 keeps the end of a flag
        ("1799999999000000 1799999999000000 1800000009000000", None),
        ("1800000001000000 1800000001000000 ", None),  # a token was issued in this microsecond
        ("1800000005000000 1800000009000000 ", None),  # the clock was set back
        ("1799999999000000 1800000009000000 ", "1800000009000000 "),
        ("1799999999000000 1799999999000000 ", "1799999999000000"),  # as the first release stored it
        (None, None),
    ],
)
def test_the_fast_path_for_a_new_name_stores_what_the_full_script_stores(
    both: Both, last_token: str | None, own_last_token: str | None
) -> None:
    both.wait(1.0)
    keys = ("holdfast:{:lock:x}:h", "holdfast:{:}:t", "holdfast:{:lock:x}:t")
    outcomes = []
    with redis.Redis.from_url(both.server.url) as client:
        for way in ("0", "2"):  # the hint that the lock is held skips the fast path
            client.delete(*keys)
            for key, value in zip(keys[1:], (last_token, own_last_token), strict=True):
                if value:
                    client.set(key, value)
            reply = client.eval(lock_scripts.ENTER_LOCK.source, 3, *keys, "id", "100000.5", "record", way, 180000)
            # The keys expire by the real clock, so the test only asks whether they outlive the lease.
            lives = [client.pttl(key) > 100_000 for key in keys]
            outcomes.append((reply, client.hgetall(keys[0]), client.mget(keys[1:]), lives))
    assert outcomes[0] == outcomes[1]
