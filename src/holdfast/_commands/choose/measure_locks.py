"""Measures locks on an engine, for `holdfast choose lock --measure` and for the shipped figures."""

from __future__ import annotations

import functools
import os
import statistics
import time
from collections.abc import Callable

from ...core.locks.waiting import Queue
from ...lab.bench.contender import HoldfastContender
from ...lab.bench.team import Team
from ...sync import Client, connect
from .lock_figures import LockFigures
from .takeover import takeover_s

TTL_S = 2.0
"""The TTL for measuring a takeover: the shortest that every engine supports."""
SESSION_TTL_S = 1.75
"""The same on ZooKeeper, where it follows from the shortest session timeout that a default server allows."""
BATCH_S = 0.005
WARM = 20

Say = Callable[[str], object]


def measure(
    url: str,
    *,
    processes: int = 4,
    seconds: float = 1.0,
    pairs: int = 200,
    kills: int = 1,
    say: Say = lambda what: None,
) -> LockFigures:
    """Measure locks at ``url``, in a namespace of their own. This keeps the engine busy for some seconds."""
    namespace = f"holdfast-choose-{os.getpid()}"
    say("one process alone")
    with connect(url, namespace=namespace, scope="machine") as client:
        round_trip_s = _median(client.ping, pairs)
        pair_s, kept_pair_s = _pair(client, pairs), _pair(client, pairs, sticky=True)
        has_session_ttl = client.capabilities.ttl_s is not None
    say(f"throughput when {processes} processes compete for one lock at the same time")
    with Team(processes) as team:
        make = functools.partial(HoldfastContender, url, namespace)
        with team.contenders(processes, functools.partial(make, "one by one", Queue())) as crew:
            turns = crew.contest(seconds, 0)
        make_sticky = functools.partial(make, "batch", Queue(), sticky=True, batch_s=BATCH_S)
        with team.contenders(processes, make_sticky) as crew:
            batches = crew.contest(seconds, 0)
    say("how soon a waiting client gets a lock after its holder is killed")
    short = with_session_ttl(url) if has_session_ttl else url
    ttl_s = None if has_session_ttl else TTL_S
    taken = [
        takeover_s(short, ttl_s=ttl_s, namespace=namespace, name=f"taken over {number}") for number in range(kills)
    ]
    return LockFigures(
        round_trip_s=round_trip_s,
        pair_s=pair_s,
        kept_pair_s=kept_pair_s,
        processes=processes,
        handovers_per_s=turns.handovers_per_s,
        longest_wait_s=turns.wait_s(1.0),
        batched_per_s=batches.acquisitions_per_s,
        batched_longest_wait_s=batches.wait_s(1.0),
        ttl_s=SESSION_TTL_S if has_session_ttl else TTL_S,
        takeover_s=statistics.median(taken),
    )


def with_session_ttl(url: str) -> str:
    """Return a ZooKeeper URL with a short ``ttl_s``, which sets all its leases and so shortens the takeover."""
    bare = "&".join(
        part
        for part in url.partition("?")[2].split("&")
        if part and not part.startswith(("ttl_s=", "session_timeout_s="))
    )
    return f"{url.partition('?')[0]}?{bare}{'&' * bool(bare)}ttl_s={SESSION_TTL_S:g}"


def _pair(client: Client, pairs: int, *, sticky: bool = False) -> float:
    lock = client.lock("kept" if sticky else "free", sticky=sticky)

    def pair() -> None:
        with lock:
            pass

    return _median(pair, pairs)


def _median(call: Callable[[], object], times: int) -> float:
    for _ in range(WARM):
        call()
    spent: list[float] = []
    for _ in range(times):
        started = time.perf_counter()
        call()
        spent.append(time.perf_counter() - started)
    return statistics.median(spent)
