"""Start the processes of a subject, and measure their rounds."""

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
from ..rush.sale import customers, shop
from ..rush.sale.plan import offer
from .job import START_S, Job, Kind, Setting
from .tally import Report, Window
from .watch import Counts, Watch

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
    batch_size: float = 1.0
    """The mean number of sales for each time that the lock was taken."""


class Crew:
    """The running processes of one subject."""

    def __init__(self, job: Job, watch: Watch, pipes: Sequence[Connection], ports: Sequence[int]) -> None:
        self.stock_key = job.stock_key
        self._job = job
        self._counts = watch.counts
        self._pipes = pipes
        self._ports = ports
        self._confirmed = 0
        self._errors = Counter[str]()
        self._reported = Counter[str]()

    def wait_until_ready(self) -> None:
        answers(self._pipes, START_S)

    def warm_up(self, seconds: float, callers: int | None = None) -> None:
        """Run a round whose figures do not count. Its faults do: they are reported with the next round."""
        self.call_in_loops(seconds, callers)
        self._reported.clear()

    def set_commit(self, commit_s: float) -> None:
        """Have each holder wait so long between its read and its write, from the next round on."""
        self._counts.commit_s = commit_s

    def call_in_loops(self, seconds: float, callers: int | None = None) -> Round:
        """Have each caller buy again and again. The crew must be ready, and is so again afterwards.

        ``callers`` replaces the setting's number for each process. Over HTTP, a caller is a connection.
        """
        before = Counts.from_buffer_copy(self._counts)
        is_http = self._job.setting.api == "http"
        call = self._call_over_http if is_http else self._call_in_workers
        reports = call(seconds, callers or self._job.setting.callers)
        for report in reports:
            self._errors += report.errors
            self._confirmed += report.confirmed
        all_sales = self._counts.sales - before.sales
        return Round(
            sales_per_s=sum(report.sales for report in reports) / seconds,
            longest_s=max(report.longest_s for report in reports),
            in_a_row=all_sales / max(1, self._counts.moves - before.moves),
            cpu_s=None if is_http else sum(report.cpu_s for report in reports) / max(1, all_sales),
            has_tokens=self._counts.tokens > 0,
            faults=self._new_faults(self._confirmed),
            batch_size=all_sales / max(1, self._counts.holds - before.holds),
        )

    def _call_in_workers(self, seconds: float, callers: int) -> list[Report]:
        """Send each worker the number of its callers and, once they are ready, the `Window`."""
        for pipe in self._pipes:
            pipe.send(callers)
        self.wait_until_ready()
        start = time.monotonic() + LEAD_IN_S
        for pipe in self._pipes:
            pipe.send(Window(start, start + seconds))
        return answers(self._pipes, seconds + START_S)

    def _call_over_http(self, seconds: float, callers: int) -> list[Report]:
        connections = callers * len(self._ports)
        with customers.connected(self._ports, connections) as buyers:
            start = time.monotonic() + LEAD_IN_S
            buyers.order_in_turn(connections, start + seconds, START_S)
        sales = [order for order in buyers.orders if order.status == 200]
        failed = [order for order in buyers.orders if order.status not in (200, 503)]
        report = Report(
            sales=sum(start <= order.answered < start + seconds for order in sales),
            confirmed=len(sales),
            longest_s=max((order.answered - order.due for order in buyers.orders), default=0.0),
            cpu_s=0.0,
            errors=Counter(f"status {order.status}" if order.status else "unanswered order" for order in failed),
        )
        return [report]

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

    def _new_faults(self, confirmed: int | None = None) -> Counter[str]:
        """Return the faults and errors since the last call.

        ``confirmed`` is the number of all sales that buyers were told of, if every call has ended.
        """
        # The watch is read before the stock, so that a sale which is still under way cannot seem to be missing.
        sales = self._counts.sales
        faults = {
            "second holder": self._counts.second_holders,
            "token that did not rise": self._counts.stale_tokens,
        }
        if self._job.setting.stock_url:
            recorded = self._recorded_sales()
            faults["missing sale"] = sales - recorded
            if confirmed is not None:
                faults["oversold item"] = confirmed - recorded
                faults["sale without a buyer"] = recorded - confirmed
        new = Counter(faults) + self._errors - self._reported  # this keeps only positive counts
        self._reported += new
        return new

    def _recorded_sales(self) -> int:
        assert self._job.setting.stock_url
        with redis.Redis.from_url(self._job.setting.stock_url) as stock:
            return int(stock.get(self.stock_key) or 0)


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
