"""The verb ``holdfast handover``, which asks a leader to resign in favour of another machine."""

import click

from ...errors import OutcomeUnknown, Unavailable
from ...sync import Client, Election
from .engine_options import editing_options, lacks_file
from .output import NOT_ACQUIRED, printable, say
from .parameters import time_option
from .verbs import Verb

LOOK_S = 1.0
"""The timeout of the look for a mistyped name."""

HELP = f"""\
Let another machine lead NAME, for example before the present leader is repaired or gets a new version.

\b
  holdfast handover scheduler
  holdfast handover scheduler --to db-2 --for 1h       # and keep the present leader from leading for an hour

The present leader stops its command and confirms that, and only then the next one starts: nothing runs twice. This
works with `holdfast lead`, and with programs that use on_hand_over(). It can be run on any machine. If no other machine
stands by, the leader goes on, and this command waits for one.

\b
Exit codes: 0 another machine leads now, or the one that --to names; {NOT_ACQUIRED} it does not after --timeout. The
request is withdrawn then, but a leader that is stopping its command still hands over.
"""


@click.command("handover", cls=Verb, help=HELP)
@click.argument("name")
@click.option(
    "--to",
    metavar="HOST",
    help=(
        "The machine that should become the next leader. Give its host name, or host:pid as `holdfast status` shows it."
    ),
)
@time_option(
    "--for",
    "stay_out",
    default="0s",
    help=(
        "Keep the current leader from being elected again until TIME has passed, even if the new leader dies. Restart "
        "its `holdfast lead` to end that early."
    ),
)
@time_option("--timeout", default="1m", help="Wait at most TIME for the new leader to take over.")
@editing_options
def command(client: Client, name: str, to: str | None, stay_out: float, timeout: float) -> None:
    if lacks_file(client.session.engine):
        raise Unavailable(
            f"cannot find the leader of the election {name}, because the SQLite file for its locks does not "
            "exist: give --engine the URL that the leader uses"
        )
    election = client.election(name)
    if timeout and _is_deserted(election):
        # This is no error: a script may have started the candidates a moment ago.
        say(
            f"nobody leads or stands for election:{name}; check the name with `holdfast status`. "
            f"Waiting up to {timeout:g} s for a candidate"
        )
    leader = election.hand_over(to, stay_out_s=stay_out, timeout_s=timeout)
    click.echo(f"{printable(leader.owner)} leads {printable(name)} (token {leader.token})")


def _is_deserted(election: Election) -> bool:
    try:
        return election.leader(LOOK_S) is None and not election.candidates(LOOK_S)
    except Unavailable, OutcomeUnknown:  # the hand-over itself waits out an outage
        return False
