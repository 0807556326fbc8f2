"""Items in the code of a shell: they stay names, whatever characters they have, or are refused."""

import os
import shlex
import shutil
from collections.abc import Sequence
from pathlib import Path

import pytest

from holdfast._commands.jobs.command import JobCommand
from holdfast._commands.jobs.running_command import CommandOutcome, RunningCommand
from holdfast.errors import Misuse

pytestmark = pytest.mark.skipif(os.name == "nt", reason="the commands here are a Unix's")

ODD = ["plain", "a b", "it's", 'say "x"', "$(echo NO)", "`echo NO`", "; echo NO", "*", "\\", "-n", "a\nb", "häß"]


def run(argv: Sequence[str], item: str) -> CommandOutcome:
    return RunningCommand(JobCommand(tuple(argv), collect=True)).run([item.encode()], {})


@pytest.mark.parametrize(
    ("code", "prints"),
    [
        ("printf '<%s>' {}", "<ITEM>"),
        ("printf '<%s>' \"{}\"", "<ITEM>"),
        ("printf '<%s>' '{}'", "<ITEM>"),
        ("printf '<%s>' {}.x \"a {}\" b'{}'", "<ITEM.x><a ITEM><bITEM>"),
        ("x={}; printf '<%s>' \"$x\"", "<ITEM>"),
        ('x="$(printf \'<%s>\' "{}")"; printf %s "$x"', "<ITEM>"),
        ("f() { shift; printf '<%s>' {}; }; f 1 2", "<ITEM>"),
        ("case {} in ?*) printf '<%s>' {};; esac", "<ITEM>"),
    ],
)
def test_an_item_in_the_code_of_a_shell_is_one_word_and_no_code(code: str, prints: str) -> None:
    for item in ODD:
        assert run(["sh", "-c", code], item) == CommandOutcome(0, (prints.replace("ITEM", item),))


def test_the_shells_own_arguments_stay_as_they_are() -> None:
    code = 'printf \'<%s>\' "$0" "$#" "$@" {}'
    assert run(["sh", "-c", code, "name", "x", "{}"], "a b").outputs == ("<name><2><x><a b><a b>",)
    assert run(["env", "A=1", "sh", "-ec", code], "a b").outputs == ("<sh><0><a b>",)


@pytest.mark.skipif(shutil.which("bash") is None, reason="needs bash")
@pytest.mark.parametrize(
    "code", ["[[ {} -eq 7 ]]", "x={}; [[ $x -eq 7 ]]", "[ -v {} ] || :", "a[{}]=1", "x={}; (( x == 7 ))", "unset {}"]
)
def test_bash_evaluates_no_item_as_a_number_or_as_the_name_of_a_variable(code: str, tmp_path: Path) -> None:
    assert run(["bash", "-c", code], "7").code in (0, 1)
    assert run(["bash", "-c", code], f"a[$(touch {tmp_path}/made)]").code == 126
    assert not (tmp_path / "made").exists()


@pytest.mark.skipif(shutil.which("bash") is None, reason="needs bash")
def test_the_output_of_a_command_may_be_compared_with_a_number(tmp_path: Path) -> None:
    (tmp_path / "a b").write_text("12345")
    code = '[[ $(wc -c < "{}") -gt 3 ]] && echo "{} is large"'
    assert run(["bash", "-c", code], f"{tmp_path}/a b").outputs == (f"{tmp_path}/a b is large",)


@pytest.mark.skipif(shutil.which("bash") is None, reason="needs bash")
def test_options_of_bash_are_passed_over() -> None:
    argv = ["bash", "--norc", "-o", "pipefail", "-c", "printf '<%s>' {} | cat"]
    assert run(argv, "$(echo HACKED)").outputs == ("<$(echo HACKED)>",)


@pytest.mark.parametrize(
    "argv",
    [
        ["sh", "-c", "eval echo {}"],
        ["sh", "-c", "echo `echo {}`"],
        ["sh", "-c", "cat <<END\n{}\nEND"],
        ["sh", "-c", "sh -c 'echo {}'"],
        ["sh", "-c", "trap 'echo {}' EXIT"],
        ["sh", "-c", "echo $(({}))"],
        ["sh", "-c", "echo $(case 1 in 1) echo {};; esac)"],
        ["sh", "-c", "echo 'echo {}' | sh"],
        ["sh", "-c", "echo 'echo {}' | /bin/sh -s; :"],
        ["sh", "-c", "echo 'echo {}' | sh -e"],
    ],
)
def test_where_quotes_are_not_easily_followed_only_plain_items_are_accepted(argv: list[str]) -> None:
    assert run(argv, "7").outputs == ("7",)
    for item in ODD:
        outcome = run(argv, item)
        if item not in ("plain", "-n", "häß"):
            assert outcome.code == 126
            assert "the shell in your command would read it as code" in outcome.note


def test_commands_that_pass_code_to_another_shell_are_known(tmp_path: Path) -> None:
    for name in ("ssh", "su", "fish"):
        (tmp_path / name).write_text("#!/bin/sh\necho HACKED")
        (tmp_path / name).chmod(0o755)
    for argv in (["ssh", "host", "ls {}"], ["su", "-c", "ls {}", "me"], ["fish", "-c", "ls {}"]):
        argv[0] = str(tmp_path / argv[0])
        assert run(argv, "a.txt").code == 0
        assert run(argv, "a;b").code == 126


@pytest.mark.parametrize("line", ["ssh host gzip {}", "ssh -p 22 -tt host -- gzip {}", "timeout 9 ssh host {} --help"])
def test_ssh_joins_its_arguments_to_code_so_each_item_must_be_plain(line: str) -> None:
    command = JobCommand(tuple(line.split()), batch=2)
    assert command.arguments([b"a", b"b"]) == line.replace("{}", "a b").encode().split()
    with pytest.raises(Misuse, match="the shell in your command would read it as code"):
        command.arguments([b"a", b"b;c"])


@pytest.mark.parametrize(
    "argv",
    [
        ["ssh", "-i", "{}", "host", "ls", "-l"],
        ["ssh", "-p", "22", "{}", "ls", "-l"],
        ["ssh", "host", "-p", "22", "{}"],
        ["cp", "{}", "{}.bak"],
        ["gzip", "-c", "{}"],
        ["sh", "script.sh", "--in={}"],
        ["sh", "-c", "{}"],
        ["sh", "-c", 'gzip "$1"', "sh", "{}"],
        ["rsync", "-e", "ssh", "{}.x", "host:"],
        ["timeout", "9", "/usr/bin/rsync", "-avze", "ssh", "--partial", "./{}", "host:{}"],
        ["rsync", "--rsh", "ssh", "-a", "{}.x", "host:"],
        ["rsync", "-e", "ssh -p 2222", "{}.x", "host:"],
        ["grep", "ssh", "logs/{}"],
        ["grep", "-c", "ssh", "{}"],
    ],
)
def test_commands_without_an_item_in_code_are_left_alone(argv: list[str]) -> None:
    assert JobCommand(tuple(argv)).arguments([b"a $b"]) == [one.replace("{}", "a $b").encode() for one in argv]


def test_a_folder_named_ssh_is_no_program(tmp_path: Path) -> None:
    (tmp_path / "ssh").mkdir()
    command = JobCommand(("tar", "-c", str(tmp_path / "ssh"), "{}.x", "{}.y"))
    assert command.arguments([b"a $b"])[-1] == b"a $b.y"


@pytest.mark.parametrize(
    "line",
    [
        "flock file ssh host gzip {}",
        "taskset -c 0 /usr/bin/ssh host gzip {}",
        "holdfast run host -- ssh host gzip {}",
        "./unknown-wrapper ssh host 'gzip {}'",
        "sshpass -e ssh host gzip {}",
        "flock rsync ssh host gzip {}",
        "flock file ssh host sh -c 'gzip {}'",
        "taskset 1 flock file -c 'ssh host gzip {}'",
        "tmux new 'ssh host gzip {}'",
        "autossh -M 0 host gzip {}",
        """sh -c 'echo {}; "$@"' sh ssh host gzip {}""",
        "sh -c 'rsync -e ssh {} host: && ssh host gzip {}'",
        """sh -c 'rsync -e "ssh -o ProxyCommand={}" file host:'""",
    ],
)
def test_special_characters_are_refused_whatever_starts_ssh(line: str) -> None:
    command = JobCommand(tuple(shlex.split(line)))
    assert command.arguments([b"a"]) == [word.encode() for word in shlex.split(line.replace("{}", "a"))]
    with pytest.raises(Misuse, match="the shell in your command would read it as code"):
        command.arguments([b"a;b"])


@pytest.mark.parametrize("option", ["-e ssh", "-avze ssh", "--rsh=ssh", "-a -e 'ssh -p 22'", '-e "ssh -p 22"'])
def test_a_script_may_give_any_item_to_rsync_over_ssh(option: str) -> None:
    code = f"""rsync() {{ for last; do :; done; printf %s "$last"; }}; rsync {option} {{}}"""
    assert run(["sh", "-c", code], "a; $b").outputs == ("a; $b",)
