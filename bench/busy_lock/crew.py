"""Start the processes of a subject, and measure their rounds."""

from __future__ import annotations

import contextlib
import multiprocessing
import os
import pickle
import secrets
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator, Sequence
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

import redis

from ..rush.crew import answers
from ..rush.sale import shop
from ..rush.sale.plan import offer
from .job import START_S, Job, Kind, Setting
from .tally import Report, Window
from .watch import Watch

LEAD_IN_S = 0.1
"""How long the callers run before their sales count, so that all of them have arrived."""

_CHECKOUT = Path(__file__).parents[2]


class Subject(NamedTuple):
    """A kind of lock, and the folders from which its processes import holdfast, in equal shares."""

    kind: Kind
    sources: tuple[Path, ...]


class Round(NamedTuple):
    """The figures of one subject in one round."""

    sales_per_s: float
    longest_s: float
    """The longest call, including its sale, whether or not it got the lock."""
    in_a_row: float
    """The mean number of sales before the lock moved to another process."""
    cpu_s: float | None
    """The workers' processor time for each sale. It is not measured over HTTP."""
    has_tokens: bool
    faults: Counter[str]
    """The faults and errors of this round."""


class Crew:
    """The running processes of one subject."""

    def __init__(self, job: Job, watch: Watch, pipes: Sequence[Connection], ports: Sequence[int]) -> None:
        self._job = job
        self._counts = watch.counts
        self._pipes = pipes
        self._ports = ports
        self._errors = Counter[str]()
        self._reported = Counter[str]()

    def wait_until_ready(self) -> None:
        answers(self._pipes, START_S)

    def warm_up(self, seconds: float) -> None:
        """Run a round whose figures do not count. Its faults do: they are reported with the next round."""
        self.call_in_loops(seconds)
        self._reported.clear()

    def call_in_loops(self, seconds: float) -> Round:
        """Have each caller buy again and again. The crew must be ready, and is so again afterwards."""
        sales_before = self._counts.sales
        moves_before = self._counts.moves
        start = time.monotonic() + LEAD_IN_S
        for pipe in self._pipes:
            pipe.send(Window(start, start + seconds))
        reports: list[Report] = answers(self._pipes, seconds + START_S)
        self.wait_until_ready()
        for report in reports:
            self._errors += report.errors
        all_sales = self._counts.sales - sales_before
        return Round(
            sales_per_s=sum(report.sales for report in reports) / seconds,
            longest_s=max(report.longest_s for report in reports),
            in_a_row=all_sales / max(1, self._counts.moves - moves_before),
            cpu_s=sum(report.cpu_s for report in reports) / max(1, all_sales),
            has_tokens=self._counts.tokens > 0,
            faults=self._new_faults(),
        )

    def take_orders(self, per_s: float | None, seconds: float) -> Round:
        """Offer orders over HTTP, as `offer` does. A crew takes only one round, because it may be left jammed."""
        trial = offer(self._ports, per_s, seconds, self._recorded_sales)
        self._errors["status 500"] += trial.errors
        self._errors["oversold item"] += trial.oversold
        return Round(
            sales_per_s=trial.sales_per_s,
            longest_s=max(trial.waits_s, default=0.0),
            in_a_row=self._counts.sales / max(1, self._counts.moves),
            cpu_s=None,
            has_tokens=self._counts.tokens > 0,
            faults=self._new_faults(),
        )

    def _new_faults(self) -> Counter[str]:
        """Return the faults and errors since the last call."""
        # The watch is read before the stock, so that a sale which is still under way cannot seem to be missing.
        sales = self._counts.sales
        faults = {
            "second holder": self._counts.second_holders,
            "token that did not rise": self._counts.stale_tokens,
            "missing sale": sales - self._recorded_sales() if self._job.setting.stock_url else 0,
        }
        new = Counter(faults) + self._errors - self._reported  # this keeps only positive counts
        self._reported += new
        return new

    def _recorded_sales(self) -> int:
        assert self._job.setting.stock_url
        with redis.Redis.from_url(self._job.setting.stock_url) as stock:
            return int(stock.get(self._job.stock_key) or 0)


@contextlib.contextmanager
def started(subject: Subject, setting: Setting) -> Iterator[Crew]:
    """Start a subject's processes on a new lock, and kill them afterwards."""
    with contextlib.ExitStack() as stack:
        watch_file = Path(stack.enter_context(tempfile.TemporaryDirectory()), "watch")
        watch = Watch.create(watch_file)
        job = Job(setting, subject.kind, f"item-{secrets.token_hex(4)}", str(watch_file))
        processes = 1 if subject.kind == "limit" else setting.processes
        if setting.api == "http":
            workers_ends = [stack.enter_context(shop.listen()) for _ in range(processes)]
            crew = Crew(job, watch, [], [listener.getsockname()[1] for listener in workers_ends])
        else:
            pipes = [multiprocessing.Pipe() for _ in range(processes)]
            workers_ends = [stack.enter_context(theirs) for _, theirs in pipes]
            crew = Crew(job, watch, [stack.enter_context(ours) for ours, _ in pipes], [])
        for number, source in enumerate(subject.sources):
            share = workers_ends[number :: len(subject.sources)]
            stack.enter_context(_workers(job, source, [end.fileno() for end in share]))
        for end in workers_ends:
            end.close()
        yield crew


@contextlib.contextmanager
def _workers(job: Job, source: Path, descriptors: Sequence[int]) -> Iterator[None]:
    command = [sys.executable, "-m", f"{__package__}.worker", *map(str, descriptors)]
    path = os.pathsep.join(filter(None, [str(source), os.environ.get("PYTHONPATH")]))
    environment = {**os.environ, "PYTHONPATH": path}
    with subprocess.Popen(
        command, stdin=subprocess.PIPE, pass_fds=descriptors, cwd=_CHECKOUT, env=environment
    ) as process:
        assert process.stdin is not None
        pickle.dump(job, process.stdin)
        process.stdin.flush()
        yield
