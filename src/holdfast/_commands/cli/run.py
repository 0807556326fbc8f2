"""The verb ``holdfast run``."""

import sys
from typing import override

import click

from ...errors import AcquireTimeout, Misuse
from ...sync import Client
from ..processes.run import run
from ..processes.run_lock import MOST_HOLDERS
from .engine_options import engine_options, ttl_option
from .output import LEASE_LOST, NOT_ACQUIRED, say
from .parameters import CMD, Parsed, flag_option, grace_option, number_option, time_option
from .verbs import Verb

HELP = f"""\
Run CMD while holding the lock NAME. However many machines start this, CMD runs on one at a time.

\b
  holdfast run nightly -- ./backup.sh
  holdfast run nightly --timeout 0 -- ./backup.sh            # give up at once if another process has the lock
  holdfast run nightly --once-per 1d -- ./backup.sh          # skip it if it has succeeded today
  holdfast run reports -n 3 -- ./report.sh                   # on up to three machines at a time
  holdfast run deploy --ttl 20 -- sh -c 'deploy --fence $HOLDFAST_TOKEN'

holdfast renews the lock while CMD runs, and forwards signals to CMD. If CMD exits after a forwarded signal, its
remaining processes are stopped before the lock is released.

Otherwise holdfast keeps the lock until the background jobs of CMD have ended too. It does not wait for a process in a
new session, so start a daemon with setsid. Outside Linux, it sees only the process group of CMD, and at a terminal no
job at all. The exit code is still that of CMD. SIGINT, SIGTERM, SIGHUP or SIGQUIT during this wait stops the jobs, and
holdfast exits with 128 + the signal's number.

\b
CMD inherits the terminal, open files and the environment, including HOLDFAST_URL. It also gets:
  HOLDFAST_TOKEN   the fencing token
  HOLDFAST_NAME    the name of the lock
  HOLDFAST_PERIOD  with --once-per: the start of the period, in ISO 8601
  HOLDFAST_MARKS   identifies the processes of CMD; leave it unchanged

To hide the engine's password from CMD, use --engine file:PATH, and run CMD as a user who cannot read that file. Under
systemd, CMD can send notifications if the unit has NotifyAccess=all.

If the lock is at risk, holdfast sends SIGTERM to CMD and all processes that it started, and SIGKILL after --grace. It
keeps the lock until all have exited. `holdfast lead` and `holdfast each` stop their commands in the same way.

In an outage, SIGTERM comes when the lease has --grace or a third of --ttl left, whichever is less, and SIGKILL comes
before the lease expires. Raise --ttl to survive longer outages. After `holdfast evict`, CMD has at most 10 s to exit.
If the lock is taken by force, CMD runs until the next renewal, and then has at most 2 s.

If holdfast is killed on Linux, a guard process stops CMD before the lease expires. With PostgreSQL's
ends_with_connection, CMD may then briefly overlap with the next holder. Ctrl-Z suspends both CMD and the renewals; if
the lease has expired when you resume, CMD is killed.

If only holdfast is paused, as by SIGSTOP, CMD keeps running without the lock, and only fencing protects your data.
holdfast cannot signal another user's process, as under sudo. It waits for that process, which keeps running even if the
lease is lost. On Linux, any other process escapes only if it leaves its parent and its process group, and clears
HOLDFAST_MARKS.

A run inside another run of the same NAME would wait for itself. On Linux it exits with 2 instead, unless it has
--timeout or --once-per, or can share the lock. This check can miss a run in a new session, as under su -c, so give such
a run a --timeout.

\b
Exit codes: that of CMD; {NOT_ACQUIRED} lock not acquired; {LEASE_LOST} lease lost; 126 CMD cannot be executed;
127 CMD not found.
"""


def parse_holders(text: str) -> int:
    """Parse the value of ``-n``. The error has a hint for users of flock."""
    if not (text.isdecimal() and 1 <= int(text) <= MOST_HOLDERS):
        raise Misuse(
            f"{text!r} is not a number from 1 to {MOST_HOLDERS} (-n is how many processes may hold the lock at once); "
            "to give up at once, as flock -n does, use --timeout 0"
        )
    return int(text)


class RunVerb(Verb):
    """A verb whose error has a hint for users of flock."""

    @override
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        try:
            return super().parse_args(ctx, args)
        except click.NoSuchOption as unknown:
            if unknown.option_name not in ("-c", "--command"):
                raise
            hint = "a command line for the shell is written as in: holdfast run NAME -- sh -c 'a | b'"
            raise click.UsageError(f"No such option {unknown.option_name!r}; {hint}", ctx) from None


@click.command("run", cls=RunVerb, help=HELP)
@click.argument("name")
@click.argument("cmd", nargs=-1, required=True, type=CMD)
@ttl_option
@time_option(
    "-w",
    "--timeout",
    help=(
        "Give up if the lock is not free after TIME. With --timeout 0, --once-per or --busy-exit 0, a recovery delay "
        "is waited out even beyond TIME, so that CMD is not skipped while the lock is free. A lock with a waiter is "
        "treated as busy.  [default: no limit, or the period of --once-per]"
    ),
)
@time_option(
    "--once-per",
    help="Run CMD once in each period, such as each day (1d). If it has succeeded in this one, exit with 0.",
)
@flag_option("--at-most-once", help="With --once-per: do not repeat a run that failed or was killed.")
@click.option("--tz", metavar="ZONE", help="With --once-per: the time zone of the periods.  [default: the machine's]")
@time_option(
    "--slack",
    help=(
        "With --once-per: treat starts that are less than TIME apart as the same run. Make any --timeout at least "
        "this long, or a start just before its period is skipped.  [default: 30s, or a quarter of a short period]"
    ),
)
@grace_option
@number_option(
    "-n",
    "--holders",
    type=Parsed(parse_holders, "integer"),
    help=(
        "Let up to N processes hold the lock at the same time. Python's hf.lock(NAME) does not wait for runs that "
        "share the lock. For flock's -n, use --timeout 0.  [default: 1]"
    ),
)
@flag_option(
    "-s",
    "--shared",
    help=(
        "Hold the lock together with any number of processes that use --shared. Python's hf.lock(NAME) does not wait "
        "for them."
    ),
)
@flag_option("-x", "--exclusive", help="Hold the lock alone, also against --shared.  [default]")
@flag_option(
    "--no-wait-background",
    help="Release the lock as soon as CMD exits, and leave its background jobs running, as for a script that starts a "
    "service.",
)
@flag_option("-q", "--quiet", help="Print only errors, and a wait for a background job. A busy lock is not an error.")
@number_option(
    "-E",
    "--busy-exit",
    type=click.IntRange(0, 255),
    default=NOT_ACQUIRED,
    help="The exit code if the lock is not acquired within --timeout.",
)
@engine_options
def command(
    client: Client,
    name: str,
    cmd: tuple[str, ...],
    ttl: float | None,
    timeout: float | None,
    once_per: float | None,
    at_most_once: bool,
    tz: str | None,
    slack: float | None,
    grace: float,
    holders: int | None,
    shared: bool,
    exclusive: bool,
    no_wait_background: bool,
    quiet: bool,
    busy_exit: int,
) -> None:
    if shared + exclusive + (holders is not None) > 1:
        raise Misuse(
            "--shared, --exclusive and -n each set how many processes may hold the lock: give only one of them"
        )
    if once_per is None and (at_most_once or tz is not None or slack is not None):
        raise Misuse("--at-most-once, --tz and --slack need --once-per")
    if once_per is not None and (shared or (holders or 1) > 1):
        raise Misuse("--once-per needs the lock alone: leave out --shared and -n")
    rules = None
    if once_per is not None:
        from ..core_access import periods

        rules = periods(client.capabilities, name, once_per, slack_s=slack, tz=tz, at_most_once=at_most_once)

    def tell(line: str) -> None:
        if not quiet:
            say(line)

    try:
        code = run(
            client,
            name,
            cmd,
            tell,
            holders=None if shared else holders or 1,
            ttl_s=ttl,
            timeout_s=once_per if timeout is None else timeout,
            grace_s=grace,
            once_per=rules,
            is_job=timeout == 0 or rules is not None or busy_exit == 0,
            # Even a quiet run says this. A daemon that a cron job has started would otherwise keep the lock unnoticed.
            tell_of_background=None if no_wait_background else say,
        )
    except AcquireTimeout as busy:
        tell(str(busy))
        sys.exit(busy_exit)
    sys.exit(code)
