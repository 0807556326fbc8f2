"""Holders and waiters that are killed, paused, deadlocked or forked. What only one engine does is in its folder."""

import gc
import os
import signal
import threading
from collections.abc import Callable
from typing import Any

import pytest

import holdfast
from holdfast import LeaseLost, StaleToken
from holdfast.lab.servers import eventually
from tests.support.observer import Observer
from tests.support.pauses import pause
from tests.support.peer import Peer
from tests.support.sites import DOCUMENTS, Site, on, site_of
from tests.support.zookeeper_live import Waiter

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]
type StartPeer = Callable[..., Peer]

SERVERS = ("redis", "quorum", "postgres", "etcd", "zookeeper", *DOCUMENTS)
"""SQLite notices a killed process at once, which its own tests require."""


@pytest.fixture
def site(request: pytest.FixtureRequest) -> Site:
    return site_of(request.param, request.getfixturevalue(f"{request.param}_url"))


@pytest.fixture
def look(site: Site, observer: Callable[[str], Observer]) -> Observer:
    return observer(site.url)


@on(*SERVERS)
def test_after_a_killed_holder_the_next_enters_when_its_lease_ends(
    site: Site, look: Observer, connect: Connect, start_peer: StartPeer
) -> None:
    holder = start_peer(site.short_url)
    token = holder.do("acquire", "x", site.short_s)
    holder.signal(signal.SIGKILL)
    lease = connect(site.url).lock("x").acquire(timeout_s=site.wait_s)
    assert lease.token > token
    assert look.holders("x") == [lease.token]
    lease.release()


def start_waiter(site: Site, look: Observer, start_peer: StartPeer) -> Peer:
    """Return a process that waits for the lock ``x`` with a short lease."""
    waiter = start_peer(site.short_url)
    waiter.order("acquire", "x", site.short_s)
    eventually(lambda: look.waiters("x") == 1)
    return waiter


@pytest.mark.quick_on("aio")
@on("redis", "postgres")  # a quorum passes a dead waiter sooner, which its own test requires
def test_a_killed_waiter_does_not_keep_a_later_client_out(
    site: Site, look: Observer, connect: Connect, start_peer: StartPeer
) -> None:
    client = connect(site.url)
    holder = client.lock("x").acquire()
    start_waiter(site, look, start_peer).signal(signal.SIGKILL)
    holder.release()
    client.lock("x").acquire(timeout_s=20).release()


@pytest.mark.quick_on("aio")
@on("etcd", "zookeeper", *DOCUMENTS)
def test_a_killed_waiter_holds_up_those_behind_it_only_until_its_lease_ends(
    site: Site, look: Observer, connect: Connect, start_peer: StartPeer
) -> None:
    holder = connect(site.url).lock("x", **site.long).acquire()
    victim = start_waiter(site, look, start_peer)
    behind = Waiter(look, connect(site.url), **site.long)
    victim.signal(signal.SIGKILL)
    holder.release()
    assert behind.entered().token > holder.token
    behind.lease.release()
    assert look.claims("x") == ()


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("has_written", [False, True], ids=["the next has opened", "the next has written"])
@on("sqlite", *SERVERS)
def test_a_holder_paused_past_its_lease_is_told_and_refused_by_the_cell(
    site: Site, look: Observer, connect: Connect, start_peer: StartPeer, has_written: bool
) -> None:
    paused = start_peer(site.short_url)
    token = paused.write("x", site.short_s, "ledger", "first")
    pause(paused.process, site.url)
    client = connect(site.url)
    lease = client.lock("x", **site.long).acquire(timeout_s=site.wait_s)
    assert lease.token > token
    opened = client.cell("ledger").open(lease)
    assert opened.value == b"first"
    if has_written:
        opened.put(b"second")
    paused.signal(signal.SIGCONT)
    if has_written:  # otherwise the put is the first thing that the holder does
        assert paused.do("state") == "LOST", "by its own clock, before it has heard of anybody"
    with pytest.raises(StaleToken):
        paused.do("put", "written in the past")
    if not has_written:
        opened.put(b"second")
    assert paused.do("wait_lost", 60.0)
    assert paused.do("state") == "LOST"
    with pytest.raises(LeaseLost):
        paused.do("ensure_held")
    with pytest.raises(LeaseLost):
        paused.do("release")
    assert look.cell("ledger").value == client.cell("ledger").read().value == b"second"
    assert look.holders("x") == [lease.token]
    lease.release()


@pytest.mark.quick_on("aio")
@on("sqlite", "redis")
def test_a_deadlocked_holder_loses_its_lease_after_max_hold_s(site: Site, connect: Connect) -> None:
    client = connect(site.url)
    lost = threading.Event()
    stuck = client.lock("x", max_hold_s=0.5, **site.long).acquire()
    stuck.on_lost(lost.set)
    entered = client.lock("x", **site.long).acquire(timeout_s=20)
    assert entered.token > stuck.token
    assert lost.wait(60)
    assert stuck.state == "LOST"
    with pytest.raises(LeaseLost, match="max_hold_s"):
        stuck.release()
    entered.release()


@on("sqlite", "redis")
def test_a_lock_whose_thread_has_ended_stays_taken_until_another_thread_releases_it(
    site: Site, look: Observer, connect: Connect
) -> None:
    lock = connect(site.url).lock("x")
    thread = threading.Thread(target=lock.acquire)
    thread.start()
    thread.join()
    gc.collect()
    assert connect(site.url).lock("x").try_acquire() is None
    lock.release()
    assert not look.claims("x")


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
@pytest.mark.parametrize("site", ["etcd", "zookeeper"], ids="on {}".format, indirect=True)
def test_a_forked_child_holds_nothing_and_disturbs_nobody(site: Site, look: Observer) -> None:
    client = holdfast.connect(site.url)
    with client.lock("x") as lease:
        waiter = Waiter(look, client)
        child = os.fork()
        if not child:
            exit_code = 1
            try:
                with holdfast.connect(site.url) as own:
                    exit_code = 0 if not lease.is_held and own.lock("x").try_acquire() is None else 2
            finally:
                os._exit(exit_code)
        assert os.waitpid(child, 0)[1] == 0
        assert look.holders("x") == [lease.token]
    assert waiter.entered().token > lease.token
    waiter.lease.release()
    client.close()
