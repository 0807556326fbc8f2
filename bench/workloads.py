"""The measurements of `make bench`: acquire and release of a free lock, and one lock for which many processes compete.

All libraries take turns in each round, so that other load on the machine affects all of them.
"""

from __future__ import annotations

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

from . import server_time
from .peers import NOT_HERE, Engine, Peer, engine
from .peers.java import WARM_UP, WARM_UP_S, JavaTeam
from .relay import Relay

MANY = 32
"""The number of processes for which there are aims."""


class Effort(NamedTuple):
    """How long the measurements take, and how often they are repeated."""

    pair_rounds: int = 15
    pairs: int = 100
    """The least number of pairs in a round."""
    rounds: int = 3
    """The number of rounds of contests."""
    seconds: float = 1.5
    """The length of one contest."""
    counting_s: float = 0.4
    """The length of a contest in which commands are counted, on engines where counting disturbs the measurement."""
    contests: tuple[tuple[int, float], ...] = ((8, 0.001), (MANY, 0.0))
    """For each contest, the number of processes and the seconds for which they hold the lock."""
    queue_contests: tuple[tuple[int, float], ...] = ((MANY, 0.001),)
    """More contests, for the fair locks on engines that compare queues."""
    kills: int = 5
    """How often a leader is ended."""


SLICES = 10
"""A round's pairs are measured in this number of parts, between which the libraries take turns."""
SLICE_S = 0.004
"""The shortest length of a part. The first pairs of each part are slower, since the caches are full of other data."""
FIRST_WAIT_S = 0.1
"""The length of a contest that is not measured, in which every process has to wait."""

QUICK = Effort(pair_rounds=5, pairs=30, rounds=1, seconds=0.5, counting_s=0.2, kills=1)

Say = Callable[[str], object]
Urls = Mapping[str, str]
"""The URLs of the running servers, by engine."""
Figures = dict[str, list[float]]
"""For each figure, one number for each round. Numbers of one round can be compared."""


def available(of: Engine, urls: Urls, leave_out: Say) -> list[Peer]:
    """Return the libraries that are installed and whose locks work. The others are reported by ``leave_out``."""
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


# -- a free lock


def pairs(of: Engine, url: str, peers: list[Peer], effort: Effort) -> tuple[Figures, dict[str, Figures]]:
    """Return how many microseconds each library takes to acquire and release a lock, as the median of each round.

    The second result has for each library how many microseconds of the server's time that costs, by kind.
    """
    found: Figures = {peer.name: [] for peer in peers}
    sent = {peer.name: commands(of, url, peer) for peer in peers}
    server: dict[str, Figures] = {peer.name: {} for peer in peers}
    with contextlib.ExitStack() as stack:
        timers = {peer.name: stack.enter_context(_timer(peer, url)) for peer in peers}
        least = effort.pairs // SLICES
        counts = {name: max(least, int(SLICE_S / statistics.median(timer(20)))) for name, timer in timers.items()}
        for _ in range(effort.pair_rounds):
            times = defaultdict[str, list[float]](list)
            spent = defaultdict[str, list[dict[str, float]]](list)
            for _ in range(SLICES):  # so that changes of the system's load affect all libraries
                for name, timer in timers.items():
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
    """Yield a function that acquires and releases a lock a number of times, and returns the seconds of each."""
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
    """Return how many round trips it takes to acquire and release a lock.

    The result is None if there is more than one server.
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


# -- one lock that many want


class Contender:
    """The lock of another library in a worker process of `holdfast.lab.bench`. Its arguments can be pickled."""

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


Contests = dict[tuple[int, float], dict[str, Figures]]
"""The figures of each library, by the number of processes and the seconds for which they hold the lock."""


def contests(of: Engine, urls: Urls, peers: list[Peer], effort: Effort, say: Say, leave_out: Say) -> Contests:
    """Let processes compete for each library's lock. A library that fails is left out of later rounds."""
    if not peers:
        return {}
    effort = effort._replace(seconds=effort.seconds * of.stretch)
    of_fair = (*effort.contests, *(effort.queue_contests if of.compares_queues else ()))
    found: Contests = {one: defaultdict(lambda: defaultdict(list)) for one in of_fair}
    # For each library and contest, how many commands of each name it takes for a hand-over.
    sent = defaultdict[tuple[object, ...], Counter[str]](Counter)
    with Teams(of, tuple(sorted({size for size, _ in found}))) as teams:
        for number in range(effort.rounds):
            first = number % len(peers) if peers else 0
            # The order changes, since a library may profit from the one before it.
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


Measure = Callable[[float, float], Contest]
"""Runs a contest, given its length and the time for which the lock is held."""


class Teams:
    """The worker processes that compete for locks. Those in Python are shared, and each library in Java has its own."""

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
        """Replace the worker processes in Python after one has failed."""
        self._team.close()
        self._team = self._stack.enter_context(Team(max(self._sizes)))

    def crews(self, peer: Peer, url: str) -> Iterator[tuple[int, Measure]]:
        """Yield for each number of processes a function that lets them compete for a library's lock."""
        if peer.api == "java":
            java = self._java.get(peer.name) or self._warm(peer, url)
            for size in self._sizes:
                yield size, functools.partial(java.contest, size)
            return
        for size in self._sizes:
            with self._team.contenders(size, functools.partial(Contender, self._of.name, peer.name, url)) as crew:
                if peer.fair:  # some of these open a connection when they wait for the first time
                    crew.contest(FIRST_WAIT_S, 0.001)
                yield size, crew.contest

    def _warm(self, peer: Peer, url: str) -> JavaTeam:
        java = self._java[peer.name] = self._stack.enter_context(JavaTeam(peer, url))
        java.contest(max(self._sizes), WARM_UP_S, 0)
        return java


def _measured(
    of: Engine, url: str, contest: Measure, effort: Effort, inside_s: float, sent: Counter[str], *, counts: bool
) -> dict[str, float]:
    """Let processes compete for a lock once, and return the results.

    With ``counts``, commands are counted in a separate run if necessary. ``sent`` keeps how many of each name were sent
    for a hand-over.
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
