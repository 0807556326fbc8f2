"""The verb ``holdfast status``."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any

import click

from ...model import RATE_LIMITS, Snapshot
from ...sync import Client
from ..core_access import Session, drive
from ..status.document import document_pieces
from ..status.listing import find, find_exactly
from ..status.overview import Overview, gather, look_at, look_at_turnstiles
from ..status.recovery_delay import read_delay
from .engine_options import looking_options
from .output import console_for_results, printable
from .parameters import flag_option
from .verbs import Verb

HELP = """\
Show the status of an engine: leaders of elections, members of groups and their health, owners of partitions, holders of
locks, and who waits for them. The last failovers follow. If free locks are held back because the engine may have lost
data, the first lines say why and until when.

\b
  holdfast status
  holdfast status lock:invoice          # only what has a kind:name, or a name, that starts like this
  holdfast status --exact invoice:42    # only this name; quick however many keys the server has
  holdfast status once:                 # the records that `once` keeps of its keys
  holdfast status --failovers           # the steps of each failover
  holdfast status --json | jq '.locks[] | select(.waiting > 0)'

If there are very many locks, those with the most waiters are shown, and the others are counted. --all and --json show
everything, which takes long if `once` has finished very many keys. --without-once leaves those out.

To see the last failovers of an election or of partitions without members, give the whole name (election:scheduler). The
fields of --json are described in docs/status.md.
"""


PAGE = 1000
"""How many locks are read and printed at a time."""


@click.command("status", cls=Verb, help=HELP)
@click.argument("prefix", default="")
@flag_option("--all", "everything", help="Do not shorten the output: list every lock, member and partition.")
@flag_option(
    "--failovers",
    help=(
        "Show only the latest failovers (new election leaders and partition owners), each with a timeline of "
        "what happened."
    ),
)
@flag_option("--json", "as_json", help="Print the status as one JSON document.")
@flag_option("--without-once", help="Leave out the records that `once` keeps of its keys.")
@flag_option("--exact", help="Take PREFIX as a whole name, or kind:name, and look it up without a search.")
@looking_options
def command(
    client: Client, prefix: str, everything: bool, failovers: bool, as_json: bool, without_once: bool, exact: bool
) -> None:
    session = client.session
    with_marks = not without_once
    pages: Iterable[Sequence[Snapshot]] = ()
    if exact:
        if not prefix:
            raise click.UsageError("--exact needs a name, as in: holdfast status --exact invoice:42")
        found = drive(find_exactly(session, prefix, with_marks=with_marks))
        if as_json:  # JSON knows a rate limit only by the name of its semaphore
            locks = [lock for lock in found.locks if lock.turnstile.address != RATE_LIMITS + prefix]
            found = replace(found, locks=locks)
        view = with_delay(session, drive(look_at(session, found, prefix)))
    elif as_json:
        view, pages = in_pages(session, prefix, as_stored=True, with_marks=with_marks)
    elif failovers:
        view = drive(gather(session, prefix, most=0, with_marks=False))
    elif everything:
        view, pages = in_pages(session, prefix, with_marks=with_marks)
    else:
        view = drive(gather(session, prefix, most=_rows(), with_marks=with_marks and bool(prefix)))
        view = with_delay(session, view)

    if as_json:
        # The document is built first, so that an error cannot leave a part of it.
        parts = [*document_pieces(view, everything, pages), "\n"]
        for start in range(0, len(parts), PAGE):
            click.echo("".join(parts[start : start + PAGE]), nl=False)
    elif failovers:
        print_failovers(view.without_starts(), prefix, exact=exact)
    else:
        print_overview(view.without_starts(), pages, None if everything else _rows(), prefix, exact=exact)


def _rows() -> int:
    """Return how many rows a shortened table has. The import is late because ``--json`` needs no tables."""
    from .status_output import ROWS

    return ROWS


def in_pages(
    session: Session, prefix: str, *, as_stored: bool = False, with_marks: bool = True
) -> tuple[Overview, Iterator[Sequence[Snapshot]]]:
    """Return the status with the first page of locks, and an iterator that reads the other pages.

    Those with the most waiters come first. ``as_stored`` matches and sorts by the stored names, which JSON has.
    """
    found = drive(find(session, prefix, with_marks=with_marks))
    locks = found.locks
    if as_stored:
        named = [
            lock
            for lock in locks
            if lock.turnstile.address.startswith(prefix) or lock.turnstile.name.startswith(prefix)
        ]
        locks = sorted(named, key=lambda lock: lock.turnstile.address)
    first = locks[:PAGE]
    others = [lock.turnstile for lock in locks[PAGE:]]
    view = with_delay(session, drive(look_at(session, replace(found, locks=first), prefix)))
    return view, (
        drive(look_at_turnstiles(session, others[start : start + PAGE])) for start in range(0, len(others), PAGE)
    )


def with_delay(session: Session, view: Overview) -> Overview:
    return view.with_delay(drive(read_delay(session)))


def named(prefix: str, exact: bool) -> str:
    if exact:
        return f" with the name '{printable(prefix)}'"
    return f" that starts with '{printable(prefix)}'" if prefix else ""


def print_overview(
    view: Overview, pages: Iterable[Sequence[Snapshot]], rows: int | None, prefix: str, *, exact: bool = False
) -> None:
    """Print what `in_pages` returns, in tables of at most ``rows`` rows. ``prefix`` is named if nothing matched."""
    from .status_output import StatusTables, delay_notice

    if view.delay is not None:
        click.echo(delay_notice(view.delay, view.at) + "\n")
    if view.is_empty:
        click.echo("nobody holds anything" + named(prefix, exact))
        return
    console = console_for_results()
    tables = StatusTables(console.width, rows, is_held_back=view.delay is not None, times_waits=view.times_waits)

    def show(part: Any, is_first: bool = False) -> None:
        if not is_first:
            console.print()
        console.print(part)

    for number, part in enumerate(tables.sections(replace(view, failovers=()))):
        show(part, is_first=number == 0)
    for page in pages:
        click.echo("\n" + "\n".join(tables.more_locks(page)))
    for part in tables.sections(Overview(view.at, failovers=view.failovers)):
        show(part, is_first=not (view.elections or view.groups or view.partitions or view.locks))


def print_failovers(view: Overview, prefix: str, *, exact: bool = False) -> None:
    """Print the steps of each failover."""
    from .status_output import story

    if not view.failovers:
        click.echo("no failover is recorded" + named(prefix, exact))
    for number, failover in enumerate(view.failovers):
        click.echo(("\n" if number else "") + "\n".join(story(failover)))
