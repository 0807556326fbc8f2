"""A store's scripts see one order on every real Redis server, and still get what Redis promises of a scan."""

import hashlib
from typing import Any

import pytest

from holdfast._transport.redis.protocol import pack
from holdfast.lab.servers.server import NotInstalled
from simulator.backends import real_redis
from simulator.backends.store_redis import OrderedDatabase
from simulator.clocks import EPOCH_S

NAMES = sorted((b"name-%d" % number for number in range(30)), key=lambda name: hashlib.sha1(name).digest())

LONG_VALUE = b"v" * 100
"""Too long for a compact hash, which keeps the order of insertion."""


@pytest.fixture
def database() -> OrderedDatabase:
    try:
        real_redis.require()
    except NotInstalled as missing:
        pytest.skip(str(missing))
    return OrderedDatabase(0, lambda: EPOCH_S, {})


def ask(database: OrderedDatabase, *words: str | bytes) -> Any:
    (reply,), _ = database.execute(pack(*words), 1)
    return reply


def test_a_scan_returns_each_matching_key_in_order_while_keys_are_deleted(database: OrderedDatabase) -> None:
    for name in sorted(NAMES):
        ask(database, "MSET", name, "", b"other-" + name, "")
    script = "return redis.call('SCAN', ARGV[1], 'MATCH', 'name-*', 'COUNT', ARGV[2])"
    cursors, found = [b"0"], []
    for _ in range(20):  # 60 keys, three on each page
        cursor, keys = ask(database, "EVAL", script, "0", cursors[-1], "3")
        cursors.append(cursor)
        found += keys
        for key in keys:
            ask(database, "DEL", key)
    assert found == NAMES
    assert cursors.index(b"0", 1) == 20


def test_the_fields_of_a_hash_come_in_order(database: OrderedDatabase) -> None:
    for name in sorted(NAMES):
        ask(database, "HSET", "hints", name, LONG_VALUE)
    script = "return redis.call('HSCAN', 'hints', ARGV[1], 'COUNT', '20')"
    cursor, first = ask(database, "EVAL", script, "0", "0")
    end, second = ask(database, "EVAL", script, "0", cursor)
    assert end == b"0"
    assert first + second == [part for name in NAMES for part in (name, LONG_VALUE)]


def test_the_members_of_a_set_come_in_order(database: OrderedDatabase) -> None:
    ask(database, "SADD", "hinted", *sorted(NAMES))
    assert ask(database, "EVAL", "return redis.call('SMEMBERS', 'hinted')", "0") == NAMES
