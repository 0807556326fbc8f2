"""Compare holdfast's locks with those of other libraries: ``python -m bench``, or `make bench`.

A full run writes its results to docs/measured/locks.md and servers.md. It also updates the figures
that `holdfast choose` shows.

With ``--engine redis``, only that engine is measured. With ``--quick``, all measurements are shorter. Both only print
their results. Add ``--publish`` to ``--quick`` to write the files as well.
"""

from __future__ import annotations

import argparse
import contextlib
import re
import sys
import time
import traceback
from collections import defaultdict
from importlib import metadata
from pathlib import Path

from . import kubernetes, leases, new_names, report, shipped, targets
from .common import machine
from .peers import ENGINES, NOT_HERE, engine, java
from .server_cost import costs
from .server_cost.page import updated
from .server_cost.servers import KINDS
from .workloads import QUICK, Effort, Say, available, contests, pairs, round_trips

PAGE = Path(__file__).parents[1] / "docs" / "measured" / "locks.md"
SERVERS_PAGE = PAGE.with_name("servers.md")
PARTS = (*ENGINES, "elections", "servers", "leases")
LIBRARIES = (
    "redis", "python-redis-lock", "pottery", "sherlock", "tooz", "kazoo", "etcd3gw", "psycopg", "filelock",
    "portalocker", "fasteners", "pymysql", "kubernetes",
)  # fmt: skip


class Run:
    """One run of the benchmark, which collects the parts of the results page."""

    def __init__(self, effort: Effort) -> None:
        self.effort = effort
        self.server_costs: dict[str, costs.Costs] = {}
        self.failed: list[str] = []
        """The names of the measurements that failed with an error, such as "redis" or "elections"."""
        self._started = time.monotonic()
        self._aims = defaultdict[str, list[targets.Target]](list)
        self._sections: list[str] = []
        self._left_out: list[str] = []

    def say(self, line: str) -> None:
        """Report progress."""
        print(f"  {time.monotonic() - self._started:5.0f} s  {line}", file=sys.stderr, flush=True)

    def leave_out(self, line: str) -> None:
        """Report a measurement that had to be skipped. The message ``line`` is printed now, and repeated at the end
        of the benchmark's report.
        """
        self.say(line)
        self._left_out.append(line)

    def add(self, part: str) -> None:
        """Run one part of the benchmark, such as "redis" or "elections", and add its results to the report.

        An error is not raised, so the other parts can still run. It is printed, and noted in the report.
        """
        self.say(part)
        try:
            if part == "elections":
                elections = kubernetes.measure(self.effort.kills)
                self._sections.append(kubernetes.section(elections))
                self._aims["Kubernetes"] += targets.of_elections(elections)
            elif part == "servers":
                self._add_server_costs()
            elif part == "leases":
                self._sections.append(leases.main())
            else:
                found = measure(part, self.effort, self.say, self.leave_out)
                self._sections.append(report.section(found))
                self._aims[found.engine.title] += targets.of_locks(found)
        except Exception as error:  # servers and libraries raise errors of many kinds
            if not isinstance(error, NOT_HERE):
                traceback.print_exc()
            self.failed.append(part)
            self.leave_out(f"{part}: {type(error).__name__}: {error}")

    def _add_server_costs(self) -> None:
        for name, kind in KINDS.items():
            found = self.server_costs[kind.title] = costs.measure(name, self.effort.pair_rounds, 2 * self.effort.pairs)
            self._aims["The [costliest operation](servers.md) for each server"].append(
                targets.of_server(kind.title, found)
            )
            if name == "redis":
                self._aims[kind.title].insert(1, targets.of_renewal(found))

    def page(self) -> str:
        """Return the report of this benchmark run as a Markdown page."""
        minutes = (time.monotonic() - self._started) / 60
        parts = [head(self.effort, minutes), targets.section(self._aims), *self._sections, *without(self._left_out)]
        return "\n".join(parts)


def main() -> int:
    """Run the lock benchmarks chosen on the command line, and print or save a Markdown report. Return 1
    if any failed, otherwise 0.
    """
    parser = argparse.ArgumentParser(prog="bench", description="Measure locks beside their peers.")
    parser.add_argument("--engine", action="append", choices=PARTS, help="only this one (repeatable)")
    parser.add_argument("--quick", action="store_true", help="about a minute an engine: a first look, no more")
    parser.add_argument("--rounds", type=int, help="of contests (3), and a fifth of those of free locks")
    parser.add_argument("--page", type=Path, help="write the page to this file")
    parser.add_argument("--publish", action="store_true", help="with --quick: write all that the full run writes")
    options = parser.parse_args()
    if options.publish and options.engine:
        parser.error("--publish needs all engines, because `holdfast choose` shows figures of each")
    effort = QUICK if options.quick else Effort()
    if options.rounds:
        effort = effort._replace(rounds=options.rounds, pair_rounds=5 * options.rounds)
    run = Run(effort)
    for part in PARTS:
        if part in (options.engine or PARTS):
            run.add(part)
    page = run.page()
    print(page)
    if options.page:
        options.page.write_text(page)
    if options.publish or not (options.engine or options.quick or options.page):
        if run.failed:
            run.say(f"{PAGE.name} was not written, because these parts are missing: {', '.join(run.failed)}")
        else:
            publish(page, run.server_costs)
    return 1 if run.failed else 0


def publish(page: str, server_costs: dict[str, costs.Costs]) -> None:
    """Save the benchmark report ``page`` and the table of ``server_costs`` in the documentation. Also update the
    benchmark figures that the command `holdfast choose` shows.
    """
    PAGE.write_text(page)
    SERVERS_PAGE.write_text(updated(SERVERS_PAGE.read_text(), server_costs))
    shipped.ship("locks", page)


def measure(name: str, effort: Effort, say: Say, leave_out: Say) -> report.Found:
    """Start a server for the engine ``name``, and benchmark every lock library on it.

    ``effort`` sets how long and how often to measure. The callback ``say`` gets progress messages. The callback
    ``leave_out`` gets a message for each library that is not installed or fails.
    """
    of = engine(name)
    with contextlib.ExitStack() as stack:
        urls = {name: stack.enter_context(of.serve())}
        for other in {peer.at for peer in of.peers if peer.at}:
            with contextlib.suppress(*NOT_HERE):
                urls[other] = stack.enter_context(engine(other).serve())
        peers = available(of, urls, leave_out)
        free = [peer for peer in peers if peer.use != "contended"]
        wanted = [peer for peer in peers if peer.use != "pair"]
        trips = {peer.name: round_trips(urls[name], peer) for peer in free}
        say(f"{of.title}: free locks")
        times, server = pairs(of, urls[name], free, effort)
        contended = contests(of, urls, wanted, effort, say, leave_out)
        # These come last, because what they leave on the server would slow the others down.
        say(f"{of.title}: new names")
        named = new_names.section(of, urls[name], effort.pair_rounds)
        return report.Found(of, of.version(urls[name]), peers, times, trips, contended, server, named)


def head(effort: Effort, minutes: float) -> str:
    """Return the introduction of the lock benchmark's report, which explains how to read the tables.

    ``effort`` says how many rounds were measured, and how long each was. ``minutes`` is how long the whole run took.
    """
    return f"""# Locks, measured

Made by `make bench` in {minutes:.0f} minutes: {machine()}.

{", ".join(versions())}.

- A cell is the median of all rounds, in brackets the least and the most. In each round all locks take their turns, and
  a ratio is taken within the round. The machine is small and shared: trust ratios above about 1.5.
- *A new name*: {effort.pair_rounds} rounds, with times for one acquire and release. In brackets is the ratio to the
  first row.
- *A free lock*: {effort.pair_rounds} rounds of at least {effort.pairs} pairs by one process.
- *One key*: each process takes the lock again and again, {effort.rounds} × {effort.seconds:g} s (longer on Kubernetes).
  **Hand-overs** are acquisitions by another process than the last. A lock that polls is mostly taken again by the
  process that just released it, so its acquisitions say little. A time in its name is how often it polls.
- Jain's index is 1 where all processes got the same, 1/n where one got everything. *Max ms* is the longest wait.
- *Commands* are what clients sent, and *CPU* is the time of all their threads. *Server CPU* is the processor time of
  the server's processes. *In commands* is Redis's own measurement of the time in which it serves nobody else.
- On asyncio each process has a loop with one task. In Java the threads of {java.JVMS} warm JVMs compete instead.
- A sticky lock that is kept sends no request, so it is measured on Redis only.
"""


def versions() -> list[str]:
    """Return the names and versions of the measured libraries."""
    found = []
    for name in LIBRARIES:
        with contextlib.suppress(metadata.PackageNotFoundError):
            found.append(f"{name} {metadata.version(name)}")
    java_names = re.findall(
        r"<artifactId>(redisson|curator|shedlock)\S*</artifactId>\s*<version>(.*?)<", java.POM.read_text()
    )
    return [*found, *(" ".join(one) for one in java_names)]


def without(left_out: list[str]) -> list[str]:
    """Return the part of the results page that lists what could not be measured."""
    return ["## Left out\n", *(f"- {line}" for line in left_out), ""] if left_out else []


if __name__ == "__main__":
    sys.exit(main())
