"""The options that connect a subcommand to its engine."""

import functools
import math
import os
from collections.abc import Callable, Mapping
from typing import Any, Literal

import click
from click.core import ParameterSource

from ..._util.secret_url import SecretUrl
from .output import say
from .parameters import URL, DurationType, time_option

ENGINE_HELP = (
    "The URL of the engine, such as redis://host or sqlite:///path. Write file:PATH or env:NAME to "
    "read the URL from a file or an environment variable. sqlite:// is a local file, for one machine.  "
    "[default: HOLDFAST_URL]"
)
NAMESPACE_HELP = (
    "Keep locks and jobs in this namespace, apart from other applications on the same engine.  [default: "
    "HOLDFAST_NAMESPACE, or none]"
)
PATIENCE_HELP = (
    "Give up if the engine has not answered a request for TIME.  [default: HOLDFAST_PATIENCE, or 5s, or all of a "
    "--timeout once it has answered]"
)
TTL_HELP = (
    "Let others take over if this process has not renewed its lease for TIME, such as 90, 90s or 5m.  "
    "[default: 15s; on ZooKeeper, a takeover then takes 24s]"
)

SCOPE_TEXTS = {"process": "this process only", "machine": "this machine only", "fleet": "shared between machines"}

ttl_option = time_option("--ttl", help=TTL_HELP)

type Options = Mapping[str, Any]
"""The values of a command's options, and of its arguments, by their names in Python."""

type Access = Literal["reads", "edits", "creates"]
"""What a command does to the engine's data. Only one that creates data makes a missing SQLite file."""


def engine_options(
    command: Callable[..., Any], *, access_of: Callable[[Options], Access] = lambda options: "creates"
) -> Callable[..., Any]:
    """Add the engine's options to a command, and pass it a connected ``client``."""

    @click.option("--engine", type=URL, help=ENGINE_HELP)
    @click.option("--namespace", default="", envvar="HOLDFAST_NAMESPACE", metavar="NAME", help=NAMESPACE_HELP)
    @time_option(
        "--patience", type=DurationType(most=86400.0, above_zero=True), envvar="HOLDFAST_PATIENCE", help=PATIENCE_HELP
    )
    @functools.wraps(command)
    def with_client(
        *args: Any, engine: SecretUrl | None, namespace: str, patience: float | None, **options: Any
    ) -> Any:
        if options.get("map") is not None:
            # With --node, the command needs no engine.
            return command(*args, client=None, **options)
        # Subcommands that need no engine start faster without these imports.
        from ... import sync
        from ...engines import resolve
        from ...engines.common.key_eviction import guard_against_eviction

        access = access_of(options)
        url = engine_url(engine, access)
        # An engine in memory is refused, since its locks would hold within this process only.
        found: Any = resolve(url, namespace, "machine")
        if not options.get("quiet"):
            click.get_current_context().meta["holdfast.engine"] = name_engine(url, found.capabilities.scope)
        if access != "creates":
            look_only(found)
        elif not options.get("probe"):  # the console's probe takes a lock that protects nothing
            guard_against_eviction(found, None)
        # The flag outranks HOLDFAST_FAIL_FAST_S, which may be exported for the services of the same machine.
        has_flag = click.get_current_context().get_parameter_source("patience") is ParameterSource.COMMANDLINE
        fail_fast_s = math.inf if has_flag else None
        # Process 1 has the command's own handler, so HOLDFAST_HANDLE_SIGTERM could only cause a warning there.
        handle_sigterm = False if os.getpid() == 1 else None
        with sync.Client(found, patience_s=patience, fail_fast_s=fail_fast_s, handle_sigterm=handle_sigterm) as client:
            return command(*args, client=client, **options)

    return with_client


def looking_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Like `engine_options`, for a command that only reads."""
    # `holdfast console --probe` acquires a lock to measure latency, so it needs to write to the database.
    return engine_options(command, access_of=lambda options: "creates" if options.get("probe") else "reads")


def editing_options(command: Callable[..., Any]) -> Callable[..., Any]:
    """Like `engine_options`, for a command that changes what others have stored."""
    return engine_options(command, access_of=lambda options: "edits")


def engine_url(given: SecretUrl | None, access: Access) -> SecretUrl:
    """Return the URL that is given, or that of HOLDFAST_URL. Without either, only a reader gets the local file."""
    from ...engines import named_target

    is_named = given is not None or "HOLDFAST_URL" in os.environ
    if not is_named and access == "reads":
        return SecretUrl("sqlite://")
    url: SecretUrl = named_target(given)
    return url


def look_only(engine: Any) -> None:
    """Keep a SQLite engine from creating its file. If that is missing, say so, because the path may be mistyped."""
    if engine.capabilities.engine == "sqlite":
        engine.creates = False
    if lacks_file(engine):
        say(f"there is no file {engine.path}: either no lock was ever taken there, or the path is wrong")


def lacks_file(engine: Any) -> bool:
    if engine.capabilities.engine != "sqlite":
        return False
    from ...engines.sqlite.file import is_missing

    return is_missing(engine.path)


def name_engine(url: str, scope: str) -> str:
    """Tell the user which engine is in use, and its scope. Return that text, which has no password."""
    if url.partition("?")[0] == "sqlite://":
        from ...engines.sqlite.engine import default_scope, default_url

        url = default_url() + url.removeprefix("sqlite://")
        scope = default_scope()
    name = f"{SecretUrl(url)} ({SCOPE_TEXTS.get(scope, f'this {scope}')})"
    say(name)
    return name
