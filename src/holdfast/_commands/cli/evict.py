"""The verb ``holdfast evict``, which takes locks away from processes that hang."""

import contextlib
import shlex
import sys

import click

from ...errors import HoldfastError, Misuse, Unsupported
from ...model import PLAIN_LOCK, RATE, ClaimView
from ...sync import Client
from ...sync.eviction import TIMEOUT_S, evict
from .. import core_access
from ..core_access import drive
from ..status.listing import shown_owner
from .engine_options import editing_options
from .formatting import span
from .output import printable, say
from .parameters import flag_option, time_option
from .verbs import Verb

HELP = """\
Take the lock NAME away from the process that holds it. This helps if the process hangs, but still renews its lease.

\b
  holdfast evict nightly
  holdfast evict catalog --kind rwlock --token 1795487048451894
  holdfast evict nightly --all                   # also remove the processes that wait; they queue again
  holdfast evict login:ann --kind rate           # forget the calls that a rate limit has counted
  holdfast evict --pause                         # stop holding back free locks after a loss

`holdfast run`, `lead` and `each` first get --timeout to stop their commands, except on a Redis quorum. Any other holder
loses the lock at once, but finds out only at its next renewal. Until then it may still act, so stop the process first,
or use fencing tokens. To replace a leader, prefer `holdfast handover`, which waits for a standby.

--kind redis-py frees a compat.RedisLock. A key that only redis-py's own lock has used is left alone.

After the engine may have lost data, free locks are held back until the lost leases have run out. --pause ends that wait
for all clients. If a forgotten holder is still at work, its lock can then have two holders.

\b
Exit code: 1 if nobody holds the lock, or with --pause if no lock is held back.
"""

KINDS = ("lock", "shared", "rwlock", "semaphore", RATE, "election", "group", "partition", PLAIN_LOCK)
"""The usual kinds of turnstiles, which `holdfast status` shows before the name."""


def needs_name(context: click.Context, parameter: click.Parameter, name: str | None) -> str | None:
    if name is None and not context.params.get("pause") and not context.resilient_parsing:
        raise click.MissingParameter(ctx=context, param=parameter, param_hint="'NAME'")
    return name


@click.command("evict", cls=Verb, help=HELP)
@click.argument("name", required=False, callback=needs_name)
@click.option(
    "--kind",
    default="lock",
    show_default=True,
    help=(
        "The kind of object that NAME refers to, as `holdfast status` shows it. The usual kinds are: "
        f"{', '.join(KINDS)}."
    ),
)
@click.option(
    "--token",
    type=int,
    help=(
        "Evict only the holder or waiter with exactly this token, which `holdfast status` shows. The token that a "
        "holder logs or writes may be lower."
    ),
)
@flag_option(
    "--all",
    "include_waiting",
    help=(
        "Evict the processes that wait for NAME as well as those that hold it. Waiting processes that are still "
        "running will queue again."
    ),
)
@time_option(
    "--timeout",
    default=f"{TIMEOUT_S:g}s",
    help="Wait at most TIME for the holder to stop its commands. With 0, evict it at once.",
)
@flag_option("--pause", help="End the recovery delay, in which free locks are held back. Takes no NAME.")
@editing_options
def command(
    client: Client, name: str | None, kind: str, token: int | None, include_waiting: bool, timeout: float, pause: bool
) -> None:
    if pause:
        if name is not None or token is not None or include_waiting or kind != "lock":
            raise Misuse("--pause ends the pause of all locks: leave out NAME, --kind, --token and --all")
        end_delay(client)
        return
    assert name is not None
    chosen = drive(core_access.choose_claims(client.session, kind, name, token=token, waiting=include_waiting))
    if not chosen:
        hint = hint_for_address(name) or hint_for_other_kind(client, kind, name, token)
        say(f"nobody holds {kind}:{name}" + (f" with token {token}" if token else "") + hint)
        sys.exit(1)
    evicted: list[ClaimView] = []
    try:
        evicted.extend(evict(client, chosen, timeout))
    finally:  # print only after evicting, so that an output error cannot stop the evictions halfway
        for claim in evicted:
            click.echo(f"evicted {printable(shown_owner(kind, claim.owner))} (token {claim.token})")


def end_delay(client: Client) -> None:
    """End the recovery delay for all clients, or exit with 1 if there is none."""
    if not core_access.shares_delay(client):
        raise Unsupported(f"the {client.capabilities.engine} engine cannot note that a pause is over: wait for its end")
    core_access.ping(client)  # unlike the requests about the recovery delay, this one is retried
    delay = drive(core_access.current_delay(client.session))
    if delay is None:
        # An end that is noted now would also cancel the wait of a client that has yet to notice a loss.
        say("no lock is held back; if your programs set recovery_s in their URL, give this command the same URL")
        sys.exit(1)
    core_access.end_delay(client)
    click.echo(f"ended the pause {span(delay.left_s)} early; locks were held back because {printable(delay.why)}")
    say("if a holder that the engine has forgotten is still at work, its lock can now have two holders")


def hint_for_address(name: str) -> str:
    """Return advice for a user who typed ``election:nightly`` for ``nightly --kind election``, or else ""."""
    kind, colon, rest = name.partition(":")
    command = f"holdfast evict {shlex.quote(rest)} --kind {kind}"
    return f"; for {name}, write: {command}" if colon and kind in KINDS else ""


def hint_for_other_kind(client: Client, kind: str, name: str, token: int | None) -> str:
    """Return advice if ``name`` is held under another of the usual kinds, or else ""."""
    with contextlib.suppress(HoldfastError):  # a hint must not change the exit code
        for other in KINDS:
            if other != kind and drive(
                core_access.find_claims(client.session, other, name, token=token, waiting=False)
            ):
                arguments = f"{shlex.quote(name)} --kind {other}" + (f" --token {token}" if token else "")
                return f"; for {other}:{name}, which is in use, write: holdfast evict {arguments}"
    return ""
