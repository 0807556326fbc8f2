"""A sticky lease is released when another client wants the lock, long before a renewal, on every shared engine."""

import itertools
import threading
from collections.abc import Callable, Iterator

import pytest

from holdfast import connect as connected
from holdfast.hooks import Event
from holdfast.lab.servers import eventually
from holdfast.sync import Client, Lock
from tests.support.engines import ON_SESSIONS, SHARED
from tests.support.observer import Observer

pytestmark = pytest.mark.live

TTL_S = 600.0
SESSION_S = 38.0
"""The longest leases that ZooKeeper gives."""

type Connect = Callable[[], Client]


@pytest.fixture(params=SHARED)
def url(request: pytest.FixtureRequest) -> str:
    value = request.getfixturevalue(f"{request.param}_url")
    assert isinstance(value, str)
    return f"{value}?ttl_s={SESSION_S}" if request.param in ON_SESSIONS else value


@pytest.fixture
def events() -> list[Event]:
    """All that happens to leases of `connect`'s clients."""
    return []


@pytest.fixture
def connect(url: str, events: list[Event]) -> Iterator[Connect]:
    clients: list[Client] = []

    def connect() -> Client:
        clients.append(connected(url, hooks=[events.append]))
        return clients[-1]

    yield connect
    for one in clients:
        one.close()


def sticky(client: Client) -> Lock:
    if client.capabilities.ttl_s:  # leases of one length only
        return client.lock("x", sticky=True, timeout_s=60)
    return client.lock("x", ttl_s=TTL_S, sticky=True, timeout_s=60)


def before_any_renewal(events: list[Event], hand_over: Callable[[], None]) -> None:
    """Do this without a lease being renewed, which would say that it is wanted, too. A busy machine may need a few
    tries where leases are short."""

    def at_once() -> bool:
        events.clear()
        hand_over()
        return "renewed" not in [event.kind for event in events]

    eventually(at_once)


@pytest.mark.quick_on("pgbouncer")
def test_who_comes_to_wait_for_a_kept_lease_gets_it_at_once(connect: Connect, events: list[Event]) -> None:
    first, second = sticky(connect()), sticky(connect())

    def take_turns() -> None:
        for lock in (first, second, first, second):
            with lock:
                pass

    before_any_renewal(events, take_turns)


@pytest.mark.quick_on("sentinel")
def test_a_refused_try_makes_a_kept_lease_free(connect: Connect, events: list[Event]) -> None:
    keeper, other = sticky(connect()), sticky(connect())

    def try_until_it_is_free() -> None:
        with keeper:
            pass
        leases = (other.try_acquire() for _ in itertools.count())
        eventually(lambda: next(leases))

    before_any_renewal(events, try_until_it_is_free)


@pytest.mark.quick_on("etcd_three")
def test_who_was_admitted_while_others_wait_keeps_nothing_from_them(
    connect: Connect, events: list[Event], url: str
) -> None:
    first, looker = sticky(connect()), Observer(url)
    others = [sticky(connect()) for _ in range(3)]
    entered: list[Lock] = []

    def take(lock: Lock) -> None:
        with lock:
            entered.append(lock)

    def one_after_the_other() -> None:
        entered.clear()
        waiting = [threading.Thread(target=take, args=(lock,)) for lock in others]
        with first:
            for one in waiting:
                one.start()
            eventually(lambda: looker.waiters("x") == len(waiting))
        for one in waiting:
            one.join()
        assert len(entered) == len(others)

    before_any_renewal(events, one_after_the_other)
    looker.close()
