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
    """Add the options ``--engine`` and ``--namespace`` to a command.

    The command gets a connected client as its argument ``client``. The client is closed when the command returns. If
    the command has an option ``--quiet``, it hides the line that names the engine. The file of an embedded engine is
    created if it is missing, unless ``only_looks`` returns True for the options that the user has given.
    """

    @click.option("--engine", type=URL, help=ENGINE_HELP)
    @click.option("--namespace", default="", envvar="HOLDFAST_NAMESPACE", metavar="NAME", help=NAMESPACE_HELP)
    @functools.wraps(command)
    def with_client(*args: Any, engine: SecretUrl | None, namespace: str, **options: Any) -> Any:
        from ..engines import resolve, target_or_default  # imported here, so that verbs without an engine start faster
        from ..sync import Client

        url = target_or_default(engine)
        # This scope refuses an engine that exists only in this process, because its locks would exclude nobody.
        found: Any = resolve(url, namespace, "machine")
        if not options.get("quiet"):
            name_engine(url, found.capabilities.scope)
        if only_looks(options):
            look_only(found)
        with Client(found) as client:
            return command(*args, client=client, **options)

    return with_client


def looking_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the same options as `engine_options` to a command that only looks, and therefore creates no file.

    With its option ``--probe`` it also takes a lock, and creates one. With ``map`` it does not use the client.
    """
    return engine_options(command, only_looks=lambda options: not options.get("probe") and options.get("map") is None)


def ttl_option(command: Callable[..., Any]) -> Callable[..., Any]:
    """Add the option ``--ttl``, the length of the command's lease, to a command."""
    return click.option("--ttl", type=DURATION, metavar="TIME", help=TTL_HELP)(command)


def look_only(engine: Any) -> None:
    """Let the embedded engine create no file. If its file is missing, print that, because the path may be mistyped."""
    if engine.capabilities.engine == "sqlite":
        from ..engines.sqlite.file import is_missing

        engine.creates = False
        if is_missing(engine.path):
            say(f"there is no file {engine.path}: either no lock was ever taken there, or the path is wrong")


def name_engine(url: str, scope: str) -> None:
    """Print the engine's URL on stderr, and whether its locks work across machines."""
    if url == "sqlite://":
        from ..engines.sqlite.engine import default_scope, default_url

        url, scope = default_url(), default_scope()  # the file depends on the user's environment
    say(f"{SecretUrl(url)} ({scope})")
