"""Holders that are killed, paused or deadlocked, or never release their lock."""

from __future__ import annotations

import gc
import signal
import threading
from collections.abc import Callable
from typing import Any

import pytest

from holdfast import LeaseLost, StaleToken
from holdfast.lab.servers import eventually
from tests.support.peer import Peer
from tests.support.redis_live import LiveRedis, gone

pytestmark = pytest.mark.live

Connect = Callable[..., Any]


def test_after_a_killed_holder_the_next_enters_when_its_lease_ends(
    server: LiveRedis, connect: Connect, peer: Callable[[], Peer]
) -> None:
    holder = peer()
    token = holder.do("acquire", "x", 1.0)
    holder.signal(signal.SIGKILL)
    lease = connect(server.url).lock("x").acquire(timeout_s=20)
    assert lease.token > token
    assert server.holders("x") == [lease.token]
    lease.release()


@pytest.mark.quick_on("aio")
def test_a_killed_waiter_holds_nobody_up(server: LiveRedis, connect: Connect, peer: Callable[[], Peer]) -> None:
    client, waiter = connect(server.url), peer()
    lease = client.lock("x").acquire()
    waiter.order("acquire", "x", 0.5)
    eventually(lambda: server.waiters("x") == 1)
    waiter.signal(signal.SIGKILL)
    lease.release()
    client.lock("x").acquire(timeout_s=20).release()


def test_a_holder_paused_past_its_lease_is_told_and_refused_and_the_next_ones_data_stands(
    server: LiveRedis, connect: Connect, peer: Callable[[], Peer]
) -> None:
    paused = peer()
    token = paused.write("x", 1.0, "ledger", "first")
    paused.signal(signal.SIGSTOP)
    client = connect(server.url)
    lease = client.lock("x").acquire(timeout_s=20)
    opened = client.cell("ledger").open(lease)
    assert (opened.value, lease.token > token) == (b"first", True)
    paused.signal(signal.SIGCONT)
    with pytest.raises(StaleToken):
        paused.do("put", "written in the past")
    opened.put(b"second")
    assert paused.do("wait_lost", 60.0)
    assert paused.do("state") == "LOST"
    with pytest.raises(LeaseLost):
        paused.do("ensure_held")
    with pytest.raises(LeaseLost):
        paused.do("release")
    assert server.cell("ledger").value == b"second"
    assert server.holders("x") == [lease.token]
    lease.release()


def test_a_holder_that_wakes_late_knows_it_from_its_own_clock_without_asking_anyone(
    server: LiveRedis, peer: Callable[[], Peer]
) -> None:
    paused = peer()
    paused.do("acquire", "x", 0.5)
    paused.signal(signal.SIGSTOP)
    eventually(lambda: not server.claims("x"))
    server.pause()
    paused.signal(signal.SIGCONT)
    assert paused.do("state") == "LOST"
    with pytest.raises(LeaseLost):
        paused.do("ensure_held")
    server.resume()


@pytest.mark.quick_on("aio")
def test_a_short_pause_costs_nothing(server: LiveRedis, peer: Callable[[], Peer]) -> None:
    paused = peer()
    token = paused.do("acquire", "x", 9.0)
    paused.signal(signal.SIGSTOP)
    eventually(lambda: server.claims("x")[0].remaining_s < 7.8)
    paused.signal(signal.SIGCONT)
    eventually(lambda: server.claims("x")[0].remaining_s > 8.2)
    assert paused.do("state") == "HELD"
    assert server.holders("x") == [token]
    paused.do("release")


@pytest.mark.quick_on("aio")
def test_a_deadlocked_holder_loses_its_lease_after_max_hold_s(server: LiveRedis, connect: Connect) -> None:
    client = connect(server.url)
    lost = threading.Event()
    stuck = client.lock("x", ttl_s=30.0, max_hold_s=0.5).acquire()
    stuck.on_lost(lost.set)
    entered = client.lock("x", ttl_s=30.0).acquire(timeout_s=20)
    assert entered.token > stuck.token
    assert lost.wait(60)
    assert stuck.state == "LOST"
    with pytest.raises(LeaseLost, match="max_hold_s"):
        stuck.release()
    entered.release()


@pytest.mark.quick_on("aio")
def test_a_lock_whose_thread_has_ended_stays_taken_until_another_thread_releases_it(
    server: LiveRedis, connect: Connect
) -> None:
    lock = connect(server.url).lock("x")
    thread = threading.Thread(target=lock.acquire)
    thread.start()
    thread.join()
    gc.collect()
    assert connect(server.url).lock("x").try_acquire() is None
    lock.release()
    gone(server, "x")
