"""`get_or_fill` of a cache computes its value while the key's servers are down."""

import asyncio
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import replace
from itertools import count
from unittest.mock import Mock

import pytest
import redis

import holdfast
from holdfast import Misuse, OutcomeUnknown, ShardedStore, Unavailable, aio
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from holdfast.store.client import down_nodes
from tests.support.store_live import open_store

pytestmark = pytest.mark.live

FAILURES = Unavailable, OutcomeUnknown
WAITERS = 4


class Servers:
    """Two servers that fail together: they are ``killed`` or ``frozen``."""

    def __init__(self, servers, fault):
        self.all = servers
        self.urls = [server.url for server in servers]
        self.fault = fault

    def fail(self):
        for server in self.all:
            server.kill() if self.fault == "killed" else server.pause()

    def come_back(self):
        for server in self.all:
            server.start() if self.fault == "killed" else server.resume()

    def hold(self, text):
        """Return whether any key of any server has ``text`` in its name or its value, as a record or a hint would."""
        for url in self.urls:
            with redis.Redis.from_url(url) as server:
                server.config_set("rdbcompression", "no")
                if any(text in key + (server.dump(key) or b"") for key in server.scan_iter()):
                    return True
        return False


class HeldFill:
    """A fill that returns the number of its call. The first call waits for `may_end`, and then raises any ``error``."""

    def __init__(self, error=None):
        self.numbers = count(1)
        self.has_begun = threading.Event()
        self.may_end = threading.Event()
        self.error = error

    def __call__(self):
        number = next(self.numbers)
        if number == 1:
            self.has_begun.set()
            assert self.may_end.wait(60)
            if self.error:
                raise self.error
        return b"fill %d" % number


class Scene:
    """A cache of either API on `Servers`, and threads that ask it for one key."""

    def __init__(self, api, servers, stack, **options):
        self.api = api
        self.servers = servers
        self.cache = open_store(api, servers.urls, **{"preset": "cache", "within_s": 30, **options})
        stack.callback(self.cache.close)
        self.threads = stack.enter_context(ThreadPoolExecutor(WAITERS + 1))
        self.store = self.cache if api == "sync" else self.cache._inner
        self.running = self.cache._open()

    def ask(self, function, **options):
        fill = function if self.api == "sync" else lambda: asyncio.to_thread(function)
        return self.cache.get_or_fill("k", fill, wait_s=600, **options)

    def set_options(self, **options):
        self.running.options = replace(self.running.options, **options)

    def fail(self):
        """Make the servers fail. Only now is the timeout short, so that a busy machine cannot fake an outage."""
        self.servers.fail()
        self.set_options(within_s=0.5)

    def begin_outage(self):
        self.fail()
        assert self.ask(lambda: b"fill 0") == b"fill 0"
        # A pause of this process can end a call before it has tried both servers.
        eventually(lambda: len(self.running.outages.down_since) == 2 or not self.ask(lambda: b"fill 0"))

    def begin_fill(self, fill):
        call = self.threads.submit(self.ask, fill)
        assert fill.has_begun.wait(60)
        return call

    def add_waiters_and_end(self, fill):
        """Return the results of callers that arrive while the first call of ``fill`` runs."""
        calls = [self.threads.submit(self.ask, fill) for _ in range(WAITERS)]
        eventually(lambda: self.running.flights._locks[b"k"].users == WAITERS + 1)
        fill.may_end.set()
        return [call.result() for call in calls]

    def wait_until_stored(self):
        self.set_options(within_s=30)
        eventually(lambda: self.ask(lambda: b"stored") and self.servers.hold(b"stored"))


@pytest.fixture
def stack():
    with ExitStack() as stack:
        yield stack


@pytest.fixture(params=["killed", "frozen"])
def servers(request, stack, tmp_path_factory):
    return Servers([stack.enter_context(RedisServer(tmp_path_factory.mktemp("redis"))) for _ in "ab"], request.param)


only_killed = pytest.mark.parametrize("servers", ["killed"], indirect=True)


@pytest.fixture
def scene(api_name, servers, stack):
    return Scene(api_name, servers, stack)


def test_waiters_share_one_fill_that_is_never_stored_and_do_not_wait_for_the_servers(scene, monkeypatch, caplog):
    scene.begin_outage()
    assert "get_or_fill computes values without storing them" in caplog.text
    with monkeypatch.context() as patch:
        for name in ("_run", "_run_update"):
            patch.setattr(type(scene.store), name, Mock(side_effect=AssertionError("the servers were asked")))
        fill = HeldFill()
        first = scene.begin_fill(fill)
        assert scene.add_waiters_and_end(fill) == [b"fill 1"] * WAITERS
        assert first.result() == b"fill 1"
        assert scene.ask(fill) == b"fill 2"
    scene.servers.come_back()
    scene.wait_until_stored()
    assert not scene.servers.hold(b"fill ")


def test_a_cache_without_maintenance_notices_that_its_servers_are_back(api_name, servers, stack):
    scene = Scene(api_name, servers, stack, keep=False)
    scene.begin_outage()
    servers.come_back()
    scene.wait_until_stored()


def test_an_outage_that_begins_during_the_fill_does_not_lose_its_value(scene):
    fill = HeldFill()
    first = scene.begin_fill(fill)
    scene.fail()
    # Another process may have deleted the key before the servers failed, so later callers need a later fill.
    assert scene.add_waiters_and_end(fill) == [b"fill 2"] * WAITERS
    assert first.result() == b"fill 1"
    scene.servers.come_back()
    scene.wait_until_stored()
    assert not scene.servers.hold(b"fill ")


@only_killed
@pytest.mark.parametrize("delete", [lambda cache: cache.delete("k"), lambda cache: cache.delete_many(["k"])])
def test_a_caller_that_arrives_after_a_failed_deletion_gets_a_later_fill(scene, delete):
    scene.begin_outage()
    fill = HeldFill()
    first = scene.begin_fill(fill)
    with pytest.raises(FAILURES):
        delete(scene.cache)
    assert scene.add_waiters_and_end(fill) == [b"fill 2"] * WAITERS
    assert first.result() == b"fill 1"


def test_a_caller_that_arrives_after_an_unnoticed_return_gets_a_later_fill(api_name, servers, stack, monkeypatch):
    monkeypatch.setattr(down_nodes, "TRIAL_EVERY_S", 600)
    scene = Scene(api_name, servers, stack, keep=False)
    scene.begin_outage()
    scene.set_options(within_s=30, try_s=30)
    fill = HeldFill()
    first = scene.begin_fill(fill)
    servers.come_back()
    with ShardedStore.cache(servers.urls, within_s=30, keep=False) as other:
        other.delete("k")
    assert scene.add_waiters_and_end(fill) == [b"fill 2"] * WAITERS
    assert first.result() == b"fill 1"
    assert not servers.hold(b"fill 1")


@only_killed
def test_the_error_of_a_fill_reaches_its_caller_and_a_waiter_takes_over(scene):
    scene.begin_outage()
    fill = HeldFill(Unavailable("the database is down"))
    first = scene.begin_fill(fill)
    assert scene.add_waiters_and_end(fill) == [b"fill 2"] * WAITERS
    with pytest.raises(Unavailable, match="the database is down"):
        first.result()


@only_killed
def test_a_fill_is_not_repeated_if_it_raises_unavailable_in_a_healthy_cache(scene):
    fill = Mock(side_effect=[Unavailable("the database is down"), b"again"])
    with pytest.raises(Unavailable, match="the database is down"):
        scene.ask(fill)


def test_a_waiter_takes_over_from_a_cancelled_fill(servers):
    fills = asyncio.Queue()

    async def fill():
        fills.put_nowait(result := asyncio.get_running_loop().create_future())
        return await result

    async def main():
        async with asyncio.timeout(60), aio.ShardedStore.cache(servers.urls, within_s=1) as cache:
            running = await cache._open()
            servers.fail()
            first = asyncio.create_task(cache.get_or_fill("k", fill))
            await fills.get()
            waiters = [asyncio.create_task(cache.get_or_fill("k", fill, wait_s=600)) for _ in range(WAITERS)]
            while running.flights._locks[b"k"].users <= WAITERS:  # noqa: ASYNC110
                await asyncio.sleep(0.01)
            first.cancel()
            (await fills.get()).set_result(b"second")
            assert await asyncio.gather(*waiters) == [b"second"] * WAITERS
            assert first.cancelled()
            assert not running.flights._locks

    asyncio.run(main())


@only_killed
def test_an_outage_hides_no_misuse_and_takes_no_lock(scene, monkeypatch):
    scene.begin_outage()
    with pytest.raises(Misuse, match="must be bytes"):
        scene.ask(lambda: "text")
    with pytest.raises(Misuse, match="ttl_s must be"):
        scene.ask(lambda: b"v", ttl_s=0)
    hf = (holdfast if scene.api == "sync" else aio).connect("memory://")
    monkeypatch.setattr(type(hf), "lock", Mock(side_effect=AssertionError("the lock was used")))
    assert scene.ask(lambda: b"v", lock=hf) == b"v"


@pytest.mark.slow
@only_killed
def test_keys_with_a_live_server_are_still_cached(api_name, servers, stack, tmp_path):
    live = stack.enter_context(RedisServer(tmp_path))
    cache = open_store(api_name, [*servers.urls, live.url], preset="cache", within_s=5)
    stack.callback(cache.close)
    map = cache.map()
    (survivor,) = (name for name, server in map.servers.items() if server.url == live.url)
    by_survival = {survivor in map.sets(map.partition(b"%d" % n))[0]: b"%d" % n for n in range(50)}
    servers.fail()
    fill = HeldFill()
    fill.may_end.set()
    function = fill if api_name == "sync" else lambda: asyncio.to_thread(fill)
    values = [cache.get_or_fill(by_survival[survives], function) for survives in (False, True, False, True)]
    assert values == [b"fill 1", b"fill 2", b"fill 3", b"fill 2"]


@pytest.mark.slow
@only_killed
def test_a_strict_store_still_raises(api_name, servers, stack):
    urls = [f"sqlite:///{servers.all[0].folder}/third.db", *servers.urls]
    scene = Scene(api_name, Mock(urls=urls, fail=servers.fail), stack, preset="")
    scene.fail()
    fill = Mock()
    for _ in range(2):
        with pytest.raises(Unavailable):
            scene.ask(fill)
    fill.assert_not_called()
