"""The verb ``holdfast probe``, which checks a running ``holdfast lead``. Kubernetes can use it for its probes."""

import sys

import click

from ..leadership.state_file import Wanted, probe
from .output import printable
from .parameters import FILE
from .verbs import Verb

HELP = """\
Check a `holdfast lead --state FILE` that runs on this machine, for the probes of a container.

\b
  holdfast probe /tmp/lead                  # ready: it stands by, or it leads and CMD is ready
  holdfast probe /tmp/lead --is leading     # it leads, and CMD is ready
  holdfast probe /tmp/lead --is alive       # it renews its lease, or tries to

The current state is printed on stdout. If `holdfast lead` is paused, or was killed in another container, --is leading
can keep succeeding for up to its --ttl plus 2 s. Each probe starts Python, so allow it a generous timeout under a low
CPU limit.

\b
Exit codes: 0 if the answer is yes; 1 if it is no.
"""


@click.command("probe", cls=Verb, help=HELP)
@click.argument("file", type=FILE)
@click.option(
    "--is",
    "wanted",
    type=click.Choice(["ready", "leading", "alive"]),
    default="ready",
    show_default=True,
    help=(
        "What to check about the `holdfast lead` process. 'alive': it is running. 'leading': it won the "
        "election, and the program it runs has finished starting. 'ready': it is leading or on standby."
    ),
)
def command(file: str, wanted: Wanted) -> None:
    is_well, status = probe(file, wanted)
    click.echo(printable(status))
    sys.exit(not is_well)
