"""The fast paths of the exclusive lock do what the general paths do, and both keep the invariants of `lock_layout`.

Each request of a seeded history runs twice from the same stored state: without the fast paths, and with them.
"""

import functools
import itertools
import math
import random
import re
from collections import Counter
from dataclasses import dataclass, field
from typing import Any

import pytest

pytest.importorskip("redis")

from holdfast._transport.redis.protocol import ScriptCall, bulk
from holdfast._transport.redis.script import Script
from holdfast.contract import TOMBSTONE_S
from holdfast.engines.redis import lock_scripts
from holdfast.engines.redis.lock_layout import LockField, LockRecord, LockReply, LockSize, LockTime, LockValue, LockWay
from tests.support.redis_scripts import TICK_S, ScriptServer

KEYS = ("hash", "namespace", "own")
COPIES = tuple(f"copy of {key}" for key in KEYS)
PAUSES_S = (0, 0, 1, 1, 1, 1, 2, 2, 4, 10, -1, -3, 45, 45, TOMBSTONE_S)

COPY = Script("for at = 1, 3 do redis.call('DEL', KEYS[at + 3]) redis.call('COPY', KEYS[at], KEYS[at + 3]) end")
READ = Script(
    "return {redis.call('HGETALL', KEYS[1]), redis.call('MGET', KEYS[2], KEYS[3]), redis.call('PTTL', KEYS[1])}"
)


@functools.cache
def without_fast_path(script: Script) -> Script:
    source, count = re.subn("local fast_reply = .*", "local fast_reply", script.source.decode())
    assert count == 1
    return Script(source)


@functools.cache
def marking_fast_path(script: Script) -> Script:
    """Return a script that puts the reply of a fast path into a list."""
    return Script(script.source.decode().replace("return fast_reply", "return {fast_reply}"))


def packed(*terms: object) -> str:
    return "".join(chr(0xA0 + len(str(term))) + str(term) for term in terms)


def decoded(reply: Any) -> Any:
    if isinstance(reply, list):
        return [decoded(part) for part in reply]
    return reply.decode("latin-1") if isinstance(reply, bytes) else reply


@dataclass
class Stored:
    """A lock's keys. The fields that are not compared may differ between the paths, within the invariants."""

    fields: dict[str, str]
    token_keys: list[str | None]
    last_arrival: str | None = field(compare=False)
    lasts_ms: int = field(compare=False)

    def by_id(self, prefix: str) -> dict[str, str]:
        return {name.removeprefix(prefix): value for name, value in self.fields.items() if name.startswith(prefix)}

    @functools.cached_property
    def records(self) -> dict[str, str]:
        """The records of the claims, in the order of their tokens."""
        records = self.by_id(LockField.SOLE_HOLDER) | self.by_id(LockField.RECORD)
        return dict(sorted(records.items(), key=lambda item: item[1][LockRecord.RENEWED_AT_END :]))

    def lease_us(self, id: str) -> range:
        record = self.records[id]
        renewed_at = int(record[: LockRecord.RENEWED_AT_END])
        ttl_ms = re.findall("[0-9]+", record[LockRecord.TERMS :])[0]
        if id == self.fields.get(LockField.HOLDER):
            assert self.fields[LockField.HOLDER_TTL] == ttl_ms
            assert int(self.fields[LockField.HOLDER_RENEWED_AT]) <= renewed_at
            renewed_at = int(self.fields[LockField.HOLDER_RENEWED_AT])
        return range(renewed_at, renewed_at + int(ttl_ms) * 1000)


def check_form(stored: Stored) -> None:
    fields = stored.fields
    size = len(fields) + (stored.last_arrival is not None)
    tombstones = len(stored.by_id(LockField.TOMBSTONE))
    if stored.by_id(LockField.SOLE_HOLDER):
        assert (size, len(stored.records), tombstones) == (LockSize.SHORT, 1, 0)
    elif stored.records:
        holder, *waiters = stored.records
        links = dict(itertools.pairwise(waiters))
        ends = waiters or [LockValue.NOBODY]
        assert fields[LockField.HOLDER] == holder
        assert (fields[LockField.FIRST_WAITER], fields[LockField.LAST_WAITER]) == (ends[0], ends[-1])
        assert stored.by_id(LockField.BEHIND) == links
        assert stored.by_id(LockField.AHEAD) == {behind: ahead for ahead, behind in links.items()}
        assert size == LockSize.LONG + len(waiters) + 2 * len(links) + tombstones
        assert fields[LockField.WANTED] == LockValue.YES if waiters else stored.last_arrival == LockValue.UNKNOWN
    elif fields:
        assert size - tombstones == (LockSize.FREE if LockField.LAST_TOKEN in fields else 1)


def check_step(before: Stored, after: Stored, now_us: int, leaving_id: str | None) -> None:
    check_form(after)
    for id in before.records.keys() - after.records.keys() - {leaving_id}:
        assert before.lease_us(id).stop <= now_us
    for id in after.records:
        assert after.lease_us(id).stop < now_us + after.lasts_ms * 1000
    for id, tombstone in (before.by_id(LockField.TOMBSTONE) | after.by_id(LockField.TOMBSTONE)).items():
        is_kept = LockField.TOMBSTONE + id in after.fields
        assert int(tombstone[1:]) // 1000 <= now_us // 1000 + (after.lasts_ms if is_kept else 0)
    if after.records.keys() - before.records.keys():
        _, bound, _ = str(after.token_keys[0]).split(" ")
        token = after.fields[LockField.LAST_TOKEN]
        assert before.fields.get(LockField.LAST_TOKEN, "") < token <= after.fields[LockField.RESERVED_UNTIL] <= bound


class History:
    """Random requests for one lock. ``compared`` counts the replies of fast paths, without their tokens and times."""

    def __init__(self, seed: int) -> None:
        self.rng = random.Random(seed)
        self.server = ScriptServer()
        self.usual_ttl_ms = (2000, 4000, 100_000)[seed % 3]
        self.has_tombstones = seed % 4 == 0
        self.was_renewed: set[str] = set()
        self.compared: Counter[str] = Counter()

    def run(self, script: Script, keys: tuple[str, ...], *arguments: object) -> Any:
        words = [bulk(str(word).encode("latin-1")) for word in (len(keys), *keys, *arguments)]
        return decoded(self.server.send(ScriptCall(script, len(words), b"".join(words))))

    def read(self, keys: tuple[str, ...]) -> Stored:
        flat, token_keys, lasts_ms = self.run(READ, keys)
        fields = dict(zip(flat[::2], flat[1::2], strict=True))
        return Stored(fields, token_keys, fields.pop(LockField.LAST_ARRIVAL, None), lasts_ms)

    def step(self, new_id: str) -> None:
        rng = self.rng
        self.server.now_s += rng.choice(PAUSES_S) if rng.random() < 0.5 else rng.choice((TICK_S, 1, 0.5))
        if rng.random() < 0.05:  # as when a lock has long been unused
            self.server.command("DEL", "hash", *rng.choice(([], ["own"], ["own"])))
        before = self.read(KEYS)
        ids = list(before.records)
        absent_ids = [new_id, *list(before.by_id(LockField.TOMBSTONE))[-2:]] if self.has_tombstones else []
        id = rng.choice(ids[:1] * 2 + ids + absent_ids or [new_id])
        ttl_ms = self.usual_ttl_ms if rng.random() < 0.9 else rng.choice((1000, 300_000))
        terms = packed(ttl_ms, "channel")
        action = rng.choice(("enter", "enter", "enter", "retry", "leave", "leave", "leave", "renew", "renew"))
        if action == "leave" and (ids or self.has_tombstones):
            if LockField.SOLE_HOLDER + id in before.fields and rng.random() < 0.7:
                self.server.command("HDEL", "hash", LockField.SOLE_HOLDER + id)
            else:
                self.compare(before, lock_scripts.LEAVE_LOCK, id, int(self.has_tombstones and rng.random() < 0.3))
        elif action == "renew":
            self.was_renewed.add(id)
            self.compare(before, lock_scripts.RENEW_LOCKS, id, ttl_ms, terms)
        else:
            way = rng.choice([LockWay.WAIT] * 4 + [LockWay.NOWAIT, LockWay.WAIT_BEHIND_OTHERS])
            arguments = (ttl_ms, terms + packed("owner", "payload"), way, ttl_ms + LockTime.NEW_HASH_MARGIN_MS)
            self.compare(before, lock_scripts.ENTER_LOCK, id if action == "retry" else new_id, *arguments)

    def compare(self, before: Stored, script: Script, id: str, *arguments: object) -> None:
        now_us = round(self.server.now_s * 1e6)
        leaving_id = id if script is lock_scripts.LEAVE_LOCK else None
        self.run(COPY, KEYS + COPIES)

        def outcome(variant: Script, keys: tuple[str, ...]) -> tuple[Any, object]:
            reply = self.run(variant, keys[:1] if script is lock_scripts.RENEW_LOCKS else keys, id, *arguments)
            after = self.read(keys)
            check_step(before, after, now_us, leaving_id)
            return reply, (after, self.server.messages())

        reply, effects = outcome(marking_fast_path(script), KEYS)
        if not isinstance(reply, list):
            return
        (reply,) = reply
        general_reply, general_effects = outcome(without_fast_path(script), COPIES)
        # The fast hand-over checks neither the holder's lease nor that of the first waiter.
        if leaving_id and any(now_us not in before.lease_us(one) for one in list(before.records)[:2]):
            return
        assert effects == general_effects
        if str(reply).startswith(LockReply.WAITING):
            status, _, ask_in_ms = reply.rpartition(" ")
            if before.fields[LockField.LAST_WAITER] in self.was_renewed:
                ask_in_ms = general_reply.rpartition(" ")[2]
            reply = f"{status} {math.ceil(float(ask_in_ms))}"
            self.compared["waits"] += 1
        else:
            self.compared[re.sub(r"\d{16}", "", str(reply))] += 1
        assert reply == general_reply


@pytest.mark.parametrize("first_seed", [0, 12])
def test_each_fast_path_replies_stores_and_signals_as_the_general_path_does(first_seed: int) -> None:
    compared: Counter[str] = Counter()
    for seed in range(first_seed, first_seed + 12):
        history = History(seed)
        for number in range(100):
            history.step(f"claim {number}")
        compared += history.compared
    assert len(compared) == 5, "three paths enter, one leaves, and one renews"
    assert min(compared.values()) >= 5


def test_fast_renewals_keep_a_lock_whose_margin_was_last_restored_by_the_general_path() -> None:
    history = History(0)
    server = history.server
    period_s = LockTime.MARGIN_CHECK_US // 1_000_000
    server.now_s += period_s - server.now_s % period_s
    ttl_ms = 2000
    terms = packed(ttl_ms, "channel")
    arguments = (terms + packed("owner", "payload"), LockWay.WAIT, ttl_ms + LockTime.NEW_HASH_MARGIN_MS)
    history.run(lock_scripts.ENTER_LOCK, KEYS, "holder", ttl_ms, *arguments)
    general = without_fast_path(lock_scripts.RENEW_LOCKS)
    # The general path takes the first renewal of the third period, so no fast one checks the margin in that period.
    for script in [general] * 2 * period_s + [lock_scripts.RENEW_LOCKS] * period_s:
        server.now_s += 1
        assert history.run(script, KEYS[:1], "holder", ttl_ms, terms).startswith(LockReply.ADMITTED)
