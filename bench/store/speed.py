"""Measure how long single calls take while all nodes are well. The libraries take turns in each round."""

from __future__ import annotations

import contextlib
import gc
import statistics
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

from holdfast import HoldfastError

from ..placement_timing import Times
from .clients import KINDS, OURS, Bare, Client, cache

ROUNDS, ROUND_S = 31, 0.05
KEYS = [f"k:{number}" for number in range(100)]
COUNTER = "n"
VALUE = b"v" * 100

COUNTERS, COUNTS = 8, 200
"""How many threads, each with a client of its own, add to one counter at the same time, and how often in all."""

Calls = Mapping[str, tuple[Callable[[], object], str]]
"""For each title, the function to call and the title to compare it with."""


class Speeds(NamedTuple):
    """The times of all calls, and the call with which each is compared."""

    times: Times
    """In microseconds."""
    bases: Mapping[str, str]
    counted: Mapping[str, int]
    """For our kinds of stores, the value of the counter after `COUNTS` additions."""


GET, MANY, SET, INCR = "get", "get_many of 100", "set", "incr"
FLOOR = "redis-py, one server"
ONE = "holdfast, cache of one node"


def measure(rounds: int = ROUNDS, round_s: float = ROUND_S) -> Speeds:
    with contextlib.ExitStack() as stack:
        clients: dict[str, Client] = {}
        counted: dict[str, int] = {}
        for name, kind in KINDS.items():
            with contextlib.suppress(FileNotFoundError):
                servers = stack.enter_context(kind.serve())
                clients[kind.title] = stack.enter_context(contextlib.closing(kind.connect(servers)))
                if name in OURS:
                    counted[name] = _count(partial(kind.connect, servers))
                if name == "cache":
                    clients = {
                        FLOOR: stack.enter_context(contextlib.closing(Bare(servers[0]))),  # type: ignore[arg-type]
                        ONE: stack.enter_context(contextlib.closing(cache(servers[:1], "one"))),  # type: ignore[arg-type]
                        **clients,
                    }
        for client in clients.values():
            for key in KEYS:
                client.set(key, VALUE)
            client.set(COUNTER, b"0")
        calls = {f"{what}: {title}": call for title, one in clients.items() for what, call in _calls(one).items()}
        times = _interleaved(calls, rounds, round_s)
    return Speeds(times, {title: f"{title.partition(':')[0]}: {FLOOR}" for title in calls}, counted)


def _count(connect: Callable[[], Client]) -> int:
    """Let several clients add to one counter at the same time, and return its value."""

    def add(_: int) -> None:
        with contextlib.closing(connect()) as client:
            for _ in range(COUNTS // COUNTERS):
                with contextlib.suppress(HoldfastError):  # the sum shows it
                    client.incr("contended")

    with contextlib.closing(connect()) as client, ThreadPoolExecutor(COUNTERS) as threads:
        client.set("contended", b"0")
        list(threads.map(add, range(COUNTERS)))
        return int(client.get("contended") or 0)


def _calls(client: Client) -> dict[str, Callable[[], object]]:
    key = KEYS[0]
    return {
        GET: lambda: client.get(key),
        SET: lambda: client.set(key, VALUE),
        MANY: lambda: client.get_many(KEYS),
        INCR: lambda: client.incr(COUNTER),
    }


def _interleaved(calls: Mapping[str, Callable[[], object]], rounds: int, round_s: float) -> Times:
    """Measure all calls in turns, so that other load on the machine affects all of them."""
    counts = {title: max(1, int(round_s / _each_s(call, 5))) for title, call in calls.items()}
    times = Times({title: [] for title in calls})
    gc.collect()
    gc.disable()  # a collection would count for the library that is called at that moment
    try:
        for _ in range(rounds):
            for title, call in calls.items():
                times[title].append(1e6 * _each_s(call, counts[title]))
    finally:
        gc.enable()
    return times


def _each_s(call: Callable[[], object], count: int) -> float:
    started = time.perf_counter()
    for _ in range(count):
        call()
    return (time.perf_counter() - started) / count


def median_us(speeds: Speeds, title: str) -> float:
    return statistics.median(speeds.times[title])
