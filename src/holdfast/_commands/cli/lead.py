"""The verb ``holdfast lead``, which keeps a command running on exactly one machine."""

import sys
from dataclasses import replace
from typing import Any

import click

from ...sync import Client
from ..leadership.policy import RestartPolicy
from ..leadership.runner import LeaderRunner
from .engine_options import engine_options, ttl_option
from .output import say
from .parameters import CMD, FILE, FINITE, DurationType, flag_option, number_option, time_option
from .verbs import Verb

HELP = """\
Keep CMD running on exactly one of the machines that run this command.

\b
  holdfast lead scheduler --ttl 25 --grace 5 -- ./scheduler
  holdfast lead db --ttl 25 --grace 5 --ready-timeout 30 --hold-off 5 -- postgres -D data
  holdfast lead feed --ttl 25 --grace 5 -- sh -c 'echo READY=1 >&$HOLDFAST_READY_FD; exec feed --fence $HOLDFAST_TOKEN'

The machine that joins first is the leader and runs CMD. The others stand by. When the leader stops, dies or cannot
reach the engine, the machine that has stood by longest takes over. CMD must stay in the foreground. If it exits, it is
restarted, whatever its exit code is.

Keep --ttl well above --grace, or a short outage stops CMD. By default, CMD keeps running through 6 s without the
engine. With the --ttl and --grace above, it survives a failover of an engine that is set up as in
docs/high-availability.md#production-settings.

\b
CMD inherits the terminal, open files and the environment, including HOLDFAST_URL. It also gets:
  HOLDFAST_TOKEN     the fencing token
  HOLDFAST_NAME      the name of the election
  NOTIFY_SOCKET      a socket for sd_notify messages, as under systemd
  HOLDFAST_READY_FD  a file descriptor for the same messages; use it if CMD switches to another user
  WATCHDOG_USEC      with --watchdog: its time in microseconds
  HOLDFAST_MARKS     identifies the processes of CMD; leave it unchanged

CMD can send READY=1, WATCHDOG=1, STATUS=text for `holdfast status`, and RELOADING=1, which lasts until the next
READY=1. This command can itself be a systemd service of Type=notify, where a standby is reported as started too, or a
container's entry point without an init process.

SIGTERM to this command stops CMD and lets another machine lead. So does closing the terminal, except under nohup.
SIGUSR1, SIGUSR2 and SIGHUP are forwarded to CMD, but a SIGHUP within 3 s of the terminal closing is taken as the
hang-up.

CMD is stopped as under `holdfast run`, except that it gets SIGKILL at once if the leadership was taken by force, or if
this command is killed on Linux. If only this command is paused, as by SIGSTOP, two copies of CMD can overlap. Send the
fencing token with each write to protect your data.

\b
Exit codes: 0 stopped by SIGTERM; 129 the terminal closed; 130 stopped by Ctrl-C;
126 CMD cannot be executed; 127 CMD not found; with --once, that of CMD.
"""


@click.command("lead", cls=Verb, help=HELP)
@click.argument("name")
@click.argument("cmd", nargs=-1, required=True, type=CMD)
@ttl_option
@time_option(
    "--grace",
    type=FINITE,
    help=(
        "Give CMD this much time to exit after SIGTERM, then send SIGKILL. In an outage, CMD is stopped this long "
        "before the lease expires. If the engine hangs, only up to a third of --ttl is guaranteed.  [default: 10s; if "
        "the engine is unreachable, at most a third of --ttl]"
    ),
)
@flag_option(
    "--stops-children",
    help=(
        "CMD stops its own children, as a Celery worker does: send them SIGTERM only after CMD has ended. All still "
        "get SIGKILL after --grace. A shell script must exec the program, or forward the signal."
    ),
)
@click.option(
    "--on-unsure",
    type=click.Choice(["stop", "keep"]),
    help=(
        "When to stop CMD if the leader's lease cannot be renewed. 'stop': at once. 'keep': as late as "
        "possible, leaving CMD its --grace time to exit before the lease expires.  [default: keep; with "
        "ends_with_connection, stop]"
    ),
)
@time_option(
    "--ready-timeout",
    "ready_timeout_s",
    type=DurationType(above_zero=True, finite=True),
    help=(
        "Restart CMD if it does not report READY=1 within TIME. CMD reports this as it would to systemd "
        "(sd_notify), or by writing that line to the file descriptor HOLDFAST_READY_FD."
    ),
)
@time_option(
    "--watchdog",
    "watchdog_s",
    type=DurationType(above_zero=True, finite=True),
    help=(
        "Restart CMD if it sends no WATCHDOG=1 heartbeat for TIME, as with systemd's sd_notify. The check starts "
        "once CMD has sent READY=1."
    ),
)
@number_option(
    "--restarts",
    type=click.IntRange(0),
    default=5,
    help=(
        "If CMD ends or fails, start it again, up to N times within --window. After that, give up the "
        "leadership, so that another machine runs CMD."
    ),
)
@time_option(
    "--window",
    "window_s",
    type=FINITE,
    default="5m",
    help="Count only restarts of CMD within the last TIME towards the limit set by --restarts.",
)
@time_option(
    "--sit-out",
    "sit_out_s",
    type=FINITE,
    default="30s",
    help=(
        "If CMD fails more often than --restarts allows, this machine gives up the leadership. It then stays out "
        "of the election for TIME."
    ),
)
@time_option(
    "--hold-off",
    "hold_off_s",
    type=FINITE,
    default="0s",
    help=(
        "If the previous leader died without resigning, its CMD may still be running. In that case, wait for "
        "TIME before starting CMD here."
    ),
)
@click.option(
    "--state",
    type=FILE,
    metavar="FILE",
    help=(
        "Write the current state of this process, such as whether it is the leader, to FILE. Health checks can "
        "read it with `holdfast probe FILE`."
    ),
)
@flag_option(
    "--once",
    help=(
        "When CMD ends, exit with its exit code and let another machine become the leader. If CMD had to be stopped, "
        "a code of 0 becomes 1. By default, CMD is restarted."
    ),
)
@engine_options
def command(
    client: Client,
    name: str,
    cmd: tuple[str, ...],
    ttl: float | None,
    grace: float | None,
    state: str | None,
    **options: Any,
) -> None:
    # Where a lease ends with its connection, a leader that is unsure may have a successor already.
    options["on_unsure"] = options["on_unsure"] or ("stop" if client.capabilities.tied else "keep")
    policy = RestartPolicy(**options)
    if grace is not None:
        policy = replace(policy, grace_s=grace, keeps_full_grace=True)
    sys.exit(LeaderRunner(client, name, cmd, policy, say, ttl_s=ttl, state_file=state).run())
