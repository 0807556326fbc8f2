"""``holdfast each``: a command for each line of input, on any number of machines."""

import contextlib
import dataclasses
import json
import logging
import math
import os
import shlex
import stat
import sys
from collections.abc import Iterator
from functools import partial
from typing import IO, Any, override

import click

from ..._util.numbers import count
from ...engines.sqlite.compaction import compact
from ...errors import Misuse
from ...sync import Client
from ..jobs.command import JobCommand
from ..jobs.dry_run import planned_commands
from ..jobs.job_input import JobInput
from ..jobs.member import JobMember
from ..jobs.printing import Aside, OutputPrinter, allow_files
from ..jobs.reading import start_reading
from ..jobs.records import MAX_PARTITIONS, PARTITIONS, JobRecords
from ..jobs.report import JobSettings
from ..jobs.results import completions, dead_letters
from ..processes.cpus import usable_cpus
from ..processes.signals import ENDING, handling
from ..processes.supervisor import SUPERVISOR
from .each_output import (
    job_exit_code,
    print_commands,
    print_in_order,
    print_records,
    print_summary,
    progress,
    refuse_items_in_command,
    warn_of_braces,
    warn_of_cut_lists,
    warn_of_pending_items,
)
from .engine_options import Access, Options, engine_options, ttl_option
from .output import say
from .parameters import CMD, DurationType, flag_option, number_option, time_option
from .streams import has_input, is_terminal
from .verbs import Verb

WAIT_S = 60.0
"""How long to wait for another process to fill an empty job, if stdin is /dev/null."""

HELP = """\
Run CMD once for each line of input. All processes that run the same JOB share the work.

\b
  find . -name '*.wav' | holdfast each encode -- flac -s {}
  holdfast each thumbs --input files.txt --workers 4 --batch 50 -- ./thumbs.sh {}
  holdfast each encode -- flac -s {}           # on another machine: join in, no input needed
  holdfast each encode --results               # print what was recorded; --dead prints what failed for good

Start this in as many processes and on as many machines as you like, at any time. Progress is recorded on the engine. If
a process dies, others take over its items. If all are killed, the same command line continues where they stopped. If
you run a finished job again, only new lines are run.

CMD must be safe to repeat. It runs AT LEAST ONCE for each item: an item is run again if its process crashed or lost the
engine while CMD was running. EXACTLY ONE completion is recorded for each item: a process that was paused until its
lease expired cannot record a late result.

Failures: An item that fails or exceeds --timeout is tried again (see --retry). If it still fails, the job stops on all
machines, and the next run tries the item again. With --keep-going, the item goes on the dead-letter list instead, and
the job continues. --dead prints that list, and --retry-dead runs its items again.

Items: An item is a line of input; blank lines are ignored. Items start in no particular order, and work begins while
the input is still being written. A line that is given twice is run twice. But if several processes are given the same
list, its items are run only once. A process whose input is a terminal reads nothing, and helps with the items of
others.

Quoting: {} is replaced by the item. CMD is started without a shell, so it gets the item as one argument. If an item
could start with a dash, write ./{} or -- {}. In sh -c 'gzip {}', the item is passed as a quoted variable. Where it
cannot be quoted safely, as behind ssh, eval or fish, items with special characters are refused. In other languages the
item is NOT quoted: python -c '{}' runs it as code, so pass it as a separate argument. A script that hands its own
arguments to ssh or eval must quote them itself.

\b
CMD gets an empty stdin, and inherits the environment, including HOLDFAST_URL. It also gets:
  HOLDFAST_TOKEN  the fencing token
  HOLDFAST_JOB    the name of the job
  HOLDFAST_MARKS  identifies the processes of CMD; leave it unchanged

Stopping: A process that loses its leases or its terminal stops its commands as `holdfast run` does, with a grace period
of 5 s.

Output: The output of CMD is printed when it exits, so lines never mix. Stdout gets only the recorded try, and other
tries go to stderr. An item is recorded after its output is printed, so you can resume a job and append with >>; a kill
between the two steps prints that output twice. Long output waits in a file in TMPDIR. If that file cannot be written,
the process stops with an error, and the item runs again.

Changed jobs: Once an item is done, the job refuses another CMD, and input from another working directory on the same
host. A running job refuses both from the start. Choose another JOB, or pass --continue or --again.

Incomplete lists: If a process ends before it has uploaded its whole list, the others run the uploaded items, report the
job as incomplete, and exit with 1. To complete the job, run it again on any machine. Always give the whole list,
because holdfast recognises a list only by the items that it had read. If CMD removes the listed files, the new list
must still have the failed items, and the last item that was read unless that is done. holdfast cannot see that the
writer of a pipe has failed, so use set -o pipefail, or write the list to a file first.

\b
Exit codes: 0 all items are done; 1 an item failed, or a list was cut short; 2 wrong usage, or another CMD or folder;
126 CMD cannot be executed; 127 CMD not found; 130 ended by Ctrl-C; 143 ended by SIGTERM.
"""


class EachVerb(Verb):
    """Refuses ``holdfast each -- rm {}``, which would take ``rm`` as JOB and run each line as a command."""

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        has_dashes = "--" in args
        before_cmd = args[: args.index("--")] if has_dashes else []
        rest = super().parse_args(ctx, args)
        job = ctx.params.get("job")
        cmd = ctx.params.get("cmd")
        if cmd and (ctx.params.get("placeholder") or "{}") in cmd[0] and job not in before_cmd:
            if " " in cmd[0] and not has_dashes:
                example = f"holdfast each {job} -- sh -c {shlex.quote(cmd[0])}"
                raise click.UsageError(f"CMD is run without a shell; for a quoted command, write: {example}", ctx)
            raise click.UsageError(
                "the name of the job is missing; put it before the --, for example: holdfast each my-job -- "
                f"{job} {cmd[0]}",
                ctx,
            )
        return rest


def access_of(options: Options) -> Access:
    """Return whether ``options`` ask to inspect, delete or run a job."""
    if options["delete"]:
        return "edits"
    prints_records = not options["cmd"] and (options["results"] or options["dead"])
    return "reads" if options["dry_run"] or prints_records else "creates"


@click.command("each", cls=EachVerb, help=HELP)
@click.argument("job")
@click.argument("cmd", nargs=-1, type=CMD)
@number_option(
    "--workers",
    "-w",
    "-j",
    "-P",
    type=click.IntRange(1, 1024),
    help="Run N commands at once in this process.  [default: the number of CPUs that it may use]",
)
@number_option(
    "--batch",
    "-n",
    type=click.IntRange(1),
    default=1,
    help=(
        "Pass up to N items to each run of CMD, as xargs does. If a batch fails, its items are tried again one by one."
    ),
)
@click.option(
    "--replace",
    "-I",
    "placeholder",
    type=click.UNPROCESSED,  # it must stay decoded as the words of CMD are
    metavar="STR",
    help="Replace STR in CMD by the item, and leave {} as it is.",
)
@number_option(
    "--partitions",
    type=click.IntRange(1, MAX_PARTITIONS),
    help=(
        "Divide the items of a new job into N partitions. A job can use no more processes than it has partitions, so "
        "raise N for more than ten machines, and set it if you will add many items to a short list. It cannot change "
        f"later, except with --again.  [default: {PARTITIONS}, or one for each --batch of a shorter list]"
    ),
)
@ttl_option
@number_option("--retry", type=click.IntRange(0), default=2, help="If an item fails, try it up to N more times.")
@time_option(
    "--timeout",
    type=DurationType(above_zero=True),
    help="Stop CMD if it runs longer than TIME (90, 90s, 5m), and count it as failed.",
)
@flag_option(
    "--keep-going", "-k", help="Go on after an item has failed for good, as make -k does, instead of stopping the job."
)
@flag_option("--retry-dead", help="Retry the items that have failed for good (the dead-letter list).")
@flag_option(
    "--again",
    help=(
        "Run a finished job again from the start: delete its recorded results, and run all lines of the input. An "
        "unfinished job is continued instead; to restart it, --delete it first."
    ),
)
@flag_option(
    "--continue",
    "accepts_changes",
    help=(
        "Go on with the job although CMD or the working directory has changed, and remember the new ones. Items that "
        "are done are not run again. If the machines use different commands, pass this on each."
    ),
)
@flag_option(
    "--accept-incomplete",
    help=(
        "Let the job finish although a list of its items was cut short, for example after an endless input such as "
        "tail -f."
    ),
)
@click.option(
    "--input", "source", type=click.File("rb"), metavar="FILE", help="Read the items from FILE instead of stdin."
)
@flag_option(
    "--null", "-0", help="Input items are separated by NUL bytes instead of newlines, as in the output of find -print0."
)
@time_option(
    "--wait",
    help=(
        "If the job has no items yet or has finished, wait up to TIME for another process to add items. By "
        "default, do not wait if the job has finished. The default for an empty job depends on stdin: "
        "forever for a terminal, 1m for /dev/null, no wait for a pipe or file."
    ),
)
@flag_option("--dry-run", help="Print the commands that are left to run, and run none of them.")
@flag_option(
    "--keep-order",
    help=(
        "Start the items and print their output in the order of the input. That order does not hold across machines "
        "or with --batch: use --collect there, and then --results --keep-order."
    ),
)
@flag_option(
    "--ungroup",
    "-u",
    help=(
        "Print the output of CMD at once, even if lines of several CMDs mix, and also that of failed tries. This is "
        "the default with one worker if stdout is a terminal."
    ),
)
@flag_option(
    "--collect",
    help=(
        "Record the output of CMD, up to 4 KiB for each item. With --batch, CMD must print one line for each "
        "item, in the order of the items."
    ),
)
@flag_option(
    "--results",
    help=(
        "Print the result of each finished item as a line of JSON. Its field `cut` says that the output was "
        "truncated, and `note` why it could not be recorded. If you also give CMD, the job runs first, as with "
        "--collect."
    ),
)
@flag_option("--dead", help="Print a line of JSON for each item that has failed for good (the dead-letter list).")
@flag_option("--delete", help="Delete the job with all its items and results, which otherwise stay on the engine.")
@flag_option("--json", "as_json", help="Print the summary as JSON on stdout.")
@partial(engine_options, access_of=access_of)
def command(
    client: Client,
    job: str,
    cmd: tuple[str, ...],
    workers: int | None,
    batch: int,
    placeholder: str | None,
    ttl: float | None,
    timeout: float | None,
    source: IO[bytes] | None,
    null: bool,
    wait: float | None,
    dry_run: bool,
    keep_order: bool,
    ungroup: bool,
    collect: bool,
    results: bool,
    dead: bool,
    delete: bool,
    as_json: bool,
    **options: Any,
) -> None:
    if results + dead + as_json + dry_run + delete > 1:
        raise Misuse(
            "--results, --dead, --json, --dry-run and --delete print different things on stdout: give only one of them"
        )
    if options["accept_incomplete"] and not cmd:
        raise Misuse("--accept-incomplete first runs the items that the job has: give CMD too")
    records_output = collect or results
    if keep_order:
        check_keep_order(ungroup=ungroup, prints_batches=batch > 1 and not records_output)
    # An outage would log a warning for each partition's lease.
    logging.getLogger("holdfast").setLevel(logging.ERROR)
    records = JobRecords(client, job, ttl)
    if delete:
        delete_job(records, cmd)
        return
    output = records_to_print(records, results=results, dead=dead)
    if not cmd and (results or dead):
        if keep_order:
            print_in_order(output, read_input(source, null)[0])
        else:
            print_records(output)
        warn_of_pending_items(records)
        warn_of_cut_lists(records)
        return
    if placeholder is None:
        warn_of_braces(cmd)
    job_command = JobCommand(cmd, batch, records_output, timeout, "{}" if placeholder is None else placeholder)
    workers = workers or usable_cpus()
    job_command.check()  # before the input is read, which may take long
    items, default_wait_s = read_input(source, null)
    settings = JobSettings(
        workers=workers, wait_s=default_wait_s if wait is None else wait, wait_finished=wait is not None, **options
    )
    with contextlib.closing(items):
        if dry_run:
            items.read_to_end()
            print_commands(planned_commands(records, job_command, settings, items))
            warn_of_cut_lists(records)
            return
        with progress() as (show, aside):
            printer = choose_printer(
                workers, aside, collect=job_command.collect, keep_order=keep_order, ungroup=ungroup
            )
            member = JobMember(records, job_command, settings, items, tell=say, show=show, printer=printer)
            with (
                SUPERVISOR.in_charge(client, is_single=False),
                handling(ENDING, lambda signum, frame: member.interrupt(signum)),
            ):
                summary = member.run()
        if summary.status == "nothing to do" and placeholder is None and source is None:
            refuse_items_in_command(cmd)  # no earlier, since another process may bring the items
        if as_json:
            click.echo(json.dumps(dataclasses.asdict(summary)))
        else:
            print_summary(summary)
        print_records(output, items if keep_order else None)
    sys.exit(job_exit_code(summary))


def check_keep_order(*, ungroup: bool, prints_batches: bool) -> None:
    """Raise `Misuse` if other options make ``--keep-order`` impossible."""
    if ungroup:
        raise Misuse("--keep-order holds output back, and --ungroup prints it at once: give one of them, not both")
    if prints_batches:
        raise Misuse(
            "--keep-order cannot order the output of batches, because a batch mixes items from all over the "
            "input: leave --batch out, or add --results to print each item's result separately, in input "
            "order"
        )


def records_to_print(records: JobRecords, *, results: bool, dead: bool) -> Iterator[dict[str, Any]]:
    """Return what ``--results`` or ``--dead`` print. The records are read lazily, and so after the job has run."""
    if results:
        return completions(records)
    return dead_letters(records) if dead else iter(())


def choose_printer(
    workers: int, aside: Aside | None, *, collect: bool, keep_order: bool, ungroup: bool
) -> OutputPrinter | None:
    """Return the printer of the commands' output, or None if they write straight to stdout and stderr."""
    keep_order = keep_order and not collect
    # A person who watches a single command wants its output at once. A file or a pipe must get no failed tries.
    if ungroup or (workers == 1 and not keep_order and (collect or is_terminal(sys.stdout))):
        return None
    allow_files(workers)
    return OutputPrinter(aside, keeps_order=keep_order)


def delete_job(records: JobRecords, cmd: tuple[str, ...]) -> None:
    """Delete the job and its records. Raises `Misuse` if it has members, or if ``cmd`` is given."""
    if cmd:
        raise Misuse("--delete deletes the job and runs nothing: leave CMD out")
    items = records.delete_unused()
    engine: Any = records.client.session.engine
    if engine.capabilities.engine == "sqlite":
        compact(engine.path)
    say(f"{records.job}: deleted the job and its {count(items, 'item')}")


def read_input(source: IO[bytes] | None, null: bool) -> tuple[JobInput, float]:
    """Start to read ``source`` or stdin. Return the items, and the default of ``--wait`` for that kind of input."""
    if source is not None:
        return start_reading(source, say, name=source.name, null=null), 0.0
    if not has_input():
        return JobInput(), math.inf
    with contextlib.suppress(OSError):  # sys.stdin may have been replaced by an object without a file descriptor
        found = os.fstat(sys.stdin.fileno())
        # On Windows, a pipe has the same device and inode as the null device.
        if stat.S_ISCHR(found.st_mode) and os.path.samestat(found, os.stat(os.devnull)):
            return JobInput(), WAIT_S
    return start_reading(sys.stdin.buffer, say, null=null), 0.0
