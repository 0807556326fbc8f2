"""What ten times the holders, members and entries cost on ZooKeeper, in both APIs. `growth.toml` has the bounds."""

import time
import tomllib
from pathlib import Path

import pytest

from bench.common.relay import Relay
from holdfast import Change
from tests.support.zookeeper_live import LONG, session_of

pytestmark = [pytest.mark.live, pytest.mark.slow]

BOUNDS = tomllib.loads(Path(__file__).with_name("growth.toml").read_text())["zookeeper"]
USUAL_SIZE = 20


@pytest.fixture
def growth_of(zookeeper_session, connect):
    """Run a scene at both sizes, and return the factor between the bytes of the step that it returns."""

    def bytes_of(scene, size):
        url = f"{zookeeper_session.new_url()}?{LONG}"
        client = connect(url.replace(f":{zookeeper_session.port}", f":{relay.port}"))
        client.ping()
        step = scene(client, connect(url), size)
        counts = []
        # A ping or a background renewal may fall into a round, which shows only in a small count.
        for _ in range(3 if BOUNDS["bytes"][scene.__name__] < 2 else 1):
            before = relay.bytes
            step()
            counts.append(relay.bytes - before)
        return min(counts)

    with Relay(zookeeper_session.port) as relay:
        yield lambda scene: bytes_of(scene, 10 * USUAL_SIZE) / bytes_of(scene, USUAL_SIZE)


def all_holders_of_one_client(client, others, size):
    return lambda: [client.semaphore("pool", size).acquire() for _ in range(size)]


def all_members(client, others, size):
    return lambda: [client.group("fleet").join() for _ in range(size)]


def one_more_holder(client, others, size):
    for _ in range(size):
        others.semaphore("pool", size + 1).acquire()
    return client.semaphore("pool", size + 1).acquire


def one_more_member(client, others, size):
    for _ in range(size):
        others.group("fleet").join()
    return client.group("fleet").join


def renewal_of_a_holder(client, others, size):
    lease = one_more_holder(client, others, size)()
    lease.extend(29)
    return lambda: lease.extend(29)


@pytest.mark.parametrize("scene", BOUNDS["bytes"])
def test_bytes_grow_no_more_than_the_table_says(growth_of, scene):
    assert 0.5 < growth_of(globals()[scene]) <= BOUNDS["bytes"][scene]


def test_a_renewal_waits_behind_one_piece_of_a_large_call(zookeeper_url, connect, monkeypatch):
    client = connect(f"{zookeeper_url}?{LONG}")
    opened = client.cell("ledger").open(client.lock("ledger").acquire())
    session = session_of(client)
    exchange = session.exchange
    batches = []

    def count(requests, done):
        batches.append(len(requests))
        exchange(requests, done)

    monkeypatch.setattr(session, "exchange", count)
    entries = {f"key {number}": b"%d" % number for number in range(2000)}
    opened.put(changes=[Change(*entry) for entry in entries.items()])
    assert client.cell("ledger").read().entries == entries
    assert opened.entries(list(entries)) == entries
    for _ in range(600):
        client.group("fleet").join()
    assert len(client.group("fleet").members()) == 600
    assert client.cell("ledger").drop()
    assert max(batches) <= BOUNDS["requests_at_once"]


def test_a_read_may_outlast_the_patience_while_its_pieces_are_answered(zookeeper_url, connect, monkeypatch):
    writer = connect(zookeeper_url)
    entries = {f"key {number}": b"" for number in range(60)}
    writer.cell("ledger").open(writer.lock("ledger").acquire()).put(changes=[Change(*item) for item in entries.items()])
    reader = connect(zookeeper_url, patience_s=2)
    reader.ping()
    session = session_of(reader)
    exchange = session.exchange

    def delay(requests, done):
        exchange(requests, lambda replies: (time.sleep(0.05), done(replies)))

    monkeypatch.setattr(session, "exchange", delay)
    monkeypatch.setattr("holdfast.engines.zookeeper.pieces.FIRST_PIECE", 1)
    monkeypatch.setattr("holdfast.engines.zookeeper.pieces.LARGEST_PIECE", 1)
    assert reader.cell("ledger").read().entries == entries
