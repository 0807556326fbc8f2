"""Help texts on a terminal of 80 columns."""

from collections.abc import Iterator

import click
import pytest

from holdfast._commands.cli.main import VERBS, holdfast


def contexts(command: click.Command, name: str, parent: click.Context | None = None) -> Iterator[click.Context]:
    ctx = command.make_context(name, [], parent, resilient_parsing=True)
    yield ctx
    if isinstance(command, click.Group):
        for verb in command.list_commands(ctx):
            inner = command.get_command(ctx, verb)
            assert inner is not None
            yield from contexts(inner, verb, ctx)


@pytest.fixture(autouse=True)
def narrow(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("COLUMNS", "80")


def test_every_help_fits_and_keeps_all_its_words_whole() -> None:
    for ctx in contexts(holdfast, "holdfast"):
        shown = ctx.get_help()
        assert [line for line in shown.splitlines() if len(line) > 80] == [], ctx.command_path
        texts = [ctx.command.help, *(getattr(one, "help", "") for one in ctx.command.params)]
        words = " ".join(filter(None, texts)).replace("\b", "").split()
        assert set(words) - set(shown.split()) == set(), ctx.command_path


def test_the_first_screen_of_the_main_help_has_all_commands() -> None:
    first_screen = next(contexts(holdfast, "holdfast")).get_help().splitlines()[:24]
    assert VERBS.keys() <= {line.split()[0] for line in first_screen if line}


def test_a_long_example_is_continued_outside_of_quotes() -> None:
    layout = next(contexts(holdfast, "holdfast")).make_formatter()
    start, script = f"holdfast run {'n' * 50} --", "'echo one two three'"
    layout.write_text(f"\b\n  {start} sh -c {script}   # a remark")
    assert layout.getvalue().splitlines() == [f"  {start} sh -c \\", f"    {script}", "      # a remark"]
