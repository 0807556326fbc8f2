"""The verb ``holdfast completion``, which prints a script that completes verbs and options in a shell."""

from typing import override

import click
from click.shell_completion import (
    BashComplete,
    CompletionItem,
    FishComplete,
    ShellComplete,
    ZshComplete,
    add_completion_class,
    get_completion_class,
)

from .verbs import Verb

HELP = """\
Print a script for your shell. With it, the Tab key completes holdfast's subcommands, their options, and files.

\b
  eval "$(holdfast completion bash)"             # in ~/.bashrc
  eval "$(holdfast completion zsh)"              # in ~/.zshrc, after compinit
  holdfast completion fish | source              # in ~/.config/fish/config.fish
"""


@click.command("completion", cls=Verb, help=HELP)
@click.argument("shell", type=click.Choice(["bash", "zsh", "fish"]))
@click.pass_context
def command(ctx: click.Context, shell: str) -> None:
    kind = get_completion_class(shell)
    assert kind is not None
    click.echo(kind(ctx.find_root().command, {}, "holdfast", "_HOLDFAST_COMPLETE").source())


class _Bash(BashComplete):
    """Tab completion for bash that also works after ``--option=``. Bash splits such an
    argument into two or three words.
    """

    name = "bash"

    @override
    def get_completion_args(self) -> tuple[list[str], str]:
        args, incomplete = super().get_completion_args()
        if incomplete == "=":
            return args, ""
        return [arg for arg in args if arg != "="], incomplete


class _WholeWord(ShellComplete):
    """Completes to ``--option=value``, for shells that replace the whole word."""

    @override
    def get_completions(self, args: list[str], incomplete: str) -> list[CompletionItem]:
        found = super().get_completions(args, incomplete)
        option, equals, _ = incomplete.partition("=")
        if equals and option.startswith("--"):
            for item in found:
                if item.type == "plain":
                    item.value = f"{option}={item.value}"
        return found


class _Zsh(_WholeWord, ZshComplete):
    name = "zsh"


class _Fish(_WholeWord, FishComplete):
    name = "fish"


for _shell in (_Bash, _Zsh, _Fish):
    add_completion_class(_shell)
