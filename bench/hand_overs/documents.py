"""Measure what one hand-over costs on a document store, among few and many processes that hold the lock for no time.

``python -m bench.hand_overs.documents [mysql] [kubernetes]`` prints a table for each. The counts and processor times
hold on a busy machine too, the rates only on a quiet one.
"""

import contextlib
import functools
import os
import statistics
import sys
from collections import defaultdict
from collections.abc import Callable
from typing import Any

import holdfast
from holdfast.engines.document.stores.kubernetes import KubernetesStore
from holdfast.engines.document.stores.mysql import MySqlStore
from holdfast.lab.bench.team import Team

from ..common import machine
from ..common.server_time import PROCESSES, cpu_s
from ..locks.workloads import MANY, Contender
from ..peers import PATIENCE_S, engine
from ..peers.mysql import cursor_at

FEW, ROUNDS, SECONDS = 8, 3, 1.5

CLAIM_BYTES = 180
"""About what a claim takes in a queue's document."""

COUNTED = ("reads", "writes", "conflicts")
DIGIT = 1 << 32
"""A worker reports one number of calls, so each kind is one digit of it, to this base."""


class Counting:
    """A lock of holdfast that counts its requests to the backend."""

    def __init__(self, url: str) -> None:
        self.calls = 0
        store: Any = MySqlStore(url) if url.startswith("mysql") else KubernetesStore(url)
        store.read = functools.partial(self._counted, store.read, "reads", "reads")
        store.write = functools.partial(self._counted, store.write, "writes", "conflicts")
        self._client = holdfast.connect(store, patience_s=PATIENCE_S)
        self._lock: Any = self._client.lock("bench")

    def _counted(self, method: Callable[..., Any], kind: str, kind_of_none: str, *args: Any) -> Any:
        reply = method(*args)
        self.calls += DIGIT ** COUNTED.index(kind_of_none if reply is None else kind)
        return reply

    def __enter__(self) -> None:
        self._lock.__enter__()

    def __exit__(self, *exc: object) -> None:
        self._lock.__exit__(*exc)

    def close(self) -> None:
        self._client.close()


class BareStatements:
    """The least that a stored queue costs on MySQL: GET_LOCK with one read and two writes of a row, and no logic."""

    calls = 0

    def __init__(self, url: str) -> None:
        self._stack = contextlib.ExitStack()
        self._cursor = self._stack.enter_context(cursor_at(url))
        self._cursor.execute("CREATE TABLE IF NOT EXISTS queue (id INT PRIMARY KEY, document MEDIUMTEXT)")
        self._cursor.execute("INSERT IGNORE INTO queue VALUES (1, '')")

    def _write(self) -> None:
        self._cursor.execute(f"UPDATE queue SET document = '{os.urandom(CLAIM_BYTES // 2).hex() * MANY}' WHERE id = 1")

    def __enter__(self) -> None:
        self._write()
        self._cursor.execute("SELECT GET_LOCK('bare', 3600)")
        self._cursor.execute("SELECT document FROM queue WHERE id = 1")

    def __exit__(self, *exc: object) -> None:
        self._write()
        self._cursor.execute("SELECT RELEASE_LOCK('bare')")

    def close(self) -> None:
        self._stack.close()


class BareRows(BareStatements):
    """The same with a row for each claim: the least that any layout of a fair queue with leases costs."""

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self._cursor.execute("CREATE TABLE IF NOT EXISTS claims (token BIGINT AUTO_INCREMENT PRIMARY KEY, claim TEXT)")

    def __enter__(self) -> None:
        self._cursor.execute(f"INSERT INTO claims (claim) VALUES ('{'c' * CLAIM_BYTES}')")
        self._token = self._cursor.lastrowid
        self._cursor.execute("SELECT GET_LOCK('rows', 3600)")
        self._cursor.execute("SELECT MIN(token) FROM claims")

    def __exit__(self, *exc: object) -> None:
        self._cursor.execute(f"DELETE FROM claims WHERE token = {self._token}")
        self._cursor.execute("SELECT RELEASE_LOCK('rows')")


def measured(team: Team, url: str, size: int, make: Callable[[], Any], seconds: float) -> dict[str, float]:
    """Return the rate of one contest, and the costs of each of its hand-overs.

    All processes begin at the same moment, so the figures include their collisions as they enter the queue.
    """
    with team.contenders(size, make) as crew:
        crew.contest(seconds / 3, 0.0)
        before_s = cpu_s(PROCESSES[url])
        found = crew.contest(seconds, 0.0)
        server_s, count = cpu_s(PROCESSES[url]) - before_s, max(1, found.handovers)
    return {
        "hand-overs/s": found.handovers_per_s,
        **{kind: found.calls // DIGIT**place % DIGIT / count for place, kind in enumerate(COUNTED)},
        "clients' CPU ms": found.cpu_per_handover_s * 1e3,
        "server's CPU ms": server_s / count * 1e3,
        "Jain": found.jain,
    }


def table(name: str) -> str:
    """Return the medians on the engine ``name``. The first row is the yardstick."""
    of = engine(name)
    rows = defaultdict[tuple[str, int], list[dict[str, float]]](list)
    with of.serve() as url, Team(MANY) as team:
        contests: dict[tuple[str, int], Callable[[], Any]] = {}
        if name == "mysql":
            contests["GET_LOCK", MANY] = functools.partial(Contender, name, "GET_LOCK", url)
            contests["the bare statements", MANY] = functools.partial(BareStatements, url)
            contests["the same with a row for each claim", MANY] = functools.partial(BareRows, url)
        contests |= {("holdfast", size): functools.partial(Counting, url) for size in (FEW, MANY)}
        for _ in range(ROUNDS):
            for (lock, size), make in contests.items():
                rows[lock, size].append(measured(team, url, size, make, SECONDS * min(2, of.stretch)))
    medians = {
        row: {kind: statistics.median(one[kind] for one in runs) for kind in runs[0]} for row, runs in rows.items()
    }
    first = next(iter(medians.values()))
    lines = [f"| {of.title} | × | {' | '.join(first)} |", "| --- |" + " ---: |" * (len(first) + 1)]
    for (lock, size), figures in medians.items():
        cells = (figures["hand-overs/s"] / first["hand-overs/s"], *figures.values())
        lines.append(f"| {lock} among {size} | {' | '.join(f'{cell:.2f}' for cell in cells)} |")
    return "\n".join(lines)


if __name__ == "__main__":
    print(machine(), *map(table, sys.argv[1:] or ("mysql", "kubernetes")), sep="\n\n")
