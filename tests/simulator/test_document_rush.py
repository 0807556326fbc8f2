"""A lock on a document store serves on at twice its rate, and keeps an ordinary queue in order. Time is virtual."""

import contextlib
import itertools

import pytest

from holdfast.errors import AcquireTimeout, Unavailable
from simulator.backends import documents
from simulator.backends.documents_server import Features, Slowness
from simulator.environment import Environment
from simulator.host import Host
from simulator.recovery.run import plan_of
from simulator.recovery.scene import JITTER, Scene, Stream
from simulator.simulation import quiet
from simulator.workloads.application import SimulatedClient

CLIENTS = 4
WATCHES = Features("time", waits=False, watches=True)
POLLS = Features("rough_time", waits=False, watches=False)


class Shop:
    """Clients that share one lock."""

    def __init__(self, round_trip_s):
        stream = Stream("main", "lock", "wait", timeout_s=0, shares=(1,) * CLIENTS, per_s=None)
        scene = Scene(1, round_trip_s, ttl_s=15.0, patience_s=None, trigger=None, streams=(stream,))
        environment = Environment(plan_of(scene), one_connection=False)
        for (route,) in (*environment.request_routes, *environment.reply_routes):
            route.base_s = round_trip_s / 2
            route.slowest = JITTER
        backend = documents.Documents(environment)
        self.scheduler = environment.scheduler
        self.hosts = [Host(environment, backend, index, environment.host_clocks[index]) for index in range(CLIENTS)]
        self.served = []
        self.errors = set()

    def advance(self, by_s):
        until = self.scheduler.now + by_s
        self.scheduler.at(until, None, lambda _: None)  # time passes only while something is planned
        self.scheduler.run(until)

    async def buy(self, host, number=0, *, timeout_s=None, hold_s=0.001):
        try:
            lease = await SimulatedClient(host).lock("stock", timeout_s=timeout_s, ttl_s=15).acquire()
        except (AcquireTimeout, Unavailable) as error:
            self.errors.add(type(error))
        else:
            self.served.append(number)
            await host.runtime.sleep(hold_s)
            await lease.release()

    def calm_per_s(self):
        async def keep_buying(host):
            while self.scheduler.now < 3:
                await self.buy(host)

        for host in 2 * self.hosts:
            host.runtime.spawn(keep_buying(host), "buyer")
        self.advance(3)
        return len(self.served) / 3

    def let_arrive(self, hosts, count, *, per_s, timeout_s):
        self.served.clear()
        self.errors.clear()
        for number, host in zip(range(count), itertools.cycle(hosts)):
            host.runtime.spawn(self.buy(host, number, timeout_s=timeout_s), "buyer")
            self.advance(1 / per_s)


@pytest.fixture
def open_shop(monkeypatch):
    def open_shop(features, round_trip_s, write_s=0.0):
        monkeypatch.setattr(documents, "features_of", lambda plan: features)
        monkeypatch.setattr(documents, "slowness_of", lambda plan: Slowness(write_s))
        shop = Shop(round_trip_s)
        for host in shop.hosts:
            host.start()
            stack.callback(host.kill)
        return shop

    with quiet(), contextlib.ExitStack() as stack:
        yield open_shop


@pytest.mark.parametrize(
    ("features", "round_trip_s", "write_s"),
    [(WATCHES, 0.002, 0.008), (WATCHES, 0.02, 0.0), (WATCHES, 0.06, 0.0), (POLLS, 0.02, 0.0)],
    ids=["near", "distant", "very distant", "polled"],
)
def test_at_twice_its_rate_a_lock_keeps_half_of_that_rate(open_shop, features, round_trip_s, write_s):
    shop = open_shop(features, round_trip_s, write_s)
    per_s = 2 * shop.calm_per_s()
    timeout_s = 52 / per_s  # so many wait
    shop.let_arrive(shop.hosts, 260, per_s=per_s, timeout_s=timeout_s)  # until the clients notice, writes may starve
    shop.let_arrive(shop.hosts, 200, per_s=per_s, timeout_s=timeout_s)
    assert len(shop.served) >= 200 / 4
    assert shop.errors == {AcquireTimeout}


def test_a_large_client_and_a_small_one_take_turns_and_each_keeps_its_order(open_shop):
    shop = open_shop(WATCHES, round_trip_s=0.01)
    holder, large, small, _ = shop.hosts
    holder.runtime.spawn(shop.buy(holder, hold_s=13), "holder")
    shop.advance(1)
    shop.let_arrive([large, large, large, small], 60, per_s=5, timeout_s=15)
    shop.advance(15)
    of_small = [*range(3, 60, 4)]
    assert [number for number in shop.served if number in of_small] == of_small
    assert [number for number in shop.served if number not in of_small] == sorted({*range(60)} - {*of_small})
    assert 13 <= sum(number in of_small for number in shop.served[:30]) <= 15
