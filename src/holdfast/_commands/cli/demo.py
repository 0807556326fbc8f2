"""The verb ``holdfast demo``, which runs a job, kills one worker, pauses another, and checks the results."""

import json
import sys

import click

from ..._util.secret_url import SecretUrl
from ...engines import resolve
from ..jobs import demo
from .engine_options import name_engine
from .output import say, show_table, show_text
from .parameters import flag_option, own_engine_option
from .verbs import Verb

HELP = """\
Show that `holdfast each` survives faults: of four workers that hash the Python standard library, one is killed
and one is paused.

\b
  holdfast demo
  holdfast demo --engine redis://localhost

The workers share the library's real files. When a fifth of the files is recorded, one worker is killed in the middle
of its work. When two fifths are recorded, another worker is paused until its lease has expired. The others take over
the work of both. When the paused worker wakes up, its late results are refused. At the end, every record is compared
with a digest that was computed in one process.

By default the demo uses an embedded engine in a temporary folder, and leaves nothing behind.

\b
Exit code: 1 if a check fails.
"""


@click.command("demo", cls=Verb, help=HELP)
@flag_option(
    "--spoil",
    help=(
        "Deliberately record a wrong hash for one of the files that the demo hashes. This shows that the demo "
        "notices wrong results."
    ),
)
@flag_option("--json", "as_json", help="Print the report as JSON on stdout.")
@own_engine_option("Run the demo on")
def command(engine: SecretUrl | None, spoil: bool, as_json: bool) -> None:
    if engine is None:
        say("using an SQLite file in a temporary folder for the locks; they work only on this machine")
    else:
        name_engine(engine, resolve(engine, "", None).capabilities.scope)
    report = demo.run(engine, print_nothing if as_json else print_event, spoil)
    if as_json:
        shown = ("events", "files", "workers", "checks", "seconds", "wrong")
        click.echo(json.dumps({name: getattr(report, name) for name in shown}))
    else:
        print_report(report)
    sys.exit(1 if report.wrong else 0)


def print_event(seconds: float, recorded: int, what: str) -> None:
    """Print a line on the event ``what``. ``recorded`` is the number of files done so far."""
    click.echo(f"{seconds:5.1f} s  {recorded:6,} files done  {what}")
    sys.stdout.flush()


def print_nothing(seconds: float, recorded: int, what: str) -> None:
    """Ignore an event: with --json, all are printed at the end."""


def print_report(report: demo.DemoReport) -> None:
    """Print what each worker did, and whether the results are right."""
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
    """Return how many files the killed worker had finished. It could not tell, so this is what the others leave."""
    others = [summary for number, summary in report.workers.items() if number != demo.KILLED]
    return report.recorded - sum(int(summary.get("done", 0)) for summary in others)
