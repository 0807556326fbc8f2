"""One client holds many locks on etcd, and the cost of each does not grow with their number."""

from collections.abc import Iterator, Sequence, ValuesView
from queue import SimpleQueue
from typing import Any

import pytest

from holdfast.engines import resolve
from holdfast.engines.etcd import checks, turnstile
from holdfast.engines.etcd.calls import AsyncEtcdCalls
from holdfast.engines.etcd.links import EtcdLink
from holdfast.engines.etcd.queue import ClaimQueue, queue_of
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers import eventually
from holdfast.lab.servers.etcd import EtcdServer
from holdfast.model import ADMITTED, Claim, Signal, State, Turnstile

pytestmark = pytest.mark.live

COUNT = 600


class Keeper:
    """Holds so many locks by one link."""

    def __init__(self, url: str) -> None:
        self.engine = resolve(url, "", None)
        self.link: EtcdLink = self.engine.blocking_link()
        self.items = [
            (Turnstile("lock", f"lock{number}", 1), Claim(f"claim{number}", 1, 60.0, self.link.inbox))
            for number in range(COUNT)
        ]
        enters = [self.engine.enter(turnstile, claim, False) for turnstile, claim in self.items]
        assert {reply.state for reply in self.link.call_many(enters, 30.0)} == {State.ADMITTED}

    def renew(self) -> None:
        replies = self.link.call_many(list(self.engine.renew(self.items)), 30.0)
        assert sum(status.state is State.ADMITTED for reply in replies for status in reply.values()) == COUNT


class Walked(dict[Any, Any]):
    """Counts what is looked at as all of it is gone through."""

    steps = 0

    def values(self) -> ValuesView[Any]:
        self.steps += len(self)
        return super().values()


def test_a_round_of_renewals_goes_through_all_claims_once_at_most(etcd_url: str) -> None:
    keeper = Keeper(etcd_url)
    (lease,) = keeper.link.state.leases.values()
    lease.claims = walked = Walked(lease.claims)
    keeper.renew()
    assert walked.steps <= COUNT
    keeper.link.close()


def test_a_round_of_renewals_takes_one_round_trip_although_it_extends_the_lease(
    etcd_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Beside many other callers, each round trip can take seconds."""
    keeper = Keeper(etcd_url)
    (lease,) = keeper.link.state.leases.values()
    lease.end = old_end = lease.end - 30.0
    trips, exchange = [], keeper.link._calls.exchange
    monkeypatch.setattr(
        keeper.link._calls, "exchange", lambda *args, **more: trips.append(1) or exchange(*args, **more)
    )
    keeper.renew()
    assert len(trips) == 1
    assert lease.end >= old_end + 30.0
    keeper.link.close()


@pytest.fixture
def proxy(etcd_session: EtcdServer) -> Iterator[TcpProxy]:
    proxy = TcpProxy(etcd_session.port)
    yield proxy
    proxy.close()


def test_thousands_that_a_broken_connection_left_in_doubt_are_asked_for_together(
    etcd_url: str, proxy: TcpProxy, monkeypatch: pytest.MonkeyPatch
) -> None:
    keeper = Keeper(f"etcd://127.0.0.1:{proxy.port}")
    keeper.link.listen(lambda signal: None, lambda: None)
    keeper.renew()  # from here on each is watched
    watcher = keeper.link.watcher
    assert watcher is not None
    # A watch that etcd has not started when the connection breaks has missed nothing, so nobody would ask.
    # Each new connection replaces the dict of watches, so it is looked up anew each time.
    eventually(lambda: sum(watch.started.done() for watch in list(watcher._watches._watches.values())) == COUNT)
    eventually(lambda: not watcher._checks._pending)
    heard, asked = set[str](), []
    report, exchange = checks.ClaimChecks._report, AsyncEtcdCalls.exchange

    def counted(self: Any, check: Any, *of: Any) -> bool:
        heard.add(check.own.id)
        return report(self, check, *of)

    async def noted(self: AsyncEtcdCalls, requests: Sequence[Any], until: float) -> list[Any]:
        asked.append(requests)
        return await exchange(self, requests, until)

    monkeypatch.setattr(checks.ClaimChecks, "_report", counted)
    monkeypatch.setattr(AsyncEtcdCalls, "exchange", noted)
    proxy.cut()
    eventually(lambda: len(heard) == COUNT)
    assert len(asked) <= COUNT / 4
    keeper.link.close()


def test_a_renewal_reads_no_queue_until_something_has_changed(etcd_url: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Nobody listens, so only renewals can tell."""
    engine = resolve(etcd_url, "", None)
    link, other = engine.blocking_link(), engine.blocking_link()
    locks = {name: Turnstile("lock", name, 1) for name in ("evicted", "waited for", "tried", "waits")}
    claims = {name: Claim(name, 1, 60.0, link.inbox) for name in locks}
    rival = Claim("rival", 1, 60.0, other.inbox)
    other.call(engine.enter(locks["waits"], rival, False), 30.0)
    for name, lock in locks.items():
        link.call(engine.enter(lock, claims[name], False), 30.0)
    reads: list[object] = []
    monkeypatch.setattr(turnstile, "queue_of", lambda *args: reads.append(args) or queue_of(*args))

    def renew(name: str) -> tuple[State, bool, bool]:
        reads.clear()
        (request,) = engine.renew([(locks[name], claims[name])])
        status = link.call(request, 30.0)[name]
        return status.state, status.wanted, bool(reads)

    for name in locks:
        state = State.WAITING if name == "waits" else State.ADMITTED
        assert [renew(name), renew(name)] == [(state, False, False), (state, False, False)]
    other.call(engine.leave(locks["evicted"], "evicted", False), 30.0)
    other.call(engine.enter(locks["waited for"], rival, False), 30.0)
    other.call(engine.enter(locks["tried"], rival, True), 30.0)
    other.call(engine.leave(locks["waits"], "rival", False), 30.0)
    assert renew("evicted") == (State.GONE, False, True)
    for name in ("waited for", "tried", "waits"):
        is_wanted = name != "waits"
        assert [renew(name), renew(name)] == [(State.ADMITTED, is_wanted, True), (State.ADMITTED, is_wanted, False)]
    link.close()
    other.close()


def test_a_waiter_is_watched_although_another_thread_began_to_listen_while_it_entered(
    etcd_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine, lock = resolve(etcd_url, "", None), Turnstile("lock", "x", 1)
    link, check_in_s = engine.blocking_link(), ClaimQueue.check_in_s
    holder, waiter = (Claim(name, 1, 60.0, link.inbox) for name in ("holder", "waiter"))
    signals: SimpleQueue[Signal] = SimpleQueue()

    def listening(*args: Any) -> float:
        link.listen(signals.put, lambda: None)
        return check_in_s(*args)

    monkeypatch.setattr(ClaimQueue, "check_in_s", listening)
    try:
        for claim in (holder, waiter):
            link.call(engine.enter(lock, claim, False), 30.0)
        link.call_many(list(engine.renew([(lock, waiter)])), 30.0)  # as a session does once it listens
        link.call(engine.leave(lock, holder.id, False), 30.0)
        assert signals.get(timeout=30.0) == Signal(ADMITTED, waiter.id)
    finally:
        link.close()
