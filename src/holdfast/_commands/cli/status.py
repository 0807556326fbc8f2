"""The verb ``holdfast status``."""

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Any

import click

from ...model import RATE_LIMITS, Snapshot
from ...sync import Client
from ..core_access import Session, drive
from ..status.document import document_pieces
from ..status.listing import find, find_exactly
from ..status.overview import Overview, gather, look_at, look_at_linked
from ..status.recovery_delay import read_delay, recorded_delays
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

Use the same --engine and --namespace as your programs. If there are very many locks, those with the most waiters are
shown, and the others are counted. Without PREFIX, the records of `once` and the locks that holdfast takes for itself
are left out. With PREFIX, up to 100 records are read. --all and --json read everything, which is slow if `once` has
finished very many keys; --without-once avoids that. On Redis, a listing scans the whole database, unless you pass
--exact.

Only a few waiters of each client are shown, because its other threads or tasks wait inside the client. They may also
share one holder's entry, so a holder's own fencing token may be lower than the one shown.

Reading creates no records, but it may remove expired claims. Like any client, it sets up missing SQL tables, and
Redis's marker for detecting data loss.

\b
Terms in the tables:
  since     the time since the process joined, became leader, got the lock, or began to wait
  admitted  the process gets the lock when the recovery delay ends
  done      a record of `once`, which nobody holds; so are "begun" and "queued"
  shared    the kind of lock that `holdfast run --shared` and `run -n` hold; a run that waits for it is listed here
  suspect   the member's renewal is late; on ZooKeeper, a dead member looks alive until its session expires
  leaving   the member is handing over its partitions
  away      the member has left, and its partitions are reserved for its return
  gone      the member has died
  refused   how many checkpoints the member tried to save after its lease had ended
  took      the time without a leader, or until all partitions had moved; unknown after a crash

On etcd and ZooKeeper, a holder's time can read "at most", because it may include the wait. ZooKeeper does not tell when
a lease ends, so that time is "unknown". "Should own" is a member's number of partitions after rebalancing. "Last save"
is the age of its latest checkpoint, which is unknown in its first seconds. During a recovery delay, partitions "may be
held back" until their member reports that it has them, and a holder's time is "unknown". Afterwards that time includes
the delay. `watch` and the console leave out a delay that they have seen.

To see the last failovers of an election or of partitions without members, give the whole name (election:scheduler).

--json prints one object. Later releases may add fields, but will not remove any. Durations are in seconds, and times
are Unix timestamps. All fields but the last are lists:

\b
  elections   {name, leader, candidates}; leader is null, or a member with since_s and state
  groups      {name, members}
  partitions  {name, count, epoch, members, handing_over, unowned, held_back, declined}
  locks       {kind, name, capacity, limit, holders, waiting, claims}, for everything else that is held or waited for
  failovers   {kind, name, at, what, why, by, took_s, is_unfinished, steps}, latest first; a step is {at, what}
  pause       the recovery delay as {why, until, left_s}, or null if there is none or it could not be read

A claim is {owner, token, weight, admitted, age_s, held_s, remaining_s, id}. age_s includes the wait, and held_s does
not. The claims of locks also have payload and held_is_bound, which is true if held_s is only an upper bound. They also
have end_is_known, which is false on ZooKeeper, where remaining_s is always a whole lease. holders counts the admitted
claims, including records of `once` and claims that wait for the end of a recovery delay. The payload of a finished
key of `once` is left empty, because it contains the function's result.

A lock's claim also has waits. It is true for a waiter, and for two kinds of admitted claims: a party at a barrier, and
a run that keeps lock:NAME while it waits for shared:NAME. limit is the N of `run -n N` if all holders agree, or null.

A member of a group or election is a claim with a text payload, and a health of alive or suspect. On etcd and ZooKeeper
its held_s is an upper bound, so use since_s for a leader. took_s is null after a crash, for a first leader, and until
partitions have finished moving. is_unfinished is true while a former owner still keeps a partition.

\b
In each entry of partitions:
  members       a list of {name, owner, owned, wanted, leaving, load, state, saves, claim}
  state         alive, suspect, leaving, away or gone
  saves         {saved_at, refused}, or null if unknown; saved_at is null before the first save
  load          null if the member has reported none
  wanted        null if the intended assignment is unknown
  claim         null if the owner is not in the group
  handing_over  the numbers of the partitions that are moving
  unowned       the numbers of the partitions without an owner
  held_back     those of unowned that a recovery delay may be holding back
  declined      maps partition numbers to the members that declined them
  places        only with --all: a list of {partition, owner, wanted, token, load}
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
@flag_option(
    "--exact",
    help=(
        "Take PREFIX as a whole name, or kind:name, and look it up without a search. For a RedisLock, write "
        "redis-py:KEY."
    ),
)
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
    return view, (drive(look_at_linked(session, others[start : start + PAGE])) for start in range(0, len(others), PAGE))


def with_delay(session: Session, view: Overview) -> Overview:
    view = view.with_delay(drive(read_delay(session)))
    return replace(view, past_delays=recorded_delays(session))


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
    tables = StatusTables.for_view(view, console.width, rows)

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
