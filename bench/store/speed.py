"""Measure the latency of key-value calls such as get and set, while all nodes are healthy.

Every round of the benchmark measures each library in turn.
"""

import contextlib
import gc
import statistics
import time
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import NamedTuple

from holdfast import HoldfastError

from ..common.timing import Times
from .clients import KINDS, OURS, Bare, Client, cache

ROUNDS, ROUND_S = 31, 0.05
KEYS = [f"k:{number}" for number in range(100)]
COUNTER = "n"
VALUE = b"v" * 100

COUNTERS, COUNTS = 8, 200
"""To test concurrent increments, `COUNTERS` threads increment one counter, `COUNTS` times in total.

Each thread has its own client.
"""


class Speeds(NamedTuple):
    """The measured latencies of get, set and other calls, for each key-value library.

    A call has a label such as "get: <library>". ``bases`` maps each label to that of its baseline: the
    same call in plain redis-py.
    """

    times: Times
    """The mean latency of each benchmarked call in microseconds, with one number per round."""
    bases: Mapping[str, str]
    counted: Mapping[str, int]
    """The final value of a test counter after `COUNTS` concurrent increments, to show whether any were lost.

    The keys are the two modes of holdfast's store, "cache" and "strict".
    """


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
        calls = {f"{what}: {title}": call for title, one in clients.items() for what, call in calls_of(one).items()}
        times = interleaved(calls, rounds, round_s)
    return Speeds(times, {title: f"{title.partition(':')[0]}: {FLOOR}" for title in calls}, counted)


def _count(connect: Callable[[], Client]) -> int:
    """Increment one counter from several threads at once, and return its final value, to detect lost increments.

    Each thread calls ``connect`` to get its own client.
    """

    def add(_: int) -> None:
        with contextlib.closing(connect()) as client:
            for _ in range(COUNTS // COUNTERS):
                # A lost increment will show in the counter's final value, so errors can be ignored here.
                with contextlib.suppress(HoldfastError):
                    client.incr("contended")

    with contextlib.closing(connect()) as client, ThreadPoolExecutor(COUNTERS) as threads:
        client.set("contended", b"0")
        list(threads.map(add, range(COUNTERS)))
        return int(client.get("contended") or 0)


def calls_of(client: Client) -> dict[str, Callable[[], object]]:
    key = KEYS[0]
    return {
        GET: lambda: client.get(key),
        SET: lambda: client.set(key, VALUE),
        MANY: lambda: client.get_many(KEYS),
        INCR: lambda: client.incr(COUNTER),
    }


def interleaved(calls: Mapping[str, Callable[[], object]], rounds: int, round_s: float) -> Times:
    """Time each function in ``calls`` for about ``round_s`` seconds per round. Return the mean microseconds per call.

    Every round runs all the functions in turn, so other load on the machine affects them equally.
    """
    counts = {title: max(1, int(round_s / _each_s(call, 5))) for title, call in calls.items()}
    times = Times({title: [] for title in calls})
    gc.collect()
    gc.disable()  # A garbage collection pause would be charged to whichever library happened to be running.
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
