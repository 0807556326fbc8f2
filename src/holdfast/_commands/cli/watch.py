"""The verb ``holdfast watch``, which shows the status live in the terminal."""

import json
import os
import sys
from collections import deque
from typing import Any

import click

from ..._printable import printable_address
from ..._util.clock import wall
from ...model import CHANGED, NUDGE, Signal
from ...sync import Client
from ..core_access import drive
from ..status.events import StatusEvent
from ..status.follow import StatusFollower
from .engine_options import looking_options
from .formatting import clock, span
from .output import literal_console, printable
from .parameters import DurationType, flag_option, time_option
from .streams import can_overwrite
from .terminal import TerminalControl
from .verbs import Verb

HELP = """\
Show the status of an engine live: leaders, members, owners of partitions, and who waits for locks. q or Ctrl-C ends it.

\b
  holdfast watch
  holdfast watch partitions:orders      # only what has a kind:name, or a name, that starts like this
  holdfast watch | tee fleet.log        # without a terminal: one line for each event
  holdfast watch --json                 # events as JSON lines: {at, address, kind, text}

The status is read again after each change that the engine signals, and at least at the --interval, so a brief lock can
be missed. If the engine cannot be reached, the command says so and keeps trying. The last 100 elections, groups and
sets of partitions that have lost all members stay on the screen.

With --json, the kinds of event are joined, left, suspect and alive for members, out and back for outages, leader,
failover, and moved for partitions. Recovery delays and restarts of a leader's command are printed only without --json.
Acquisitions and releases are not events.

An event has the time that was recorded for it, or else the time of the poll. If polls were over 3 s apart and no time
was recorded, the event gives both bounds: in JSON, not_before and at. The kind left means that a member is no longer
listed, whatever the cause. An elected candidate "leads" only once it has recorded that, since it may have died.
"""

TEXT_ONLY_KINDS = ("held_back", "resumed", "restart")
"""The kinds of events that --json leaves out, since programs rely on the documented kinds."""

EVENTS = 6
"""How many events the screen shows."""


@click.command("watch", cls=Verb, help=HELP)
@click.argument("prefix", default="")
@time_option(
    "--interval",
    type=DurationType(0.1, 3600),
    default="1s",
    help="How often to refresh the display of locks and elections. Changes may appear sooner.",
)
@flag_option("--json", "as_json", help="Print each event as a JSON document on one line.")
@looking_options
def command(client: Client, prefix: str, interval: float, as_json: bool) -> None:
    follower = StatusFollower(client.session, prefix, interval)
    if as_json or not can_overwrite(sys.stdout):
        while True:
            for event in drive(follower.look()):
                if not as_json:
                    click.echo(line(event))
                elif event.kind not in TEXT_ONLY_KINDS:
                    click.echo(as_json_line(event))
            sys.stdout.flush()
            drive(follower.wait())
    show(follower)


def as_json_line(event: StatusEvent) -> str:
    return json.dumps({name: value for name, value in event._asdict().items() if value is not None})


def line(event: StatusEvent) -> str:
    where = f"{printable_address(event.address)}: " if event.address else ""
    bound = "" if event.not_before is None else f" (at some time since {clock(event.not_before, date=True)})"
    return f"{clock(event.at, date=True)}  {where}{printable(event.text)}{bound}"


def show(follower: StatusFollower) -> None:
    """Show the status on the full screen, and exit when the user presses q or a signal arrives."""
    from rich.live import Live

    for name in ("COLUMNS", "LINES"):  # some shells export the size that the window had when they started
        os.environ.pop(name, None)
    console = literal_console()
    events: deque[StatusEvent] = deque(maxlen=EVENTS)
    control = TerminalControl(lambda: follower.mailbox.post(Signal(NUDGE)))
    with control.active():
        while control.exit_code is None:
            with Live(console=console, screen=True, auto_refresh=False) as live:
                while control.exit_code is None and not control.is_suspended:
                    if control.is_resized:
                        control.is_resized = False
                        # Redraw at once with the data at hand, and have the next round refresh it.
                        follower.mailbox.post(Signal(CHANGED))
                    else:
                        events.extend(drive(follower.look()))
                    live.update(screen(follower, list(events), console.width, console.height), refresh=True)
                    drive(follower.wait())
            if control.is_suspended:
                control.suspend()
    sys.exit(control.exit_code)


def screen(follower: StatusFollower, events: list[StatusEvent], width: int, height: int) -> Any:
    """Return the full screen: the heading, the tables and the latest ``events``."""
    from rich.console import Group
    from rich.layout import Layout
    from rich.text import Text

    from .status_output import StatusTables, delay_notice

    parts: list[Any] = []
    view = follower.view
    if view is not None:
        if view.delay is not None:
            parts += [Text(delay_notice(view.delay, view.at), style="yellow"), Text("")]
        rows = max(3, height // 2)
        tables = StatusTables.for_view(view, width, rows)
        for part in tables.sections(view):
            parts += [part, Text("")]
        if view.is_empty:
            parts.append(Text("nobody holds anything"))
    layout = Layout()
    head = Layout(heading(follower), size=2)
    if events and height >= 12:
        tail = Text("\n".join(line(event) for event in events), no_wrap=True, overflow="ellipsis")
        layout.split_column(head, Layout(Group(*parts)), Layout(tail, size=min(len(events), EVENTS)))
    else:
        layout.split_column(head, Layout(Group(*parts)))
    return layout


def heading(follower: StatusFollower) -> Any:
    """Return the top line: the time of the last update and, in an outage, how long it has lasted."""
    from rich.text import Text

    if follower.out_since is None:
        at = f"as of {clock(follower.view.at)}" if follower.view else ""
        return Text(f"{at}; q ends", style="dim", no_wrap=True, overflow="ellipsis")
    seen = f"as of {clock(follower.view.at)}; " if follower.view else ""
    lasts = span(wall() - follower.out_since)
    text = f"{seen}the engine has been unreachable for {lasts}, still trying: {printable(follower.trouble)}"
    return Text(text, style="bold red", no_wrap=True, overflow="ellipsis")
