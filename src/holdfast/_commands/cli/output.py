"""How verbs print messages, tables and text, and the exit code of each error."""

from __future__ import annotations  # noqa: TID253

import os
import sys
from typing import TYPE_CHECKING, Any

import click

from ..._printable import printable as printable
from ...errors import AcquireTimeout, HoldfastError, LeaseLost, Misuse, OutcomeUnknown, Unavailable, Unsupported
from ..processes.cannot_start import CannotStart
from .streams import is_terminal

if TYPE_CHECKING:
    from rich.console import Console

UNAVAILABLE = 69
NOT_ACQUIRED = 75
LEASE_LOST = 76
UNSAFE = 78

EXIT_CODES = (
    (0, "success"),
    (1, "the work failed, for example an item of `each`, a check of `demo`, a store, or input or output"),
    (2, "the command line is wrong, does not fit the job of `each`, or asks for a feature that the engine lacks"),
    (UNAVAILABLE, "the engine cannot be reached"),
    (
        NOT_ACQUIRED,
        "`run` got no lock within --timeout, `handover` found no new leader, or another process is changing the store",
    ),
    (LEASE_LOST, "`holdfast run` lost its lease, and CMD was stopped"),
    (UNSAFE, "`holdfast doctor` found an unsafe setting; with --strict, risky and unreadable settings count too"),
    (126, "CMD cannot be executed"),
    (127, "CMD was not found"),
    (130, "interrupted by Ctrl-C; for other signals, the code is 128 + the number of the signal"),
)

TEXT_WIDTH = 110
"""Longer lines are hard to read, even on a wide terminal."""


def exit_code(error: HoldfastError) -> int:
    if isinstance(error, AcquireTimeout):
        return NOT_ACQUIRED
    if isinstance(error, LeaseLost):
        return LEASE_LOST
    if isinstance(error, CannotStart):
        return error.code
    if isinstance(error, (Misuse, Unsupported)):
        return 2
    return UNAVAILABLE if isinstance(error, (Unavailable, OutcomeUnknown)) else 1


def say(line: str) -> None:
    """Print a message to the user as one line on stderr."""
    click.echo(f"holdfast: {printable(line)}", err=True)


def show_line(line: str) -> None:
    """Print a line with a user's text, such as a path. A terminal gets it `printable`, and a pipe gets its bytes."""
    click.echo(printable(line) if is_terminal(sys.stdout) else os.fsencode(line))


def show_table(table: Any) -> None:
    """Print a `rich.table.Table` to stdout, adapted to the width of the terminal."""
    from .tables import fitted

    console = console_for_results()
    console.print(fitted(table, console.width))


def show_text(text: str, *, hanging: int = 2) -> None:
    """Print ``text``. On a terminal, wrap it between words, and indent continued lines by ``hanging`` more spaces."""
    import shutil  # Import these modules only when needed, so that subcommands that do not use them start faster.
    import textwrap

    width = min(TEXT_WIDTH, shutil.get_terminal_size().columns) if is_terminal(sys.stdout) else 0
    for line in text.split("\n"):
        if 0 < width < len(line):
            indentation = " " * (len(line) - len(line.lstrip()) + hanging)
            click.echo("\n".join(textwrap.wrap(line, width, subsequent_indent=indentation, break_on_hyphens=False)))
        else:
            click.echo(line)


def literal_console(*, stderr: bool = False) -> Console:
    """Return a console that prints text as it is. By default, rich interprets ``[bold]`` and ``:id:`` in names."""
    from rich.console import Console

    return Console(stderr=stderr, markup=False, emoji=False, highlight=False)


def console_for_results() -> Console:
    """Return a `rich.console.Console` for stdout.

    For a file or a pipe it has 200 columns, so that programs get unbroken lines, unless COLUMNS is set, as by
    ``watch``.
    """
    console = literal_console()
    # rich takes any output for a terminal if FORCE_COLOR is set, as it often is in CI.
    if not is_terminal(sys.stdout) and not os.environ.get("COLUMNS"):
        console.width = 200
    return console
