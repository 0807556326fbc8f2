"""Another placeholder than {}, and the warning of braces that were meant for the command."""

import os
import shlex
import subprocess

import pytest

from holdfast._commands.cli.each_output import warn_of_braces
from holdfast._commands.jobs.command import JobCommand
from holdfast.errors import Misuse


def test_with_another_placeholder_braces_stay_as_they_are() -> None:
    command = JobCommand(("find", "%", "-exec", "cp", "{}", "%.{}", ";"), placeholder="%")
    assert command.arguments([b"a%{}"]) == [b"find", b"a%{}", b"-exec", b"cp", b"{}", b"a%{}.{}", b";"]
    assert JobCommand(("ls", "@@", "x{}"), 2, placeholder="@@").arguments([b"a", b"b"]) == [b"ls", b"a", b"b", b"x{}"]


@pytest.mark.skipif(os.name == "nt", reason="the commands here are a Unix's")
def test_another_placeholder_is_as_safe_in_the_code_of_a_shell() -> None:
    command = JobCommand(("sh", "-c", "echo item 'text{}' \"item\""), placeholder="item")
    assert subprocess.check_output(command.arguments([b"$(id); '"])) == b"$(id); ' text{} $(id); '\n"
    with pytest.raises(Misuse, match="special characters"):
        JobCommand(("ssh", "host", "ls", "%"), placeholder="%").arguments([b"a; b"])


@pytest.mark.parametrize(("placeholder", "says"), [("", "-I needs"), ("%", "needs the placeholder '%'")])
def test_a_placeholder_that_is_empty_or_unused_is_refused(placeholder: str, says: str) -> None:
    with pytest.raises(Misuse, match=says):
        JobCommand(("echo", "{}"), placeholder=placeholder)


@pytest.mark.parametrize(
    ("line", "is_told"),
    [
        ("find {} -name '*.log' -exec rm -r {} ;", True),
        ("sh -c 'find {} -execdir rm {} +'", True),
        ("sh -c 'ls {} | xargs -I {} rm {}'", True),
        ("""curl --data '{"opts": {}}' users/{}""", True),
        ("""curl --data '{"name": "{}"}' users""", False),
        ("find {} -exec true ;", False),
        ("scp {} host:{}", False),
    ],
)
def test_braces_that_seem_meant_for_the_command_are_pointed_out(
    line: str, is_told: bool, capsys: pytest.CaptureFixture[str]
) -> None:
    warn_of_braces(tuple(shlex.split(line)))
    assert ("-I %" in capsys.readouterr().err) == is_told
