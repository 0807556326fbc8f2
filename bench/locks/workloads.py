"""The two lock benchmarks of `python -m bench locks`.

One times acquiring and releasing an uncontended lock. In the other, called a contest, many
processes compete for one lock.

Each benchmark is repeated in several rounds. Every round runs all libraries in turn, so other load on the
machine affects them equally.
"""

import asyncio
import contextlib
import functools
import statistics
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable, Coroutine, Iterator, Mapping
from types import TracebackType
from typing import Any, NamedTuple, Self
from urllib.parse import urlsplit

from holdfast.lab.bench.contest import Contest
from holdfast.lab.bench.team import Team

from ..common import in_turns, server_time
from ..common.relay import Relay
from ..peers import NOT_HERE, Engine, Peer, engine
from ..peers.java import WARM_UP, WARM_UP_S, JavaTeam

MANY = 32
"""The performance targets for a contended lock apply to runs with this many competing processes."""


class Effort(NamedTuple):
    """Settings for how long the lock benchmarks run, and how often they are repeated."""

    pair_rounds: int = 9
    pairs: int = 100
    """The minimum number of times that an uncontended lock is acquired and released in each benchmark round."""
    rounds: int = 3
    """How many times to repeat the benchmark in which processes compete for one lock."""
    seconds: float = 1.0
    """How many seconds the processes compete for a lock in each run."""
    counting_s: float = 0.4
    """The duration in seconds of an extra run that counts the commands sent while processes compete for a lock.

    The extra run is needed only on engines where counting slows down the server.
    """
    contests: tuple[tuple[int, float], ...] = ((8, 0.001), (MANY, 0.0))
    """The lock contention scenarios to run, as pairs of (competing processes, seconds that
    each acquisition is held).
    """
    queue_contests: tuple[tuple[int, float], ...] = ((MANY, 0.001),)
    """Extra contention scenarios for fair locks only, as pairs of (processes, seconds that each acquisition is held).

    They run only on engines that set ``compares_queues``.
    """
    kills: int = 3
    """How many times the Kubernetes election benchmark kills the leader, and how many times
    it makes the leader resign.
    """
    name_rounds: int = 150
    """The rounds of locks whose names are used once. With so many, two runs agree within a tenth."""


SLICES = 10
"""Each round of the uncontended lock benchmark is split into this many batches. The libraries take turns per batch."""
SLICE_S = 0.004
"""The minimum duration in seconds of one timed batch of acquire and release calls.

A batch must not be too short, because its first calls run slower while the CPU caches are cold.
"""
FIRST_WAIT_S = 0.1
"""The duration in seconds of an unmeasured warm-up run, which makes every competing process wait for the lock."""

QUICK = Effort(pair_rounds=5, name_rounds=10, pairs=30, rounds=1, seconds=0.5, counting_s=0.2, kills=1)

type Say = Callable[[str], object]
type Urls = Mapping[str, str]
"""The URLs of the running servers, by engine."""
type Figures = dict[str, list[float]]
"""Benchmark results: maps the name of a metric or library to its values, one per repetition of the benchmark.

Values at the same index were measured at about the same time, so they can be compared with each other.
"""


def available(of: Engine, urls: Urls, leave_out: Say) -> list[Peer]:
    """Return the lock libraries for the engine ``of`` that are installed and working.

    For each library that is skipped, call ``leave_out`` with a message that says why.
    """
    found = []
    for peer in of.peers:
        try:
            if peer.api == "java":
                peer.make("")
            else:
                with peer.blocking(urls[peer.at or of.name]) as lock, lock:
                    pass
        except KeyError as error:
            leave_out(f"{of.title}: without {peer.name}: no server for {error}")
        except NOT_HERE as error:
            leave_out(f"{of.title}: without {peer.name}: {error}")
        else:
            found.append(peer)
    return found


# -- benchmark: acquiring and releasing an uncontended lock


def pairs(of: Engine, url: str, peers: list[Peer], effort: Effort) -> tuple[Figures, dict[str, Figures]]:
    """Time how long each library in ``peers`` takes to acquire and release an uncontended lock.

    ``of`` is the engine, and ``effort`` sets the number of rounds and repetitions.

    Return two dicts, both keyed by library. The first has the latency seen by the client. The second has the server's
    time for each metric, such as CPU time. All results are lists with one median per round, in microseconds.
    """
    found: Figures = {peer.name: [] for peer in peers}
    sent = {peer.name: commands(of, url, peer) for peer in peers}
    server: dict[str, Figures] = {peer.name: {} for peer in peers}
    with contextlib.ExitStack() as stack:
        timers = {peer.name: stack.enter_context(_timer(peer, url)) for peer in peers}
        least = effort.pairs // SLICES
        counts = {name: max(least, int(SLICE_S / statistics.median(timer(20)))) for name, timer in timers.items()}
        for round_number in range(effort.pair_rounds):
            times = defaultdict[str, list[float]](list)
            spent = defaultdict[str, list[dict[str, float]]](list)
            # Switch between the libraries often, so that changes in system load affect them equally.
            for number in range(SLICES):
                for name, timer in in_turns(timers, round_number * SLICES + number):
                    before = server_time.at_start(url, of.command_times)
                    times[name] += timer(counts[name])
                    after = server_time.at_end(url, of.command_times)
                    spent[name].append(server_time.spent(before, after, sent[name], counts[name]))
            for name, some in times.items():
                found[name].append(statistics.median(some) * 1e6)
            for name, slices in spent.items():
                for kind in slices[0]:
                    server[name].setdefault(kind, []).append(statistics.median(one[kind] for one in slices))
    return found, server


def commands(of: Engine, url: str, peer: Peer, count: int = 20) -> Counter[str]:
    """Return how many commands of each name a client sends to acquire and release a lock."""
    if of.counter is None or of.command_times is None:
        return Counter()
    with _timer(peer, url) as times, of.counter(url) as end:
        times(count)
        sent = end()
    return Counter({name: sent[name] / count for name in sent})  # type: ignore[misc]


@contextlib.contextmanager
def _timer(peer: Peer, url: str) -> Iterator[Callable[[int], list[float]]]:
    """Yield a function that times the lock of the library ``peer``.

    Given a count, the function acquires and releases the lock that many times. It returns a list
    of the durations in seconds.
    """
    if peer.api == "java":
        with JavaTeam(peer, url, jvms=1) as team:
            team.pair_times(WARM_UP)
            yield team.pair_times
    elif peer.api == "asyncio":
        with _loop() as run:
            made = peer.make(url)
            lock = run(made.__aenter__())
            run(_times_on_loop(lock, 20))
            yield lambda count: run(_times_on_loop(lock, count))
            run(made.__aexit__(None, None, None))
    else:
        with peer.make(url) as lock:
            _times(lock, 20)
            yield functools.partial(_times, lock)


@contextlib.contextmanager
def _loop() -> Iterator[Callable[[Coroutine[Any, Any, Any]], Any]]:
    """Run an event loop in a thread of its own, and yield a function that runs a coroutine there."""
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever, daemon=True)
    thread.start()
    yield lambda work: asyncio.run_coroutine_threadsafe(work, loop).result()
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


def _times(lock: Any, count: int) -> list[float]:
    clock, times = time.perf_counter, []
    for _ in range(count):
        started = clock()
        with lock:
            pass
        times.append(clock() - started)
    return times


async def _times_on_loop(lock: Any, count: int) -> list[float]:
    clock, times = time.perf_counter, []
    for _ in range(count):
        started = clock()
        async with lock:
            pass
        times.append(clock() - started)
    return times


def round_trips(url: str, peer: Peer, count: int = 20) -> float | None:
    """Return how many network round trips the library ``peer`` needs to acquire and release a lock.

    The result is the mean of ``count`` repetitions. A proxy in front of one server does the counting, so the result is
    None unless ``url`` names exactly one host.
    """
    where = urlsplit(url)
    if not where.hostname or "," in where.netloc:
        return None
    with contextlib.ExitStack() as stack:
        relay = stack.enter_context(Relay(where.port or 0))
        times = stack.enter_context(_timer(peer, url.replace(f":{where.port}", f":{relay.port}")))
        before = relay.trips
        times(count)
        return (relay.trips - before) / count


# -- benchmark: many processes competing for one lock


class Contender:
    """Wraps any benchmarked library's lock as a context manager for the worker processes of `holdfast.lab.bench`.

    The constructor takes only strings, so its arguments can be pickled and sent to a worker.
    """

    calls = 0

    def __init__(self, engine_name: str, peer_name: str, url: str) -> None:
        self._stack = contextlib.ExitStack()
        self._lock: Any = self._stack.enter_context(engine(engine_name).peer(peer_name).blocking(url))

    def __enter__(self) -> None:
        self._lock.__enter__()

    def __exit__(self, *exc: object) -> None:
        self._lock.__exit__(*exc)

    def close(self) -> None:
        self._stack.close()


type Contests = dict[tuple[int, float], dict[str, Figures]]
"""Results of the lock contention benchmark, indexed as ``results[processes, hold_seconds][library][metric]``."""


def contests(of: Engine, urls: Urls, peers: list[Peer], effort: Effort, say: Say, leave_out: Say) -> Contests:
    """Benchmark each lock library in ``peers`` on the engine ``of``, with many processes competing for one lock.

    ``urls`` has the running servers, and ``effort`` sets the scenarios and the number of rounds. ``say`` receives
    progress messages. If a library fails, ``leave_out`` receives the error message, and later rounds skip that library.
    """
    if not peers:
        return {}
    effort = effort._replace(seconds=effort.seconds * of.stretch)
    of_fair = (*effort.contests, *(effort.queue_contests if of.compares_queues else ()))
    found: Contests = {one: defaultdict(lambda: defaultdict(list)) for one in of_fair}
    # For each library and scenario, how often each server command is sent when the lock passes to another process.
    sent = defaultdict[tuple[object, ...], Counter[str]](Counter)
    with Teams(of, tuple(sorted({size for size, _ in found}))) as teams:
        for number in range(effort.rounds):
            first = number % len(peers) if peers else 0
            # Rotate the order of the libraries in each round, because a library's results may depend
            # on which one ran before it.
            for peer in peers[first:] + peers[:first]:
                home = engine(peer.at) if peer.at else of
                url = urls[home.name]
                say(f"{of.title}, contests, round {number + 1} of {effort.rounds}: {peer.name}")
                try:
                    for size, contest in teams.crews(peer, url):
                        for inside_s in (s for n, s in (of_fair if peer.fair else effort.contests) if n == size):
                            known = sent[peer.name, size, inside_s]
                            taken = _measured(home, url, contest, effort, inside_s, known, counts=number == 0)
                            for figure, value in taken.items():
                                found[size, inside_s][peer.name][figure].append(value)
                except Exception as error:  # libraries raise errors of many kinds
                    leave_out(f"{of.title}: {peer.name} failed in a contest: {error!r}")
                    peers = [other for other in peers if other is not peer]
                    teams.renew()
    return found


type Measure = Callable[[float, float], Contest]
"""A function that makes processes compete for a lock, and returns the results.

Its arguments are the duration of the run, and how long each acquisition holds the lock, both in seconds.
"""


class Teams:
    """The pools of worker processes that compete for locks in the benchmark.

    All Python libraries share one pool. Each Java library gets a separate pool.
    """

    def __init__(self, of: Engine, sizes: tuple[int, ...]) -> None:
        self._of, self._sizes = of, sizes
        self._stack = contextlib.ExitStack()
        self._java: dict[str, JavaTeam] = {}

    def __enter__(self) -> Self:
        self._team = self._stack.enter_context(Team(max(self._sizes)))
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self._stack.close()

    def renew(self) -> None:
        """Restart the whole pool of workers that runs the Python lock libraries. Call this
        after a benchmark run fails.
        """
        self._team.close()
        self._team = self._stack.enter_context(Team(max(self._sizes)))

    def crews(self, peer: Peer, url: str) -> Iterator[tuple[int, Measure]]:
        """Prepare worker processes to compete for the lock of the library ``peer``.

        Yield ``(size, run)`` for each group size that was given to the constructor. Calling ``run`` benchmarks the
        lock with that many processes.
        """
        if peer.api == "java":
            java = self._java.get(peer.name) or self._warm(peer, url)
            for size in self._sizes:
                yield size, functools.partial(java.contest, size)
            return
        for size in self._sizes:
            with self._team.contenders(size, functools.partial(Contender, self._of.name, peer.name, url)) as crew:
                if peer.fair:
                    # Some fair locks open a connection the first time they wait. A warm-up run keeps
                    # that out of the measurement.
                    crew.contest(FIRST_WAIT_S + self._of.settle_s, 0.001)
                yield size, crew.contest

    def _warm(self, peer: Peer, url: str) -> JavaTeam:
        java = self._java[peer.name] = self._stack.enter_context(JavaTeam(peer, url))
        java.contest(max(self._sizes), WARM_UP_S, 0)
        return java


def _measured(
    of: Engine, url: str, contest: Measure, effort: Effort, inside_s: float, sent: Counter[str], *, counts: bool
) -> dict[str, float]:
    """Call ``contest`` to make processes compete for a lock, and return metrics such as throughput and waiting time.

    Each acquisition holds the lock for ``inside_s`` seconds.

    Commands to the server are counted too, if the engine ``of`` supports it. Where counting slows down the server, it
    takes a separate run, which is made only with ``counts=True``.

    ``sent`` is updated with how often each command was sent per change of lock holder. Calls that do not
    count reuse those numbers.
    """
    before = server_time.at_start(url, of.command_times)
    if of.counter is None or of.disturbs:
        found = contest(effort.seconds, inside_s)
        after = server_time.at_end(url, of.command_times)
        commands = counted = None
    if of.counter is not None and (counts or not of.disturbs):
        with of.counter(url) as end:
            counted = contest(effort.counting_s if of.disturbs else effort.seconds, inside_s)
            commands = end()
        if not of.disturbs:
            found = counted
            after = server_time.at_end(url, of.command_times)
    figures = {
        "hand-overs/s": found.handovers_per_s,
        "p99 ms": found.wait_s(0.99) * 1e3,
        "max ms": found.wait_s(1.0) * 1e3,
        "Jain": found.jain,
        "CPU µs/hand-over": found.cpu_per_handover_s * 1e6,
        "acquisitions/s": found.acquisitions_per_s,
    }
    if counted is not None and commands is not None:
        figures["commands/acquisition"] = commands.total() / sum(map(len, counted.waits))
        figures["commands/hand-over"] = commands.total() / max(1, counted.handovers)
        sent.clear()
        sent.update({name: count / max(1, counted.handovers) for name, count in commands.items()})  # type: ignore[dict-item]
    for kind, us in server_time.spent(before, after, sent, max(1, found.handovers)).items():
        if kind == "server CPU µs" or sent:
            figures[f"{kind}/hand-over"] = us
    return figures
