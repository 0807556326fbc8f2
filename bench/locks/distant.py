"""Measure every lock with a round trip of about a millisecond, as between the machines of a data centre.

On loopback, a lock's time is mostly the client's own work. Across a network, the number of round trips decides.
"""

import contextlib
import re
import statistics
import tempfile
import time
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

from ..common.delay import delayed
from ..common.parts import say
from ..common.tables import table
from ..peers import engine
from ..peers.redis import connected, request
from .page import FEW, NOT_SHOWN
from .report import brief, median
from .workloads import Effort, Figures, available, contests, pairs

ENGINES = ("redis", "quorum", "zookeeper", "etcd", "postgres", "mysql", "kubernetes")
ONE_WAY_S = 0.0004
"""The delay in each direction. The relay's own work and its timer add the rest of the millisecond."""

_LOCAL_PORT = re.compile(r"(?<=127\.0\.0\.1:)\d+")
_CONTEST_COLUMNS = {"hand-overs/s": "hand-overs/s", "acquisitions/s": "acquisitions/s", "longest wait, ms": "max ms"}


class Distant(NamedTuple):
    """The figures of all locks on one engine, through the relay."""

    engine: str
    round_trip_s: float
    """The time of a bare request and its reply through the relay, just before the locks were measured."""
    free_us: Figures
    """The microseconds to acquire and release a free lock, by lock."""
    contest: dict[str, Figures]
    """The figures of the contest `FEW`, by lock."""
    left_out: Sequence[str] = ()


@contextlib.contextmanager
def far_away(url: str, one_way_s: float = ONE_WAY_S) -> Iterator[str]:
    """Yield a URL that reaches the local servers of ``url`` through the relay."""
    before, option, kubeconfig = url.partition("kubeconfig=")
    addresses = Path(kubeconfig).read_text() if option else url
    with delayed(set(map(int, _LOCAL_PORT.findall(addresses))), one_way_s) as ports:
        if not ports:
            raise ValueError(f"{url} names no local port")
        relayed = _LOCAL_PORT.sub(lambda port: str(ports[int(port[0])]), addresses)
        if not option:
            yield relayed
            return
        with tempfile.TemporaryDirectory() as folder:
            # The peers take the namespace from the file's name, so the copy keeps that name.
            copy = Path(folder, Path(kubeconfig).name)
            copy.write_text(relayed)
            yield f"{before}{option}{copy}"


def round_trip_s(count: int = 200) -> float:
    """Return the median time of a PING to Redis through the relay."""
    times = []
    with engine("redis").serve() as near, far_away(near) as url, connected(url) as connection:
        for _ in range(count):
            started = time.perf_counter()
            connection.sendall(request("PING"))
            connection.recv(64)
            times.append(time.perf_counter() - started)
    return statistics.median(times)


def measure(name: str, effort: Effort) -> Distant:
    """Start a server of the engine ``name``, and measure a free lock and a contest through the relay."""
    # Counting a server's commands and their times would only lengthen the run.
    measured = engine(name)._replace(counter=None, command_times=None)
    shown = tuple(peer for peer in measured.peers if peer.name not in NOT_SHOWN and not peer.at)
    measured = measured._replace(peers=shown)
    effort = effort._replace(pair_rounds=effort.rounds, pairs=effort.pairs // 2, contests=(FEW,), queue_contests=())
    trip_s = round_trip_s()
    left_out: list[str] = []
    with measured.serve() as near, far_away(near) as url:
        urls = {name: url}
        peers = available(measured, urls, left_out.append)
        free_us, _ = pairs(measured, url, [peer for peer in peers if peer.use != "contended"], effort)
        contenders = [peer for peer in peers if peer.use != "pair"]
        found = contests(measured, urls, contenders, effort, say, left_out.append)
    contest = {lock: dict(figures) for lock, figures in found[FEW].items()}
    return Distant(name, trip_s, free_us, contest, left_out)


def page(engines: Sequence[Distant]) -> str:
    """Return the table of all locks on these engines."""
    rows = [row for found in engines for row in _rows(found)]
    left_out = "".join(f"\nLeft out on {line}\n" for found in engines for line in found.left_out)
    locks = table(["engine", "lock", "free lock, ms", *_CONTEST_COLUMNS], rows, words=2)
    trip_s = statistics.median(found.round_trip_s for found in engines)
    return f"A PING to Redis takes {brief(trip_s * 1e3)} ms through the relay.\n\n{locks}{left_out}"


def _rows(found: Distant) -> Iterator[list[str]]:
    measured = engine(found.engine)
    for name in (peer.name for peer in measured.peers):
        if name in found.free_us or name in found.contest:
            free = brief(statistics.median(found.free_us[name]) / 1e3) if name in found.free_us else "–"
            contest = [median(found.contest.get(name, {}), figure) for figure in _CONTEST_COLUMNS.values()]
            yield [measured.title, name, free, *contest]
