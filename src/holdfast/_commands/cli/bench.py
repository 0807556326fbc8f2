"""The verb ``holdfast bench``, which compares strategies of waiting for a lock."""

import dataclasses
import json
import math
from collections.abc import Callable, Sequence
from typing import Any

import click

from ..._util.secret_url import SecretUrl
from ...errors import Misuse
from ...lab.bench.waiting import STRATEGIES, WaitingRow, measure
from .measuring import engine_to_measure, machine
from .output import show_table, show_text
from .parameters import (
    DurationType,
    Parsed,
    flag_option,
    list_option,
    names_of,
    number_option,
    own_engine_option,
    time_option,
)
from .pictures import save_svg
from .progress import progress_bar
from .verbs import VerbGroup

WAITERS = (1, 2, 4, 8, 16, 32)
MOST_WAITERS = 256

HELP = """\
Measure locks on this machine and your engine.

\b
  holdfast bench waiting                              # the embedded engine, in a temporary folder
  holdfast bench waiting --engine redis://localhost --chart waiting.svg
"""

WAITING = """\
Measure the cost of each way of waiting for a lock: Spin, Poll, Backoff, Adaptive and Queue.

\b
  holdfast bench waiting                                            # the embedded engine, in a temporary folder
  holdfast bench waiting --engine redis://localhost --chart waiting.svg
  holdfast bench waiting --waiters 1,8 --strategies Spin,Queue --inside-ms 0 --seconds 5
  holdfast bench waiting --json > waiting.json

With N waiters, N + 1 processes acquire the same lock again and again for --seconds, and hold it for --inside-ms each
time. A hand-over is an acquisition by another process than the one before. Acquisitions by the same process are not
counted: a lock without a queue is good at those, but they do not help the others.

The waiting times are those of all acquisitions, and of the processes that still wait at the end. Jain's index shows how
evenly the processes got the lock: 1 is evenly, 1/n means that one process got it every time. Calls are requests to the
engine (a command each on Redis). CPU is the processor time of all N + 1 processes.

After that, one process holds the lock for a second while the N others wait. This shows how much processor time waiting
needs, and how many requests it sends.

If other programs run on this machine, use several --rounds. The strategies take turns in each.

The benchmark keeps this machine and the engine busy, by default for two to three minutes. It uses no locks but its own.
"""


@click.group("bench", cls=VerbGroup, help=HELP)
def command() -> None: ...


def numbers_of(text: str) -> list[int]:
    """Parse a list of numbers of processes, such as ``1,4,16``."""
    try:
        numbers = sorted({int(number) for number in text.split(",")})
    except ValueError:
        raise Misuse(f"{text!r} is not a comma-separated list of whole numbers, such as 1,4,16") from None
    if not 1 <= numbers[0] <= numbers[-1] <= MOST_WAITERS:
        raise Misuse(f"each number of processes must be from 1 to {MOST_WAITERS}, not {text!r}")
    return numbers


@command.command("waiting", help=WAITING, short_help="Measure the cost of each way of waiting for a lock.")
@own_engine_option("Benchmark")
@list_option(
    "--waiters",
    type=Parsed(numbers_of),
    default=",".join(map(str, WAITERS)),
    show_default=True,
    help=(
        "How many processes wait for the lock. Give a comma-separated list to run the benchmark once for each number."
    ),
)
@list_option(
    "--strategies",
    type=names_of(STRATEGIES),
    default=",".join(STRATEGIES),
    show_default=True,
    help="Measure these ways of waiting for a lock.",
)
@time_option(
    "--seconds",
    type=DurationType(0.1, 600),
    default="2s",
    help=(
        "How long each benchmark runs, such as 2s or 1m. One benchmark is run for each combination of "
        "--strategies and --waiters."
    ),
)
@number_option(
    "--rounds", type=click.IntRange(1, 99), default=1, help="Repeat all measurements N times, and print the median."
)
@click.option(
    "--inside-ms",
    type=click.FloatRange(0, 1000),
    default=1.0,
    show_default=True,
    help="Hold the lock for this many milliseconds after each acquisition.",
)
@flag_option("--json", "as_json", help="Print the results as JSON, with times in seconds.")
@click.option(
    "--chart",
    type=click.Path(dir_okay=False),
    metavar="FILE.svg",
    help="Also save a chart of the results to this file.",
)
def waiting(
    engine: SecretUrl | None,
    waiters: list[int],
    strategies: list[str],
    seconds: float,
    rounds: int,
    inside_ms: float,
    as_json: bool,
    chart: str | None,
) -> None:
    if math.isnan(inside_ms):
        raise Misuse("--inside-ms must be a number, not nan")
    if chart:
        open(chart, "ab").close()  # fail now, before a long measurement is wasted
    steps = len(waiters) * len(strategies) * rounds
    with engine_to_measure(engine) as (url, what), progress_bar("starting processes", steps) as bar:

        def step(row: WaitingRow) -> None:
            if bar is not None:
                text = f"{row.strategy}, {row.waiters} waiting: {row.handovers_per_s:,.0f} hand-overs a second"
                bar.update(bar.task_ids[0], advance=1, description=text)

        rows = measure(url, strategies, waiters, seconds, inside_s=inside_ms / 1000, rounds=rounds, done=step)
    times = f"{seconds:g} s each" if rounds == 1 else f"the median of {rounds} rounds of {seconds:g} s"
    caption = f"{what}: one lock, {inside_ms:g} ms inside, {times}; {machine()}"
    if as_json:
        settings = {"engine": what, "machine": machine(), "seconds": seconds, "rounds": rounds, "inside_ms": inside_ms}
        click.echo(json.dumps({**settings, "rows": [dataclasses.asdict(row) for row in rows]}, indent=2))
    else:
        show_table(results_table(rows))
        show_text(LEGEND)
        show_text(caption)
    if chart:
        from ...lab.bench.chart import chart as draw

        save_svg(chart, draw(rows, caption))


COLUMNS: tuple[tuple[str, Callable[[WaitingRow], str]], ...] = (
    ("hand-\novers/s", lambda row: f"{row.handovers_per_s:,.0f}"),
    ("wait\np50 ms", lambda row: milliseconds(row.wait_p50_s)),
    ("\np99 ms", lambda row: milliseconds(row.wait_p99_s)),
    ("\nmax ms", lambda row: milliseconds(row.wait_max_s)),
    ("\nJain", lambda row: f"{row.jain:.3f}"),
    ("each\ncalls", lambda row: f"{row.calls_per_handover:,.1f}"),
    ("each\nCPU µs", lambda row: f"{row.cpu_per_handover_s * 1e6:,.0f}"),
    ("idle\ncalls/s", lambda row: f"{row.waiting_calls_per_s:,.0f}"),
    ("idle\nCPU %", lambda row: f"{row.waiting_cpu_share * 100:.1f}"),
)
LEGEND = (
    "N: the number of waiting processes. 'each' columns: server calls and CPU time per hand-over of the "
    "lock, summed over all processes. 'idle' columns: server calls and CPU use (% of one core) of all "
    "waiting processes while the lock stays held"
)


def milliseconds(seconds: float) -> str:
    """Return a time in milliseconds as text, with two decimals below 10 ms."""
    return f"{seconds * 1e3:,.2f}" if seconds < 0.01 else f"{seconds * 1e3:,.0f}"


def results_table(rows: Sequence[WaitingRow]) -> Any:
    """Return a table with an empty row wherever the number of waiters changes."""
    from .tables import plain_table

    titles = [title for title, _ in COLUMNS]
    table = plain_table("\nN", "\nstrategy", *titles, numbers=("\nN", *titles))
    table.padding = (0, 1, 0, 0)  # Put only one space between columns, so that all eleven fit into 80 characters.
    before = 0
    for row in rows:
        if before and before != row.waiters:
            table.add_row()
        table.add_row(str(row.waiters), row.strategy, *(shown(row) for _, shown in COLUMNS))
        before = row.waiters
    return table
