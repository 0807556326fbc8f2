"""Completion of verbs, options and files in bash, zsh and fish."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest
from click.testing import CliRunner

from holdfast._commands.cli import completion  # noqa: F401  # registers the shells, as a real start does
from holdfast._commands.cli.main import VERBS, holdfast


def completed(shell: str, line: str) -> str:
    """What the command answers to the script of a shell, with the cursor at the end of the line."""
    words = line.split(" ")
    last = words[-1] if shell == "fish" else str(len(words) - 1)
    variables = {"_HOLDFAST_COMPLETE": f"{shell}_complete", "COMP_WORDS": line, "COMP_CWORD": last}
    return CliRunner().invoke(holdfast, env=variables, prog_name="holdfast").stdout


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_verbs_options_and_files_are_completed(shell: str) -> None:
    assert all(verb in completed(shell, "holdfast ") for verb in VERBS)
    assert re.findall(r"\w+", completed(shell, "holdfast ev"))[1] == "evict"
    assert {"--timeout", "--ttl"} <= set(re.findall(r"--[\w-]+", completed(shell, "holdfast run --t")))
    assert "--accept-loss" in completed(shell, "holdfast store repair --a")
    for line in ("holdfast run nightly -- ./b", "holdfast run nightly ./b", "holdfast place --nodes ./b"):
        assert re.match(r"file[\n,]\./b", completed(shell, line)), line


@pytest.mark.parametrize("shell", ["zsh", "fish"])
def test_a_value_after_an_equals_sign_is_completed_with_its_option(shell: str) -> None:
    """These shells replace the whole word."""
    assert "--on-unsure=keep" in completed(shell, "holdfast lead x --on-unsure=k")


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_the_script_asks_the_command(shell: str) -> None:
    done = CliRunner().invoke(holdfast, ["completion", shell], prog_name="holdfast")
    assert done.exit_code == 0
    assert f"_HOLDFAST_COMPLETE={shell}_complete" in done.stdout


@pytest.mark.skipif(sys.platform != "linux", reason="other systems may have no bash, or one that is too old")
def test_bash_completes_a_verb(tmp_path: Path) -> None:
    program = tmp_path / "holdfast"
    program.write_text(f'#!/bin/sh\nexec "{sys.executable}" -m holdfast "$@"\n')
    program.chmod(0o755)
    script = """
        eval "$(holdfast completion bash)"
        COMP_WORDS=(holdfast doc) COMP_CWORD=1
        _holdfast_completion holdfast
        echo "${COMPREPLY[@]}"
        COMP_WORDS=(holdfast lead x --on-unsure = k) COMP_CWORD=5
        _holdfast_completion holdfast
        echo "${COMPREPLY[@]: -1}"
        COMP_WORDS=(holdfast lead x --on-unsure =) COMP_CWORD=4 COMPREPLY=()
        _holdfast_completion holdfast
        echo "${COMPREPLY[@]}"
    """
    path = f"{tmp_path}{os.pathsep}{os.environ['PATH']}"
    done = subprocess.run(
        ["bash", "-c", script], env={**os.environ, "PATH": path}, capture_output=True, text=True, check=True
    )
    assert (done.stdout, done.stderr) == ("doctor\nkeep\nstop keep\n", "")
