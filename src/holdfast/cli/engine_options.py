"""The engine that a verb uses: its options, and the messages that name it."""

from __future__ import annotations

import functools
from collections.abc import Callable, Mapping
from typing import Any

import click

from ..secret_url import SecretUrl
from .output import say
from .parameters import DURATION, URL

ENGINE_HELP = (
    "Use this engine: redis://host, sqlite:///path, …; file:PATH or env:NAME if a file or variable has its URL.  "
    "[default: HOLDFAST_URL, or a file on this machine]"
)
NAMESPACE_HELP = (
    "Use only names in this namespace, so that applications can share an engine.  "
    "[default: HOLDFAST_NAMESPACE, or none]"
)
TTL_HELP = (
    "Let others take over if this process has not renewed its lease for TIME (90, 90s, 5m).  "
    "[default: 15s, or the engine's session timeout]"
)


Options = Mapping[str, Any]
"""The values of a command's options, and of its arguments, by their names in Python."""


def engine_options(
    command: Callable[..., Any], *, only_looks: Callable[[Options], bool] = lambda options: False
) -> Callable[..., Any]:
    """Add the options ``--engine`` and ``--namespace`` to a click command.

    The command receives a connected client as its argument ``client``, which is closed when the command returns. The
    engine's URL is printed first, unless the command has a ``--quiet`` option and it is given. A missing SQLite file is
    created, unless ``only_looks(options)`` returns True to say that the command only reads.

    A command that gets the nodes of a store in its argument ``map`` needs no engine, and its ``client`` is None.
    """

    @click.option("--engine", type=URL, help=ENGINE_HELP)
    @click.option("--namespace", default="", envvar="HOLDFAST_NAMESPACE", metavar="NAME", help=NAMESPACE_HELP)
    @functools.wraps(command)
    def with_client(*args: Any, engine: SecretUrl | None, namespace: str, **options: Any) -> Any:
        if options.get("map") is not None:
            return command(*args, client=None, **options)
        # These imports are local so that subcommands that need no engine start faster.
        from ..engines import resolve, target_or_default
        from ..sync import Client

        url = target_or_default(engine)
        # The argument "machine" requires locks that work at least across all processes of this machine. This rejects
        # in-memory engines, whose locks work only within one process.
        found: Any = resolve(url, namespace, "machine")
        if not options.get("quiet"):
            name_engine(url, found.capabilities.scope)
        if only_looks(options):
            look_only(found)
        with Client(found) as client:
            return command(*args, client=client, **options)

    return with_client


def looking_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the options ``--engine`` and ``--namespace`` to a read-only click command.

    This is like `engine_options`, but a missing SQLite file is not created. The command does not count as read-only if
    it gets ``--probe``, which acquires a lock.
    """
    return engine_options(command, only_looks=lambda options: not options.get("probe"))


def ttl_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the option ``--ttl``, the length of the command's lease, to a command."""
    return click.option("--ttl", type=DURATION, metavar="TIME", help=TTL_HELP)(command)


def look_only(engine: Any) -> None:
    """Prevent a SQLite engine from creating its database file, for commands that only inspect locks. If the file is
    missing, tell the user, because the path may be mistyped.
    """
    if engine.capabilities.engine == "sqlite":
        engine.creates = False
    if lacks_file(engine):
        say(f"there is no file {engine.path}: either no lock was ever taken there, or the path is wrong")


def lacks_file(engine: Any) -> bool:
    """Return whether ``engine`` is a SQLite engine whose database file does not exist."""
    if engine.capabilities.engine != "sqlite":
        return False
    from ..engines.sqlite.file import is_missing

    return is_missing(engine.path)


def name_engine(url: str, scope: str) -> None:
    """Tell the user on stderr which backend stores the locks. Print its ``url``, and its ``scope``, which says whether
    the locks work across machines.
    """
    if url == "sqlite://":
        from ..engines.sqlite.engine import default_scope, default_url

        # The path of the default SQLite file depends on the user's environment, so look it up.
        url, scope = default_url(), default_scope()
    say(f"{SecretUrl(url)} ({scope})")
