"""Measure what Django's cache API costs on `ShardedCache`, beside Django's RedisCache and django-redis's ShardClient.

This is the part "django" of `python -m bench store`.
``python -m bench.store.django_cache --publish`` runs it alone, and
writes only its section of bench/results/store.md.

Each backend has its own servers and processes, so that no backend pays for the background threads of another.
"""

import argparse
import contextlib
import itertools
import multiprocessing
import statistics
import tempfile
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import Executor, ProcessPoolExecutor
from multiprocessing.synchronize import Barrier
from pathlib import Path
from typing import Any, NamedTuple

from holdfast import HoldfastError
from holdfast._util.numbers import duration
from holdfast.lab.servers.quorum import QuorumServers

from ..common import machine, pages, parts
from ..common.tables import brief, table
from ..common.timing import Times

LIBRARIES = ("Django", "django-redis", "redis", "hiredis")
PLACES = ("django-run", "django-calls", "django-memory", "django-counter")

CALLS = ("get", "set", "incr")
KEYS = [f"k:{number}" for number in range(100)]
VALUE = b"v" * 100
HOT_KEY = "hot"
TIMEOUT_S = 3600
"""The lifetime of all values. None may expire during a run."""

START_S = 60.0
"""How long a process waits for the others to start."""

SETTLE_S = 0.3
"""The pause before memory is read. A write returns before its last copy is stored, and Redis resizes tables lazily."""


class Backend(NamedTuple):
    """An entry of Django's ``CACHES``, and the number of servers that it gets."""

    path: str
    servers: int
    options: Mapping[str, object]


BASE = "django-redis ShardClient, 3 servers"
CACHE = "ShardedCache, 3 servers"
STRICT = "ShardedCache, 3 servers, strict (3/2/2)"
_SHARDED = "holdfast.integrations.django.cache.ShardedCache"
BACKENDS = {
    BASE: Backend("django_redis.cache.RedisCache", 3, {"CLIENT_CLASS": "django_redis.client.ShardClient"}),
    # This backend does not shard. It would take further servers for replicas of the first.
    "Django's RedisCache, 1 server": Backend("django.core.cache.backends.redis.RedisCache", 1, {}),
    CACHE: Backend(_SHARDED, 3, {}),
    STRICT: Backend(_SHARDED, 3, {"replicas": 3, "write": 2, "read": 2}),
}


class Plan(NamedTuple):
    """How much is measured."""

    rounds: int = 15
    values: Sequence[tuple[int, int]] = ((5000, 100), (1000, 10_000))
    """For each measurement of memory: the number of values, and the bytes of each."""
    processes: int = 8
    counting_s: float = 4.0


FULL = Plan()
QUICK = Plan(rounds=3, values=((2000, 100),), counting_s=1.0)


class Tally(NamedTuple):
    """What one process has done to the hot counter."""

    counted: int
    failed: int
    longest_s: float
    took_s: float


class HotCounter(NamedTuple):
    """The tallies of all processes, and the counter's final value."""

    tallies: Sequence[Tally]
    value: int

    @property
    def counted(self) -> int:
        return sum(tally.counted for tally in self.tallies)

    @property
    def rate(self) -> float:
        return self.counted / max(tally.took_s for tally in self.tallies)

    @property
    def least_share(self) -> float:
        """The slowest process's increments, as a fraction of an equal share."""
        return min(tally.counted for tally in self.tallies) * len(self.tallies) / self.counted

    @property
    def lost(self) -> int:
        # A failed call may have counted, so the value can exceed the confirmed increments.
        return max(0, self.counted - self.value)


class Costs(NamedTuple):
    """All results, by the titles of the backends. Times have labels such as "get: <title>", and are in microseconds."""

    plan: Plan
    processor: Times
    elapsed: Times
    memory: Mapping[str, Sequence[float]]
    """The bytes that a value takes on all servers together, for each of the plan's ``values``."""
    counters: Mapping[str, HotCounter]


def measure(plan: Plan = FULL, backends: Mapping[str, Backend] = BACKENDS) -> Costs:
    with contextlib.ExitStack() as stack:
        urls = {title: stack.enter_context(_servers(backend.servers)) for title, backend in backends.items()}
        with contextlib.ExitStack() as running:
            clients = {title: running.enter_context(_processes(1, backends[title], urls[title])) for title in backends}
            processor, elapsed = _time_calls(clients, plan.rounds)
            memory = {title: _measure_memory(clients[title], urls[title], plan) for title in backends}
        counters = {title: _race(backends[title], urls[title], plan) for title in backends}
    return Costs(plan, processor, elapsed, memory, counters)


@contextlib.contextmanager
def _servers(count: int) -> Iterator[list[str]]:
    with tempfile.TemporaryDirectory() as folder, QuorumServers(Path(folder), count=count) as group:
        yield [server.url for server in group.servers]


def _processes(count: int, backend: Backend, urls: Sequence[str]) -> Executor:
    context = multiprocessing.get_context("spawn")
    entry = {"BACKEND": backend.path, "LOCATION": urls, "OPTIONS": backend.options, "TIMEOUT": TIMEOUT_S}
    return ProcessPoolExecutor(count, context, initializer=_set_up, initargs=(entry, context.Barrier(count)))


def _time_calls(clients: Mapping[str, Executor], rounds: int) -> tuple[Times, Times]:
    """Return the processor times and the elapsed times. Each round runs all backends, so other load hits them alike."""
    for warming in [client.submit(_warm_up) for client in clients.values()]:
        warming.result()
    processor = Times()
    elapsed = Times()
    for _, call, title in itertools.product(range(rounds), CALLS, clients):
        processor_us, elapsed_us = clients[title].submit(_time, call).result()
        processor.setdefault(f"{call}: {title}", []).append(processor_us)
        elapsed.setdefault(f"{call}: {title}", []).append(elapsed_us)
    return processor, elapsed


def _measure_memory(client: Executor, urls: Sequence[str], plan: Plan) -> list[float]:
    each = []
    before = _used_bytes(urls)
    for count, size in plan.values:
        client.submit(_fill, count, size).result()
        after = _used_bytes(urls)
        each.append((after - before) / count)
        before = after
    return each


def _used_bytes(urls: Sequence[str]) -> int:
    """Return the memory of all servers, without the buffers of connections, which come and go."""
    import redis

    time.sleep(SETTLE_S)
    total = 0
    for url in urls:
        with redis.Redis.from_url(url) as server:
            info: Any = server.info("memory")
        total += info["used_memory"] - info["mem_clients_normal"]
    return total


def _race(backend: Backend, urls: Sequence[str], plan: Plan) -> HotCounter:
    with _processes(plan.processes, backend, urls) as processes:
        tallies = list(processes.map(_count, [plan.counting_s] * plan.processes))
        return HotCounter(tallies, processes.submit(_read_counter).result())


# -- in the clients' processes

_all_ready: Barrier


def _set_up(entry: Mapping[str, object], all_ready: Barrier) -> None:
    from django.conf import settings

    global _all_ready  # noqa: PLW0603 - a barrier can only be passed to a process at its start
    _all_ready = all_ready
    settings.configure(CACHES={"default": entry})


def _cache() -> Any:
    from django.core.cache import caches

    return caches["default"]


def _warm_up() -> None:
    """Create the keys, and make each call once, so that connections are open and scripts are loaded."""
    cache = _cache()
    cache.set(HOT_KEY, 0)
    for key in KEYS:
        cache.set(key, VALUE)
        cache.set(f"n:{key}", 0)
    for call in CALLS:
        _time(call)


def _time(call: str) -> tuple[float, float]:
    """Make ``call`` for each key. Return the mean microseconds of all threads' processor time, and of elapsed time."""
    method = getattr(_cache(), call)
    arguments = [{"get": (key,), "set": (key, VALUE), "incr": (f"n:{key}",)}[call] for key in KEYS]
    started = time.perf_counter()
    processor_started = time.process_time()
    for one in arguments:
        method(*one)
    processor_s = time.process_time() - processor_started
    elapsed_s = time.perf_counter() - started
    return 1e6 * processor_s / len(KEYS), 1e6 * elapsed_s / len(KEYS)


def _fill(count: int, size: int) -> None:
    keys = [f"value:{size}:{number}" for number in range(count)]
    for start in range(0, count, 100):
        _cache().set_many(dict.fromkeys(keys[start : start + 100], b"v" * size))


def _count(seconds: float) -> Tally:
    cache = _cache()
    cache.incr(f"n:{KEYS[0]}")  # a process's first update is slower
    _all_ready.wait(START_S)
    counted = 0
    failed = 0
    longest_s = 0.0
    started = time.perf_counter()
    while (called := time.perf_counter()) < started + seconds:
        try:
            cache.incr(HOT_KEY)
        except HoldfastError:
            failed += 1
        else:
            counted += 1
        longest_s = max(longest_s, time.perf_counter() - called)
    return Tally(counted, failed, longest_s, time.perf_counter() - started)


def _read_counter() -> int:
    time.sleep(SETTLE_S)  # a cache may read the copy that the last increment has not reached yet
    return int(_cache().get(HOT_KEY))


# -- the tables


def report(costs: Costs) -> str:
    return "\n".join(["## Django's cache\n", _call_table(costs), _memory_table(costs), _counter_table(costs)])


def publish(costs: Costs, origin: parts.Origin) -> None:
    """Write this part's section of the page, and leave the others as they are."""
    plan = costs.plan
    sizes = f"Rounds: {plan.rounds}. The hot counter has {plan.processes} processes, for {plan.counting_s:g} s.\n"
    blocks = (f"{origin}\n{sizes}", _call_table(costs), _memory_table(costs), _counter_table(costs))
    pages.write("store", dict(zip(PLACES, blocks, strict=True)), owns=PLACES.__contains__)


def _call_table(costs: Costs) -> str:
    def cell(times: Times, call: str, title: str) -> str:
        ratio = f"{times.ratio(f'{call}: {title}', f'{call}: {BASE}').median:.2f}"
        return f"{ratio} ({brief(statistics.median(times[f'{call}: {BASE}']))} µs)" if title == BASE else ratio

    rows = [
        [title, *(cell(times, call, title) for times in (costs.processor, costs.elapsed) for call in CALLS)]
        for title in costs.counters
    ]
    first, *others = (f"`{call}`" for call in CALLS)
    return table(["", f"processor time: {first}", *others, f"elapsed time: {first}", *others], rows)


def _memory_table(costs: Costs) -> str:
    rows = [
        [title, *(f"{own / base:.2f} ({own:,.0f} B)" for own, base in zip(sizes, costs.memory[BASE], strict=True))]
        for title, sizes in costs.memory.items()
    ]
    return table(["", *(f"{count:,} values of {size:,} B" for count, size in costs.plan.values)], rows)


def _counter_table(costs: Costs) -> str:
    rows = [
        [
            title,
            f"{counter.rate / costs.counters[BASE].rate:.3f} ({counter.rate:,.0f}/s)",
            f"{counter.least_share:.2f}",
            duration(max(tally.longest_s for tally in counter.tallies)),
            sum(tally.failed for tally in counter.tallies),
            counter.lost,
        ]
        for title, counter in costs.counters.items()
    ]
    return table(["", "rate", "slowest process's share", "longest call", "failed calls", "lost increments"], rows)


def main() -> None:
    parser = argparse.ArgumentParser(description="Measure Django's cache API on ShardedCache, beside its peers.")
    parser.add_argument("--publish", action="store_true", help="write this section of bench/results/store.md")
    options = parser.parse_args()
    costs = measure()
    print(report(costs))
    if options.publish:
        command = "python -m bench.store.django_cache --publish"
        publish(costs, parts.Origin(command, machine(), parts.versions(*LIBRARIES)))


if __name__ == "__main__":
    main()
