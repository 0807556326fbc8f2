"""Describe the command ``holdfast`` in Markdown. click's own layout is not used, since it changes between versions."""

import inspect
import re
import textwrap
from collections.abc import Iterator

import click

from holdfast._commands.cli.main import holdfast


def escaped(text: str) -> str:
    """Join a help text into one line, and escape Markdown's special characters. Text in backticks is not escaped."""
    parts = re.split(r"(`[^`]*`)", " ".join(text.split()))
    return "".join(part if part.startswith("`") else re.sub(r"([*<|\\])", r"\\\1", part) for part in parts)


def paragraphs(text: str) -> Iterator[str]:
    """Yield the paragraphs of a command's help text as Markdown. A paragraph that is marked as preformatted
    becomes a fenced code block.
    """
    for paragraph in re.split(r"\n\n+", inspect.cleandoc(text)):
        if paragraph.startswith("\b\n"):
            yield f"```text\n{textwrap.dedent(paragraph[2:])}\n```"
        else:
            yield textwrap.fill(escaped(paragraph), 120, break_long_words=False, break_on_hyphens=False)


def value_of(parameter: click.Parameter) -> str:
    """Return what a command's ``--help`` shows in place of a parameter's value, such as ``TIME`` or ``one|many``."""
    if parameter.metavar:
        return parameter.metavar
    if isinstance(parameter.type, click.Choice):
        return "|".join(map(str, parameter.type.choices))
    return (parameter.name or "").upper()


def argument(one: click.Argument) -> str:
    """Format the command-line argument ``one`` for a usage line, such as ``NAME`` or ``[FILE]...``."""
    if one.metavar:
        return one.metavar
    return (value_of(one) if one.required else f"[{value_of(one)}]") + ("..." if one.nargs < 0 else "")


def option(one: click.Option) -> str:
    """Return a Markdown bullet point that documents the command-line option ``one``, with its names and help text."""
    names = ", ".join([*one.opts, *one.secondary_opts]) + ("" if one.is_flag or one.count else f" {value_of(one)}")
    default = f" [default: {one.default}]" if one.show_default and isinstance(one.default, str | int | float) else ""
    return f"- `{names}`: {escaped((one.help or '') + default)}" + (" [required]" if one.required else "")


def sections(command: click.Command = holdfast, path: str = "holdfast") -> Iterator[str]:
    """Yield the Markdown documentation of ``command`` and all its subcommands, one paragraph at a time.

    ``path`` is what a user types to run the command, such as "holdfast store".
    """
    arguments = [argument(one) for one in command.params if isinstance(one, click.Argument)]
    is_group = isinstance(command, click.Group)
    yield f"## `{path}`"
    yield "`" + " ".join([path, "[OPTIONS]", *arguments, *["SUBCOMMAND ..."] * is_group]) + "`"
    yield from paragraphs(command.help or "")
    if options := [option(one) for one in command.params if isinstance(one, click.Option)]:
        yield "\n".join(options)
    if isinstance(command, click.Group):
        context = click.Context(command)
        for verb in command.list_commands(context):
            inner = command.get_command(context, verb)
            assert inner is not None
            yield from sections(inner, f"{path} {verb}")
