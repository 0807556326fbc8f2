"""Prints the output of ``holdfast each``: a progress bar, the job's summary, the stored result of each item, and the
commands of a ``--dry-run``.
"""

from __future__ import annotations

import contextlib
import json
import math
import os
import shlex
from collections.abc import Callable, Generator, Iterator
from typing import Any

import click

from ..errors import Misuse
from ..jobs.items import identity
from ..jobs.job_input import JobInput
from ..jobs.printing import OrderedPrinter
from ..jobs.report import JobProgress, JobSummary
from ..numbers import count
from .output import printable, say
from .progress import progress_bar


@contextlib.contextmanager
def progress() -> Generator[Callable[[JobProgress], None] | None]:
    """Show a progress bar inside the ``with`` block, and yield the function that updates it.

    Yield None if stderr is not a terminal.
    """
    with progress_bar("joining") as bar:
        if bar is None:
            yield None
            return

        def show(seen: JobProgress) -> None:
            task, over = bar.tasks[0], seen.done + seen.failed
            if task.total is None:
                # On the first update, reset the progress bar, so that items finished earlier do not
                # inflate the speed that it shows.
                bar.reset(task.id, total=seen.items, completed=over)
            bar.update(task.id, total=seen.items, completed=over, description=described(seen, task.speed))

        yield show


def described(seen: JobProgress, per_s: float | None) -> str:
    """Return the text shown beside a job's progress bar, with figures such as items per second and failures."""
    rate = "" if per_s is None else f"{per_s:,.0f}/s, " if per_s >= 10 else f"{per_s:.1f}/s, "
    failed = f", {seen.failed} failed" if seen.failed else ""
    return f"{rate}{seen.running} running here, {seen.partitions} partitions owned{failed}"


def print_summary(summary: JobSummary) -> None:
    """Print the summary of a batch job. It goes to stderr, because stdout carries the output of the job's command."""
    if summary.status == "nothing to do":
        say(f"{summary.job}: nothing to do: the input is empty, and no other process has added items to the job")
        return
    if summary.status == "finished before" and summary.why:
        say(f"{summary.job}: {summary.why}")
    outcomes = {
        "stopped": "stopped, since an item failed in another process that runs this job",
        "failed": f"stopped, since {'an item failed' if summary.failures else 'the output of a command was lost'}",
    }
    rate = f", {summary.items_per_s:,.0f} items/s" if summary.items_per_s >= 1 else ""
    say(f"{summary.job}: {outcomes.get(summary.status, summary.status)} ({summary.seconds:.1f} s{rate})")
    counts = {
        "items": summary.items,
        "done here": summary.done,
        "by others": summary.done_by_others,
        "before": summary.done_before,
        "taken over": summary.taken_over,
        "refused": summary.refused,
        "failed": summary.failed,
    }
    click.echo("  " + " · ".join(f"{name} {number}" for name, number in counts.items()), err=True)
    for failure in summary.failures:
        click.echo(f"  failed: {printable(shown(failure))}", err=True)
    if summary.failed > len(summary.failures):
        click.echo(
            f"  … and {summary.failed - len(summary.failures)} more failed items; run with --dead to print "
            "them all (the dead-letter list)",
            err=True,
        )
    if summary.dead and summary.failed:
        click.echo("  to try the failed items again, run with --retry-dead", err=True)
    if summary.dead > summary.failed:
        unlisted = count(summary.dead - summary.failed, "item that failed before is", "items that failed before are")
        click.echo(
            f"  {unlisted} not in the input any more; this run does not count such items as failed",
            err=True,
        )
    if summary.cut:
        click.echo(
            f"  {count(summary.cut, 'output was', 'outputs were')} cut at 4 KiB; run with --results to see "
            "which items are affected",
            err=True,
        )


def shown(failure: dict[str, Any]) -> str:
    """Return a line that says for which input item a batch job's command failed, with which exit
    code, and after how many tries.
    """
    nth = f" (occurrence {failure['occurrence']})" if failure["occurrence"] > 1 else ""
    note = f": {failure['note']}" if "note" in failure else ""
    tries = count(failure["attempts"], "try", "tries")
    return f"{failure['item']!r}{nth}, exit code {failure['code']} after {tries}{note}"


def print_records(records: Iterator[dict[str, Any]], order: JobInput | None = None) -> None:
    """Print one line of JSON for each of the ``records``. A record describes a finished or failed item of a batch job.

    To sort the lines like the job's input, pass that input as ``order``.
    """
    if order is None:
        for one in records:
            click.echo(json.dumps(one))
        return
    printer = OrderedPrinter(order)
    for one in records:
        printer.hold(json.dumps(one).encode() + b"\n", identity(os.fsencode(one["item"]), one["occurrence"]).hex())
    printer.finish()


def print_in_order(records: Iterator[dict[str, Any]], items: JobInput) -> None:
    """Print the stored result of each item of a batch job, in input order. ``records`` has the results, and
    ``items`` is the job's input.

    Raises `Misuse` if the input is empty.
    """
    with contextlib.closing(items):
        items.wait_until_complete(math.inf)
        if not items:
            raise Misuse(
                "--keep-order needs the job's input in order to print the results in the same order: pass it "
                "with --input FILE"
            )
        print_records(records, items)


def print_commands(commands: Iterator[list[bytes]]) -> None:
    """Print command lines, quoted for a shell, and how many there are."""
    printed = 0
    for arguments in commands:
        click.echo(os.fsencode(shlex.join(map(os.fsdecode, arguments))))
        printed += 1
    say(f"{count(printed, 'command')} printed, but none was run because of --dry-run")


def job_exit_code(summary: JobSummary) -> int:
    """Return the process exit code for the outcome of a batch job. It is 0 for success, 1 for failure, and 128 + n
    if signal n stopped the job.
    """
    if summary.signal:
        return 128 + summary.signal
    is_good = not summary.failed and not summary.without_output and summary.status not in ("failed", "stopped")
    return 0 if is_good else 1
