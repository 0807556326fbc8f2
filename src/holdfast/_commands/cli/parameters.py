"""Options that several verbs share, and the types of their values."""

from __future__ import annotations  # noqa: TID253

import math
import os
import re
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, override

import click

from ..._util.secret_url import SecretUrl
from ...errors import Misuse
from ..processes.environment import as_name

if TYPE_CHECKING:
    from click import ParamType as ParamType
    from click.shell_completion import CompletionItem
else:

    class ParamType(click.ParamType):
        """A base class that can be subscripted, which click's own allows only from version 8.4."""

        def __class_getitem__(cls, value: Any) -> type[ParamType]:
            return cls


class Parsed[T](ParamType[T]):
    """A type whose values are what ``parse`` returns. Its `Misuse` is reported with the name of the option."""

    def __init__(self, parse: Callable[[str], T], name: str = "text") -> None:
        self.parse = parse
        self.name = name

    @override
    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> T:
        try:
            return self.parse(value)
        except Misuse as wrong:
            self.fail(str(wrong), param, ctx)


TEXT = Parsed(as_name)
"""Text that means the same in every locale. `Verb` gives this type to all parameters that are plain strings."""


def _url(text: str) -> SecretUrl:
    from ...engines import read_url  # Importing this late lets subcommands that use no engine start faster.

    return read_url(text)


URL = Parsed(_url, "url")
"""A URL, ``file:PATH`` or ``env:NAME``."""


def names_of(known: Iterable[str] = ()) -> Parsed[list[str]]:
    """Return the type of names separated by commas. If any are ``known``, each must be one of those, in any case."""
    spellings = {name.lower(): name for name in known}

    def parse(text: str) -> list[str]:
        names = [name.strip() for name in text.split(",")]
        for name in names:
            if spellings and name.lower() not in spellings:
                raise Misuse(f"{name!r} is not a valid choice; choose from: {', '.join(spellings.values())}")
        return list(dict.fromkeys(spellings.get(name.lower(), name) for name in names if name))

    return Parsed(parse)


NAMES = names_of()


def list_option[F: Callable[..., Any]](
    *names: str, type: ParamType[Any] = NAMES, default: str | None = None, **settings: Any
) -> Callable[[F], F]:
    """Return an option that takes a list: ``-x a -x b`` means ``-x a,b``.

    ``type`` parses the whole list. Without the option and a ``default``, the value is None.
    """

    def convert(ctx: click.Context, param: click.Parameter, texts: tuple[str, ...]) -> Any:
        return type.convert(",".join(texts), param, ctx) if texts else None

    given = None if default is None else [default]
    return click.option(*names, type=str, multiple=True, default=given, callback=convert, **settings)


UNITS = {"ms": 0.001, "s": 1.0, "m": 60.0, "h": 3600.0, "d": 86400.0}


class DurationType(Parsed[float]):
    """A duration such as ``90``, ``500ms`` or ``1h30m``, converted to seconds.

    Values below ``least`` or above ``most`` are refused; with ``above_zero``, so is 0, and with ``finite``, infinity.
    """

    def __init__(
        self, least: float = 0.0, most: float = math.inf, *, above_zero: bool = False, finite: bool = False
    ) -> None:
        super().__init__(self._seconds, "duration")
        self.least = least
        self.most = most
        self.above_zero = above_zero
        self.finite = finite

    def _seconds(self, value: str) -> float:
        try:
            seconds = float(value)
        except ValueError:
            seconds = _with_units(value)
        if not seconds >= 0:  # also true for nan
            raise Misuse(
                f"{value!r} is not a duration; give a number of seconds, or a number with a unit, such as 500ms, "
                "90s, 1.5m, 2h or 1d"
            )
        if seconds == 0 and self.above_zero:
            raise Misuse("this option needs a duration of more than 0 seconds")
        if seconds == math.inf and self.finite:
            raise Misuse("this option needs a finite duration")
        if seconds < self.least:
            raise Misuse(f"{value} is too short; the shortest duration is {as_duration(self.least)}")
        if seconds > self.most:
            raise Misuse(f"{value} is too long; the longest duration is {as_duration(self.most)}")
        return seconds


DURATION = DurationType()
FINITE = DurationType(finite=True)


def time_option[F: Callable[..., Any]](*names: str, type: DurationType = DURATION, **settings: Any) -> Callable[[F], F]:
    """Return an option that takes a duration. The command gets it in seconds."""
    return click.option(*names, type=type, metavar="TIME", show_default=True, **settings)


def number_option[F: Callable[..., Any]](*names: str, type: Any = int, **settings: Any) -> Callable[[F], F]:
    """Return an option that takes a whole number."""
    return click.option(*names, type=type, metavar="N", show_default=True, **settings)


def flag_option[F: Callable[..., Any]](*names: str, help: str) -> Callable[[F], F]:
    """Return an option that takes no value. The command gets whether it was given."""
    return click.option(*names, is_flag=True, help=help)


def own_engine_option[F: Callable[..., Any]](purpose: str) -> Callable[[F], F]:
    """Return ``--engine`` for a verb that makes an engine of its own by default. The help begins with ``purpose``."""
    text = f"{purpose} the engine at this URL, such as redis://host.  [default: a temporary SQLite file]"
    return click.option("--engine", type=URL, help=text)


grace_option = time_option(
    "--grace", type=FINITE, default="10s", help="Give CMD this much time to exit after SIGTERM, then send SIGKILL."
)


def _with_units(text: str) -> float:
    """Convert a duration such as ``1h30m`` to seconds, or to nan if it is invalid."""
    number = r"(\d+\.?\d*|\.\d+)"
    units = "|".join(UNITS)
    if not re.fullmatch(f"({number}({units}))+", text.strip(), re.ASCII):
        return math.nan
    return sum(float(amount) * UNITS[unit] for amount, unit in re.findall(f"{number}({units})", text))


def as_duration(seconds: float) -> str:
    """Format seconds as an option takes them, such as ``500ms`` or ``1h``."""
    for unit in ("d", "h", "m", "s"):
        if seconds >= UNITS[unit] and seconds % UNITS[unit] == 0:
            return f"{seconds / UNITS[unit]:g}{unit}"
    return f"{seconds:g}s" if seconds >= 1 else f"{seconds * 1000:g}ms"


class FileName(ParamType[str]):
    """A value for which the shell completes file names."""

    name = "file"

    @override
    def shell_complete(self, ctx: click.Context, param: click.Parameter, incomplete: str) -> list[CompletionItem]:
        from click.shell_completion import CompletionItem  # imported here, so that other calls start faster

        return [CompletionItem(incomplete, type="file")]


class FileOrNames(FileName):
    """A nodes file, or the names of nodes."""

    @override
    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        return value if os.path.exists(value) else as_name(value)


FILE = FileName()

NODES = FileOrNames()

CMD = FileName()
"""The type of a program and its arguments."""
