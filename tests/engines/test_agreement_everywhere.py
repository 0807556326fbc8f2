"""Clients and real engines agree: all who fit are admitted, members come back, and a lease is attached once."""

import threading
from collections.abc import Callable
from typing import Any

import pytest

import holdfast
from holdfast.engines import engine_for
from holdfast.lab.servers import eventually
from holdfast.model import UNBOUNDED, Turnstile
from tests.support.herd import as_many_clients
from tests.support.observer import Observer

pytestmark = pytest.mark.live

HOUR_S = 3600.0
"""A TTL with which no renewal comes to help while a test runs."""

type Connect = Callable[..., Any]


@pytest.fixture(params=["sqlite", "redis", "etcd", "postgres"])
def url(request: pytest.FixtureRequest) -> str:
    return str(request.getfixturevalue(f"{request.param}_url"))


@pytest.mark.quick_on("etcd")
def test_all_readers_are_admitted_when_the_writer_leaves(url: str, observer: Callable[[str], Observer]) -> None:
    leases: list[Any] = []
    with holdfast.connect(url) as hf, as_many_clients():
        lock = hf.rwlock("x", ttl_s=HOUR_S)
        readers = [threading.Thread(target=lambda: leases.append(lock.read().acquire())) for _ in range(130)]
        with lock.write():
            for reader in readers:
                reader.start()
            look = observer(url)
            eventually(lambda: look.waiters("x", "rwlock") == len(readers))
        eventually(lambda: len(leases) == len(readers))


@pytest.mark.quick_on("redis")
def test_a_waiter_gets_a_dead_holders_lock_after_the_waiter_ahead_has_given_up(
    url: str, observer: Callable[[str], Observer]
) -> None:
    look, got = observer(url), list[Any]()
    with holdfast.connect(url) as hf, holdfast.connect(url) as impatient:

        def give_up() -> None:
            with pytest.raises(holdfast.Misuse, match="closed"):
                impatient.lock("x", ttl_s=HOUR_S).acquire()

        holder = hf.lock("x", ttl_s=3).acquire()
        threads = [
            threading.Thread(target=give_up),
            threading.Thread(target=lambda: got.append(hf.lock("x", ttl_s=HOUR_S).acquire())),
        ]
        for waiters, thread in enumerate(threads, 1):
            thread.start()
            eventually(lambda waiters=waiters: look.waiters("x") == waiters)
        impatient.close()
        holder.detach()
        eventually(lambda: got)


@pytest.mark.quick_on("etcd")
def test_an_evicted_member_comes_back_until_it_is_released(url: str, connect: Connect) -> None:
    hf, engine = connect(url), engine_for(url)
    membership = hf.group("g").join(b"web", 3)
    (first,) = hf.group("g").members()
    link = engine.blocking_link()
    link.call(engine.leave(Turnstile("group", "g", UNBOUNDED, announces=True), first.id, True), 30.0)
    link.close()
    eventually(lambda: membership.token > first.token)
    assert [member.payload for member in hf.group("g").members()] == [b"web"]
    membership.release()
    assert hf.group("g").members() == []


@pytest.mark.quick_on("aio")
def test_a_text_that_is_delivered_twice_gives_one_holder(
    url: str, connect: Connect, observer: Callable[[str], Observer]
) -> None:
    web, worker, other = connect(url), connect(url), connect(url)
    text = web.lock("x", ttl_s=HOUR_S).acquire().detach()
    lease = worker.attach(text)
    for again in (other, worker):
        with pytest.raises(holdfast.LeaseLost, match="attached before"):
            again.attach(text)
    lease = other.attach(lease.detach())
    assert (lease.state, observer(url).holders("x")) == ("HELD", [lease.token])
    lease.release()
    with pytest.raises(holdfast.LeaseLost):
        worker.attach(text)
    assert web.lock("x").try_acquire() is not None
