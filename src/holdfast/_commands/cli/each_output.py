"""What ``holdfast each`` itself prints: warnings, the progress bar, the summary, results and planned commands."""

import contextlib
import json
import os
import re
import shlex
import sys
from collections.abc import Callable, Generator, Iterator
from typing import Any

import click

from ..._util.numbers import count
from ...errors import Misuse
from ..jobs.cut_lists import cut_lists, explain
from ..jobs.items import identity, quoted
from ..jobs.job_input import JobInput
from ..jobs.printing import Aside
from ..jobs.records import JobRecords
from ..jobs.report import JobSummary
from ..jobs.state import JobCounters
from .output import printable, say
from .progress import BarKeeper, progress_bar
from .streams import is_terminal

GNU_PARALLEL_SYNTAX = re.compile(r"(?<!\$)\{(?:\.|/|//|/\.)\}|^::::?$")

LITERAL_BRACES = re.compile(r"""[\0 ]-(?:exec|ok)(?:dir)?[\0 ].*\{\}|\bxargs\b.*-I.?\{\}|["']\s*:\s*\{\}""")
"""A ``{}`` that seems to belong to find, xargs or JSON, in arguments that are joined by NUL."""


def warn_of_braces(cmd: tuple[str, ...]) -> None:
    """Warn of placeholders that probably do not mean what the user thinks."""
    if LITERAL_BRACES.search("\0".join(cmd)):
        say(
            "every {} in CMD becomes the item, also one that is meant for find, xargs or JSON: to keep it, choose "
            "another placeholder, as in -I %; -I {} turns this warning off"
        )
    if found := next(filter(None, map(GNU_PARALLEL_SYNTAX.search, cmd)), None):
        hint = (
            "give the items with --input FILE or on stdin, as in: printf '%s\\n' a b | holdfast each JOB -- CMD {}"
            if ":" in found[0]
            else (
                "use a shell to edit file names instead; this example removes the extension: "
                """sh -c 'f={}; echo "${f%.*}"'"""
            )
        )
        say(
            f"{found[0]} is GNU parallel syntax, which holdfast does not support and passes to your command "
            f"unchanged; {hint}"
        )


def warn_of_cut_lists(records: JobRecords) -> None:
    state = records.state()
    if state is not None and (cut := cut_lists(records, state)):
        say(f"{records.job}: {explain(cut)}")


def warn_of_pending_items(records: JobRecords) -> None:
    counters = records.count(records.existing_state())
    if pending := sum(map(counters.pending, counters.unfinished)):
        say(f"{records.job}: the job is not finished: {count(pending, 'item has', 'items have')} no result yet")


def refuse_items_in_command(cmd: tuple[str, ...]) -> None:
    """Raise `Misuse` if items follow ``:::``, unless ``cmd`` runs GNU parallel itself."""
    if {":::", "::::"} & {*cmd[:-1]} and "parallel" not in map(os.path.basename, cmd):
        raise Misuse("nothing was run: give the items on stdin, not after :::; if ::: is meant for CMD, add -I {}")


@contextlib.contextmanager
def progress() -> Generator[tuple[Callable[[JobCounters, int], None] | None, Aside | None]]:
    """Show a progress bar, and yield the functions that update it and move it aside; None without a terminal."""
    with progress_bar("joining", redraws=False) as bar:
        if bar is None:
            yield None, None
            return

        def show(seen: JobCounters, running: int) -> None:
            task = bar.tasks[0]
            over = seen.done + seen.failed
            if task.total is None:  # Earlier items do not count for the speed. `reset` would also draw.
                task.completed = over
                task.start_time = bar.get_time()
            bar.update(task.id, total=seen.items, completed=over, description=described(seen, running, task.speed))

        with contextlib.closing(BarKeeper(bar)) as keeper:
            yield show, keeper.aside


def described(seen: JobCounters, running: int, per_s: float | None) -> str:
    rate = "" if per_s is None else f"{per_s:,.0f}/s, " if per_s >= 10 else f"{per_s:.1f}/s, "
    failed = f", {seen.failed} failed" if seen.failed else ""
    return f"{rate}{running} running here{failed}"


def print_summary(summary: JobSummary) -> None:
    """Print the summary on stderr, since stdout belongs to the command."""
    if summary.status == "nothing to do":
        say(f"{summary.job}: nothing to do: the input is empty, and no other process has added items to the job")
        return
    if summary.status in ("finished before", "incomplete") and summary.why:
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
    for line in (" · ".join(f"{name} {number}" for name, number in counts.items()), *details(summary)):
        click.echo(f"  {line}", err=True)


def details(summary: JobSummary) -> Iterator[str]:
    """Yield the lines on failed items, and on outputs that were cut."""
    for failure in summary.failures:
        yield f"failed: {printable(shown(failure))}"
    if (more := summary.failed - len(summary.failures)) > 0:
        yield f"… and {more} more failed items; run with --dead to print them all (the dead-letter list)"
    if summary.dead and summary.failed:
        yield "to try the failed items again, run with --retry-dead"
    if summary.dead > summary.failed:
        unlisted = count(summary.dead - summary.failed, "item that failed before is", "items that failed before are")
        yield f"{unlisted} not in the input any more; this run does not count such items as failed"
    if summary.cut:
        outputs = count(summary.cut, "output was", "outputs were")
        yield f"{outputs} cut at 4 KiB; run with --results to see which items are affected"


def shown(failure: dict[str, Any]) -> str:
    nth = f" (occurrence {failure['occurrence']})" if failure["occurrence"] > 1 else ""
    note = f": {failure['note']}" if "note" in failure else ""
    tries = count(failure["attempts"], "try", "tries")
    return f"{quoted(failure['item'])}{nth}, exit code {failure['code']} after {tries}{note}"


def print_records(records: Iterator[dict[str, Any]], order: JobInput | None = None) -> None:
    """Print each record as a line of JSON, in the order of the input ``order`` if that is given."""
    if order is None:
        for record in records:
            click.echo(json.dumps(record))
        return
    # Items are hashed as UTF-8, in every locale.
    lines = ((record["item"].encode(errors="surrogateescape"), record) for record in records)
    texts = ((identity(line, record["occurrence"]).hex(), json.dumps(record)) for line, record in lines)
    for text in order.sorted(texts):
        click.echo(text)


def print_in_order(records: Iterator[dict[str, Any]], items: JobInput) -> None:
    """Read all of ``items``, and print the records in their order. Raises `Misuse` if there are no items."""
    with contextlib.closing(items):
        items.read_to_end()
        if not items:
            raise Misuse(
                "--keep-order needs the job's input in order to print the results in the same order: pass it "
                "with --input FILE"
            )
        print_records(records, items)


def print_commands(commands: Iterator[list[bytes]]) -> None:
    """Print command lines, quoted for a shell, and how many there are."""
    quote = quoted_for_terminal if is_terminal(sys.stdout) else shlex.quote
    printed = 0
    for arguments in commands:
        click.echo(os.fsencode(" ".join(quote(os.fsdecode(argument)) for argument in arguments)))
        printed += 1
    say(f"{count(printed, 'command')} printed, but none was run because of --dry-run")


def quoted_for_terminal(word: str) -> str:
    """Quote ``word`` for a shell, without control characters. Shells read ``$'\\033'`` back as the same bytes."""
    if word.isprintable():
        return shlex.quote(word)
    return "$'" + "".join(map(_escaped, word)) + "'"


def _escaped(char: str) -> str:
    if char in "\\'":
        return "\\" + char
    if char.isprintable():
        return char
    # An octal escape ends after three digits. Some shells take any number of digits for a hexadecimal one.
    return {"\n": "\\n", "\t": "\\t"}.get(char) or "".join(f"\\{byte:03o}" for byte in os.fsencode(char))


def job_exit_code(summary: JobSummary) -> int:
    if summary.signal:
        return 128 + summary.signal
    is_unfinished = summary.status in ("failed", "stopped", "incomplete")
    is_good = not summary.failed and not summary.without_output and not is_unfinished
    return 0 if is_good else 1
