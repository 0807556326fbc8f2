"""The verb ``holdfast demo``, which runs a job with faults and prints a report."""

from __future__ import annotations

import json
import sys
from typing import Any

import click

from ..jobs import demo
from ..secret_url import SecretUrl
from ..sync import connect
from .engine_options import name_engine
from .output import say, show_table, show_text
from .parameters import URL
from .verbs import Verb

HELP = """\
Show that `holdfast each` survives faults: four workers hash the Python standard library, and two of them come to harm.

\b
  holdfast demo
  holdfast demo --engine redis://localhost

The workers share a few thousand real files. When a fifth of the files is recorded, one worker is killed in the middle
of its work. When two fifths are recorded, another worker is paused until its lease has expired. The others take over
the work of both. When the paused worker wakes up, its late results are refused. At the end, every record is compared
with a digest that was computed in one process.

By default the demo uses an embedded engine in a temporary folder, and leaves nothing behind.

\b
Exit code: 1 if a check fails.
"""


@click.command("demo", cls=Verb, help=HELP)
@click.option(
    "--spoil",
    is_flag=True,
    help="Deliberately corrupt one result of the demo job with a wrong digest, to show that the final checks find it.",
)
@click.option("--json", "as_json", is_flag=True, help="Print the report as JSON on stdout.")
@click.option("--engine", type=URL, help="Use this engine.  [default: an embedded one in a temporary folder]")
def command(engine: SecretUrl | None, spoil: bool, as_json: bool) -> None:
    if engine is None:
        say("an embedded engine in a temporary folder (machine)")
    else:
        name_engine(engine, connect(engine).capabilities.scope)
    report = demo.run(engine, print_nothing if as_json else print_event, spoil)
    if as_json:
        click.echo(
            json.dumps(
                {
                    "events": report.events,
                    "files": report.files,
                    "workers": report.workers,
                    "checks": report.checks,
                    "seconds": report.seconds,
                    "wrong": report.wrong,
                }
            )
        )
    else:
        print_report(report)
    sys.exit(1 if report.wrong else 0)


def print_event(seconds: float, recorded: int, what: str) -> None:
    """Print an event of the demo, with its time and the number of finished files."""
    click.echo(f"{seconds:5.1f} s  {recorded:6,} recorded  {what}")
    sys.stdout.flush()


def print_nothing(seconds: float, recorded: int, what: str) -> None:
    """Do nothing. With JSON output, this replaces the callback that prints each event of the demo, because the
    final report lists all events.
    """


def print_report(report: demo.DemoReport) -> None:
    """Print what each worker of the demo did, and the results of all checks."""
    from .tables import plain_table

    counted = ("recorded", "taken over", "refused")
    workers = plain_table("worker", "fault", *counted, numbers=counted)
    faults = {demo.KILLED: "killed", demo.PAUSED: "paused until its lease expired"}
    for number, summary in report.workers.items():
        counts = [str(summary.get(name, "")) for name in ("done", "taken_over", "refused")]
        if number == demo.KILLED:
            counts = [str(killed_recorded(report)), "", ""]
        workers.add_row(str(number), faults.get(number, "no fault"), *counts)
    checks = plain_table("check", "found", "")
    for what, found, is_true in report.checks:
        checks.add_row(what, found, "ok" if is_true else "FAILED")
    for table in (workers, checks):
        click.echo()
        show_table(table)
    click.echo()
    if report.wrong:
        show_text(f"Some checks failed after {report.seconds:.1f} s: {'; '.join(report.wrong)}")
    else:
        show_text(f"All checks passed after {report.seconds:.1f} s.")


def killed_recorded(report: demo.DemoReport) -> int:
    """Return how many files were finished by the worker that the demo killed.

    That worker could not report its count, so the result is the number of all recorded files minus the
    counts of the other workers.
    """
    others: list[dict[str, Any]] = [one for number, one in report.workers.items() if number != demo.KILLED]
    return report.recorded - sum(int(one.get("done", 0)) for one in others)
