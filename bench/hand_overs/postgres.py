"""Measure the limit of hand-overs among 32 processes on PostgreSQL: ``python -m bench.hand_overs.postgres``.

The first second of a contest has a row of its own, because holdfast's clients then open their second connections.
"""

import contextlib
import functools
import itertools
import os
import statistics
import time
from collections import defaultdict
from collections.abc import Callable
from typing import Any

import psycopg

from holdfast.engines.postgres import schema
from holdfast.engines.postgres.connection import Call
from holdfast.engines.postgres.target import SCHEMA
from holdfast.lab.bench.team import ContenderCrew, Team

from ..common import machine
from ..common.server_time import PROCESSES, cpu_s
from ..common.tables import table
from ..locks.report import brief
from ..locks.workloads import FIRST_WAIT_S, MANY, Contender
from ..peers import engine

ROUNDS = 3
SETTLING_S = 1.0
"""How long a contest runs unmeasured after its first second, until all sessions have made their plans."""
LATER_S = 1.5
POLL_S = 0.002
RATE = "hand-overs/s"

ADDRESS = b"bare"
LEASE_US = b"30000000"
WAIT_MS = b"900"
HOLDER = schema.Statement("holder", (schema.BYTEA,), sql="SELECT frontier FROM @schema@.turnstile WHERE address = $1")


class BareCalls:
    """The four calls of holdfast's hand-over, sent by libpq without the client: no renewals, timeouts or signals."""

    calls = 0

    def __init__(self, url: str) -> None:
        self._connection = psycopg.connect(url, autocommit=True)
        self._wire: Any = self._connection.pgconn
        for statement in (*schema.WAKEUP_STATEMENTS, schema.LEAVE, HOLDER):
            self._wire.prepare(statement.name.encode(), statement.text(SCHEMA), statement.types)
        self._wire.enter_pipeline_mode()
        self._wire.nonblocking = 0
        self._inbox = b"%d" % os.getpid()
        self._numbers = itertools.count()

    def _exchange(self, *calls: Call) -> list[bytes]:
        for statement, values in calls:
            self._wire.send_query_prepared(statement.name.encode(), list(values), statement.formats)
            self._wire.pipeline_sync()
        replies = []
        for _ in calls:
            result, _end, _sync = (self._wire.get_result() for _ in range(3))
            assert result.ntuples == 1, result.error_message
            replies.append(result.get_value(0, 0))
        return replies

    def __enter__(self) -> None:
        self._claim = b"%s.%d" % (self._inbox, next(self._numbers))
        entered, _, admission = self._exchange(
            (schema.ENTER_IN_TURN, (ADDRESS, self._claim, LEASE_US, self._inbox, b"owner", b"")),
            (schema.FLUSH_CLAIM, ()),
            (schema.AWAIT_TURN, (ADDRESS, WAIT_MS)),
        )
        words = entered.split()
        token = words[1]
        is_waiting = len(words) > 4
        self._wakeup_lock = (words[4], token) if is_waiting else ()
        if is_waiting and not admission:
            # The first waiter of a queue has no wakeup lock to wait for, and this client does not listen.
            while self._exchange((HOLDER, (ADDRESS,))) != [token]:
                time.sleep(POLL_S)

    def __exit__(self, *exc: object) -> None:
        statement = schema.PASS_ON if self._wakeup_lock else schema.LEAVE
        self._exchange((statement, (ADDRESS, self._claim, b"f", LEASE_US, *self._wakeup_lock)))

    def close(self) -> None:
        self._connection.close()


def measure(crew: ContenderCrew, url: str, seconds: float) -> dict[str, float]:
    """Return the rate of one contest, and the processor time of each of its hand-overs."""
    before_s = cpu_s(PROCESSES[url])
    contest = crew.contest(seconds, 0.0)
    server_s = cpu_s(PROCESSES[url]) - before_s
    return {
        RATE: contest.handovers_per_s,
        "clients' CPU µs": contest.cpu_per_handover_s * 1e6,
        "server's CPU µs": server_s / max(1, contest.handovers) * 1e6,
    }


def measure_all() -> dict[str, list[dict[str, float]]]:
    """Return the figures of each round, by the name of their row. The first row is the yardstick."""
    postgres = engine("postgres")
    rows = defaultdict[str, list[dict[str, float]]](list)
    with postgres.serve() as url, Team(MANY) as team:
        with contextlib.closing(Contender(postgres.name, "holdfast", url)) as lock, lock:
            pass  # this creates the schema
        locks: dict[str, Callable[[], Any]] = {
            "advisory lock": functools.partial(Contender, postgres.name, "advisory lock", url),
            "holdfast's bare calls": functools.partial(BareCalls, url),
            "holdfast": functools.partial(Contender, postgres.name, "holdfast", url),
        }
        for _, (name, make) in itertools.product(range(ROUNDS), locks.items()):
            with team.contenders(MANY, make) as crew:
                crew.contest(FIRST_WAIT_S, 0.001)
                first_second = measure(crew, url, 1.0)
                crew.contest(SETTLING_S, 0.0)
                rows[f"{name}, later"].append(measure(crew, url, LATER_S))
                rows[f"{name}, first second"].append(first_second)
    return rows


def main() -> None:
    medians = {
        name: {figure: statistics.median(figures[figure] for figures in rounds) for figure in rounds[0]}
        for name, rounds in measure_all().items()
    }
    yardstick = next(iter(medians.values()))
    rows = [[name, brief(row[RATE] / yardstick[RATE]), *map(brief, row.values())] for name, row in medians.items()]
    print(machine(), table(["", "×", *yardstick], rows), sep="\n\n")


if __name__ == "__main__":
    main()
