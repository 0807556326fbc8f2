"""The hot paths cost what `record.toml` says: exactly in round trips and commands, and roughly in Python's calls.

A count that has risen is a loss of speed. One that has fallen is a gain, which the record then protects.
"""

import asyncio
import contextlib
import functools
import inspect
import itertools
import sys
import tomllib
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import redis

import holdfast
from bench.common.relay import Relay
from holdfast import aio
from holdfast._util import forks
from tests.support.herd import herd, redis_says
from tests.support.signal_handlers import OURS

RECORD = tomllib.loads(Path(__file__).with_name("record.toml").read_text())

TRIES = 15
"""The least count of so many tries stands. The others may include a first use, a renewal, or a look at the server."""

CALLS_MARGIN = 0.15
"""The share by which calls may differ from the record. An extracted function is a call more, but no slowdown."""

PATHS = {
    "a free lock": {},
    "a new name": {},
    "a sticky lock, again": {"sticky": True},
    "a reentrant lock, inside": {"reentrant": True},
}


@pytest.fixture(autouse=True)
def without_django(monkeypatch):
    """The record is that of a program without Django, which other tests of this process import."""
    monkeypatch.delitem(sys.modules, "django", raising=False)


def expected(recorded):
    """Return what compares equal to the counts that ``recorded`` allows."""
    return {
        kind: pytest.approx(count, rel=CALLS_MARGIN) if kind == "calls" else count for kind, count in recorded.items()
    }


def assert_recorded(section, path, counts):
    allowed = expected(RECORD[section].get(path, {}))
    line = ", ".join(
        f'"{kind}" = {count:g}' if " " in kind else f"{kind} = {count:g}" for kind, count in counts.items()
    )
    assert counts == allowed, (
        "A commit that raises the record says why. "
        f'If this is meant, write it into record.toml: [{section}] "{path}" = {{ {line} }}'
    )


class Calls:
    """Counts the functions of holdfast that begin in this thread, in a ``with`` block."""

    def __init__(self):
        self.count = 0
        self._begun = set()

    def __enter__(self):
        sys.setprofile(self._on_event)

    def __exit__(self, *error):
        sys.setprofile(None)
        self._begun.clear()

    def _on_event(self, frame, event, _):
        code = frame.f_code
        # Comprehensions are calls only in some versions of Python, and the look for a fork only on some systems.
        is_everywhere = not code.co_name.endswith("comp>") and not code.co_qualname.startswith("_PidFlag.")
        if event == "call" and code.co_filename.startswith(OURS) and is_everywhere:
            self.count += frame not in self._begun  # a coroutine that goes on is no call
            if code.co_flags & (inspect.CO_COROUTINE | inspect.CO_GENERATOR):
                self._begun.add(frame)


class Meter:
    """Counts what the ``with`` blocks of `one_try` cost. Each of ``totals`` returns a count that only rises."""

    def __init__(self, *, calls, **totals):
        self.least = {}
        self._calls = Calls()
        self._totals = {"calls": lambda: self._calls.count, **totals} if calls else totals

    @contextlib.contextmanager
    def one_try(self):
        before = {kind: total() for kind, total in self._totals.items()}
        with self._calls:
            yield
        for kind, total in self._totals.items():
            self.least[kind] = min(total() - before[kind], self.least.get(kind, sys.maxsize))


def locks(client, path):
    """Return the lock for each try. A new name includes the making of its lock."""
    if path == "a new name":
        return map(client.lock, map("order:{}".format, itertools.count()))
    return itertools.repeat(client.lock(path, **PATHS[path]))


def outer(client, path):
    return client.lock(path, reentrant=True) if "reentrant" in PATHS[path] else contextlib.nullcontext()


def blocking(url, path, meter):
    with holdfast.connect(url) as client, outer(client, path):
        each = locks(client, path)
        for _ in range(TRIES):
            with meter.one_try(), next(each):
                pass
    return meter.least


def on_asyncio(url, path, meter):
    async def run():
        async with aio.connect(url) as client, outer(client, path):
            each = locks(client, path)
            for _ in range(TRIES):
                with meter.one_try():
                    async with next(each):
                        pass

    asyncio.run(run())
    return meter.least


@contextlib.contextmanager
def relayed(url):
    """Yield a URL that reaches the same server, and a function that returns the round trips so far."""
    port = urlsplit(url).port
    with Relay(port) as relay:
        yield url.replace(f":{port}", f":{relay.port}"), lambda: relay.trips


@pytest.mark.parametrize("path", PATHS)
@pytest.mark.parametrize("api", [blocking, on_asyncio])
def test_a_lock_on_redis_costs_what_is_recorded(redis_url, api, path):
    def commands():
        """Those inside scripts count too."""
        return sum(one["calls"] for name, one in admin.info("commandstats").items() if name != "cmdstat_info")

    with redis.Redis.from_url(redis_url) as admin, relayed(redis_url) as (url, trips):
        counts = api(url, path, Meter(calls=True, trips=trips, commands=commands))
    assert_recorded("redis" if api is blocking else "redis-asyncio", path, counts)


def test_a_contended_lock_on_redis_costs_what_is_recorded(redis_server):
    costs = asyncio.run(herd(redis_server.url, 10, 20, functools.partial(redis_says, redis_server), 600.0))
    counts = {path: one["commands"] for path, one in zip(("an arrival", "a hand-over"), costs, strict=True)}
    assert_recorded("redis", "commands in scripts, behind ten waiters", counts)


@pytest.mark.parametrize("path", ["a free lock", "a new name"])
def test_a_lock_on_sqlite_costs_what_is_recorded(sqlite_url, path):
    assert_recorded("sqlite", path, blocking(sqlite_url, path, Meter(calls=True)))


@pytest.mark.parametrize("path", ["a free lock", "a new name"])
@pytest.mark.parametrize("engine", ["postgres", "zookeeper", "etcd", "mysql"])
def test_a_lock_takes_the_round_trips_that_are_recorded(request, engine, path):
    with relayed(request.getfixturevalue(f"{engine}_url")) as (url, trips):
        assert_recorded(engine, path, blocking(url, path, Meter(calls=False, trips=trips)))


def test_the_counts_are_the_same_on_a_system_that_cannot_wipe_memory_at_a_fork(monkeypatch):
    before = blocking("memory://", "a free lock", Meter(calls=True))
    flag = forks._PidFlag()
    flag[0] = 1
    monkeypatch.setattr(forks, "_not_forked", flag)
    assert blocking("memory://", "a free lock", Meter(calls=True)) == before


def test_a_call_more_is_counted_and_allowed(monkeypatch):
    before = blocking("memory://", "a free lock", Meter(calls=True))
    release = holdfast.sync.Lease.release
    monkeypatch.setattr(holdfast.sync.Lease, "release", lambda lease: lease.name and release(lease))
    after = blocking("memory://", "a free lock", Meter(calls=True))
    assert after == {"calls": before["calls"] + 1}
    assert after == expected(before)


def test_a_fifth_more_calls_are_not_allowed(monkeypatch):
    before = blocking("memory://", "a free lock", Meter(calls=True))
    release = holdfast.sync.Lease.release

    def slower_release(lease):
        for _ in range(before["calls"] // 5):
            assert lease.name
        return release(lease)

    monkeypatch.setattr(holdfast.sync.Lease, "release", slower_release)
    assert blocking("memory://", "a free lock", Meter(calls=True)) != expected(before)


@pytest.mark.parametrize("kind", ["trips", "commands"])
def test_one_round_trip_or_command_more_is_not_allowed(kind):
    assert {kind: 101} != expected({kind: 100})
