"""Connections to Redis break, or go silent, while clients hold a lock or wait for it."""

import asyncio
import signal
import threading
from collections.abc import Callable
from typing import Any

import pytest

import holdfast
from holdfast import LeaseLost, Unavailable, aio
from holdfast.hooks import Event
from holdfast.lab.proxy import TcpProxy, existing, listening
from holdfast.lab.servers import eventually
from tests.support.client_control import set_patience
from tests.support.redis_live import LiveRedis, Waiter, gone, in_doubt, renewed

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]


@pytest.mark.quick_on("aio")
def test_a_lease_is_unsure_while_the_server_is_silent_and_held_again_if_it_answers_in_time(
    server: LiveRedis, proxy: TcpProxy, connect: Connect
) -> None:
    steps: list[Event] = []
    client = connect(proxy.url, hooks=[steps.append])
    lease = client.lock("x", ttl_s=60.0).acquire()
    proxy.silence()
    in_doubt(lease, client, proxy)
    lease.ensure_held()
    assert lease.remaining_s > 0
    proxy.heal()
    renewed(lease, client)
    assert lease.state == "HELD"
    assert server.holders("x") == [lease.token]
    lease.release()
    kinds = [step.kind for step in steps if step.kind != "renewed"]
    assert kinds == ["held", "unsure", "released"]


def test_the_body_of_async_with_is_cancelled_when_the_lease_is_lost_to_silence(
    server: LiveRedis, proxy: TcpProxy
) -> None:
    reached: list[str] = []

    async def body(client: Any) -> None:
        async with client.lock("x", ttl_s=0.6):
            proxy.silence()
            try:
                await asyncio.sleep(100)
            except asyncio.CancelledError:
                reached.append("cancelled")
                raise

    async def main() -> None:
        async with aio.connect(proxy.url) as client:
            with pytest.raises(LeaseLost):
                await body(client)
            task = asyncio.current_task()
            assert task is not None
            assert task.cancelling() == 0
            proxy.heal()

    asyncio.run(main())
    assert reached == ["cancelled"]
    gone(server, "x")


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("which", ["signals", "everything"])
def test_a_hand_over_arrives_at_once_after_connections_were_reset_while_waiting(
    server: LiveRedis, proxy: TcpProxy, connect: Connect, which: str
) -> None:
    holder = connect(server.url).lock("x", ttl_s=90.0).acquire()
    waiter = Waiter(server, connect(proxy.url), ttl_s=90.0)  # its own renewal would come after 30 s
    eventually(lambda: any(connection.carries_signals for connection in proxy.connections))
    eventually(lambda: server.client.pubsub_channels("holdfast:*"))
    if which == "signals":
        proxy.cut(listening)
    else:
        proxy.cut()
    holder.release()
    assert waiter.entered().token > holder.token
    waiter.lease.release()
    assert server.claims("x") == ()


@pytest.mark.quick_on("aio")
def test_a_hand_over_signalled_while_disconnected_is_found_on_coming_back(
    server: LiveRedis, proxy: TcpProxy, connect: Connect
) -> None:
    holder = connect(server.url).lock("x", ttl_s=90.0).acquire()
    waiter = Waiter(server, connect(proxy.url), ttl_s=90.0)
    eventually(lambda: server.client.pubsub_channels("holdfast:*"))
    proxy.silence()  # the next connection does not come through either
    proxy.cut()
    holder.release()
    eventually(lambda: server.holders("x") != [])
    proxy.heal()
    assert waiter.entered().token > holder.token
    waiter.lease.release()


def test_a_waiter_cut_off_past_its_lease_queues_again_and_gets_its_turn(
    server: LiveRedis, proxy: TcpProxy, connect: Connect
) -> None:
    holder = connect(server.url).lock("x", ttl_s=60.0).acquire()
    waiter = Waiter(server, connect(proxy.url), ttl_s=3.0)
    proxy.silence()
    eventually(lambda: server.waiters("x") == 0)
    proxy.heal()
    eventually(lambda: server.waiters("x") == 1)
    holder.release()
    assert waiter.entered().token > holder.token
    waiter.lease.release()
    assert server.claims("x") == ()


@pytest.mark.quick_on("aio")
def test_an_acquire_on_a_silent_server_fails_after_its_patience_and_leaves_no_claim(
    server: LiveRedis, proxy: TcpProxy, connect: Connect
) -> None:
    client = connect(proxy.url)
    client.lock("x").acquire().release()
    set_patience(client, 0.5)
    proxy.silence()
    with pytest.raises(Unavailable, match=r"the enter request to redis failed"):
        client.lock("x", ttl_s=30.0).acquire()
    proxy.heal()  # and with that the enter of then is delivered, long after
    gone(server, "x")


@pytest.mark.skipif(not hasattr(signal, "setitimer"), reason="needs a timer that sends signals")
def test_a_stream_of_signals_does_not_postpone_a_timeout(proxy: TcpProxy) -> None:
    """As a profiler in the program sends them. Each one interrupts the system call that waits for a reply."""
    answers_again = threading.Timer(30.0, proxy.heal)
    with holdfast.connect(proxy.url, patience_s=1.0) as client:
        client.lock("x").acquire().release()
        before = signal.signal(signal.SIGALRM, lambda number, frame: None)
        signal.setitimer(signal.ITIMER_REAL, 0.01, 0.01)
        answers_again.start()
        try:
            proxy.silence()
            with pytest.raises(Unavailable, match="the enter request to redis failed"):
                client.lock("x").acquire()
        finally:
            signal.setitimer(signal.ITIMER_REAL, 0.0)
            signal.signal(signal.SIGALRM, before)
            answers_again.cancel()
            proxy.heal()


def test_an_acquire_succeeds_although_idle_connections_have_died_silently(
    server: LiveRedis, proxy: TcpProxy, connect: Connect
) -> None:
    client = connect(proxy.url, patience_s=8.0)
    at_once = threading.Barrier(8)

    def come_and_go(name: str) -> None:
        lease = client.lock(name, ttl_s=60.0).acquire()
        at_once.wait(60)
        lease.release()

    threads = [threading.Thread(target=come_and_go, args=(f"{n}",)) for n in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    proxy.silence(existing)  # as when a NAT between forgets them
    lease = client.lock("x", ttl_s=60.0).acquire()
    assert server.holders("x") == [lease.token]
    lease.release()
    assert server.claims("x") == ()


def test_a_waiter_reconnects_if_its_connection_for_signals_dies_while_it_is_opened(
    server: LiveRedis, proxy: TcpProxy, connect: Connect
) -> None:
    holder = connect(server.url).lock("x", ttl_s=90.0).acquire()
    proxy.hold_back(b"SUBSCRIBE")
    waiter = Waiter(server, connect(proxy.url, patience_s=6.0), ttl_s=90.0)
    assert proxy.happened.wait(60)
    eventually(lambda: server.client.pubsub_channels("holdfast:*"))
    holder.release()
    assert waiter.entered().token > holder.token
    waiter.lease.release()
    assert server.claims("x") == ()


@pytest.mark.quick_on("aio")
def test_a_waiter_without_a_timeout_fails_cleanly_when_an_outage_outlasts_its_lease_and_its_patience(
    server: LiveRedis, proxy: TcpProxy, connect: Connect
) -> None:
    holder = connect(server.url).lock("x", ttl_s=600.0).acquire()
    client = connect(proxy.url)
    lock = client.lock("x", ttl_s=1.0)
    caught: list[Exception] = []

    def wait() -> None:
        try:
            lock.acquire()
        except Exception as error:
            caught.append(error)

    thread = threading.Thread(target=wait)
    thread.start()
    eventually(lambda: server.waiters("x") == 1)
    eventually(lambda: any(connection.carries_signals for connection in proxy.connections))
    set_patience(client, 0.5)
    proxy.silence()
    thread.join(60)
    assert [type(error) for error in caught] == [Unavailable]
    proxy.heal()  # and with that all that was on its way is delivered
    eventually(lambda: server.waiters("x") == 0)
    assert server.holders("x") == [holder.token]
    holder.release()
    lock.acquire(timeout_s=60).release()
    assert server.claims("x") == ()
