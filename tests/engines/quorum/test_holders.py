"""Holders and waiters on a quorum: a user with few rights, a killed waiter, and many processes."""

import select
import signal
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import holdfast
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import QuorumServers
from tests.support.least_privilege import as_user, make_redis_user, writes_and_wakes
from tests.support.observer import Observer
from tests.support.peer import Peer

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]
type StartPeer = Callable[..., Peer]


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
def test_many_processes_hold_the_lock_one_at_a_time_with_rising_tokens(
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
