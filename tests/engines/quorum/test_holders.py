"""Holders and waiters on a quorum that are killed or paused."""

from __future__ import annotations

import select
import signal
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import holdfast
from holdfast import LeaseLost, StaleToken
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import QuorumServers
from tests.support.least_privilege import as_user, make_redis_user, writes_and_wakes
from tests.support.observer import Observer
from tests.support.peer import Peer

pytestmark = pytest.mark.live

Connect = Callable[..., Any]
StartPeer = Callable[..., Peer]


@pytest.fixture
def looker(quorum_url: str) -> Iterator[Observer]:
    looker = Observer(quorum_url)
    yield looker
    looker.close()


def test_the_user_of_the_guide_to_least_privilege_can_take_write_and_wait(
    quorum_url: str, quorum_session: QuorumServers
) -> None:
    make_redis_user(quorum_session.servers, "a quorum")
    url = as_user(quorum_url, "app:s3cret")
    with holdfast.connect(url) as one, holdfast.connect(url) as other:
        writes_and_wakes(one, other)


@pytest.mark.quick_on("aio")
def test_after_a_killed_holder_the_next_enters_when_its_lease_ends(
    quorum_url: str, looker: Observer, connect: Connect, start_peer: StartPeer
) -> None:
    holder = start_peer(quorum_url)
    token = holder.do("acquire", "x", 1.0)
    holder.signal(signal.SIGKILL)
    lease = connect(quorum_url).lock("x").acquire(timeout_s=60)
    assert lease.token > token
    assert looker.holders("x") == [lease.token]
    lease.release()


def test_a_killed_waiter_holds_nobody_up(
    quorum_url: str, looker: Observer, connect: Connect, start_peer: StartPeer
) -> None:
    client, waiter = connect(quorum_url), start_peer(quorum_url)
    lease = client.lock("x", ttl_s=10.0).acquire()
    waiter.order("acquire", "x", 10.0)
    eventually(lambda: looker.waiters("x") == 1)
    waiter.signal(signal.SIGKILL)
    lease.release()
    client.lock("x", ttl_s=10.0).acquire(timeout_s=20).release()  # the dead one is no obstacle


@pytest.mark.quick_on("aio")
def test_a_holder_paused_past_its_lease_is_told_and_refused_by_the_cell(
    quorum_url: str, looker: Observer, connect: Connect, start_peer: StartPeer
) -> None:
    paused = start_peer(quorum_url)
    token = paused.write("x", 1.0, "ledger", "first")
    paused.signal(signal.SIGSTOP)
    client = connect(quorum_url)
    lease = client.lock("x").acquire(timeout_s=60)
    opened = client.cell("ledger").open(lease)
    assert (opened.value, lease.token > token) == (b"first", True)
    paused.signal(signal.SIGCONT)
    with pytest.raises(StaleToken):
        paused.do("put", "written in the past")
    opened.put(b"second")
    assert paused.do("wait_lost", 60.0)
    with pytest.raises(LeaseLost):
        paused.do("release")
    assert looker.cell("ledger").value == b"second"
    assert looker.holders("x") == [lease.token]
    lease.release()


@pytest.mark.quick_on("aio")
def test_many_processes_take_turns_with_rising_tokens_and_nobody_beside_them(
    quorum_url: str, connect: Connect, start_peer: StartPeer
) -> None:
    peers: dict[Any, Peer] = {one.process.stdout: one for one in (start_peer(quorum_url) for _ in range(4))}
    client = connect(quorum_url)
    tokens: list[int] = []
    for _ in range(5):
        for one in peers.values():
            one.order("acquire", "x", 60.0)
        waiting = dict(peers)
        while waiting:
            entered, _, _ = select.select(list(waiting), [], [], 60)
            assert len(entered) == 1, "nobody, or two at once"
            one = waiting.pop(entered[0])
            tokens.append(one.answer())
            client.lock("y").acquire(timeout_s=60).release()  # time for another to come in wrongly
            assert not select.select(list(waiting), [], [], 0)[0]
            one.do("release")
    assert tokens == sorted(set(tokens))
