"""Every code block of the README and the docs is what it claims to be: it runs, or at least a machine can read it.

- ```python: a page's blocks run as one script, in order; prompts (>>>) as a doctest, tests by pytest.
- ```sh: ``holdfast …`` is read by the real command. Blocks that need nothing but holdfast, the embedded engine, common
  tools and the page's own files run, in order. ``<!-- not run: why -->`` on the line above keeps one from that.
- ```json, ```toml, ```yaml, ```ini are parsed.

A block whose first line is ``# counter.py`` is kept in a file of that name, which ``python counter.py`` in the page's
```sh runs.
"""

from __future__ import annotations

import configparser
import json
import os
import signal
import subprocess
import sys
import tomllib
from pathlib import Path

import click
import pytest
import yaml

from tests.support.pages import PAGES, ROOT, Block, blocks, check_command, commands, runs_anywhere

PATIENCE_S = 120.0
OTHER_NAMES = {"bash": "sh", "console": "sh", "py": "python", "python3": "python", "shell": "sh", "yml": "yaml"}


@pytest.mark.timeout(3 * PATIENCE_S)
@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_the_code_of_a_page_runs(page: Path, tmp_path: Path) -> None:
    found = blocks(page)
    files = {block.file: block.text for block in found if block.file}
    for name, text in files.items():
        (tmp_path / name).write_text(text)
    shell = [block for block in found if block.kind == "sh" and block.wanted and runs_anywhere(block.text, set(files))]
    called = {word for block in shell for words in commands(block.text) for word in words}
    python = [block.text for block in found if block.kind == "python" and block.wanted and block.file not in called]

    def run(name: str, texts: list[str], *command: str) -> None:
        if not texts:
            return
        (tmp_path / name).write_text("\n".join(texts))
        with subprocess.Popen(
            [*command, name],
            env={
                **os.environ,
                "HOLDFAST_URL": f"sqlite:///{tmp_path / 'page.db'}",
                "PATH": f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}",
                "PYTEST_ADDOPTS": "",
                "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1",
            },
            cwd=tmp_path,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
            start_new_session=True,
        ) as process:
            try:
                said, _ = process.communicate(timeout=PATIENCE_S)
            except BaseException:
                os.killpg(process.pid, signal.SIGKILL)  # with all that the page started
                raise
        assert process.returncode == 0, f"{name}, made of the blocks of {page}, failed:\n{said[-9000:]}\n{__doc__}"

    prompts = [text for text in python if ">>> " in text]
    script = [text for text in python if text not in prompts]
    run("prompts.txt", prompts, sys.executable, "-m", "doctest")
    if any("def test_" in text for text in script):
        run("test_page.py", script, sys.executable, "-m", "pytest", "-q", "-W", "error", "-p", "holdfast.testing")
    else:
        run("page.py", script, sys.executable)
    run("page.sh", [block.text for block in shell], "sh", "-eu")


def check(block: Block) -> None:
    assert block.kind != "indented", "fence it, so that it is tested: ```sh, ```text, …"
    assert block.kind not in OTHER_NAMES, f"call it ```{OTHER_NAMES[block.kind]}, so that it is tested"
    match block.kind:
        case "json":
            json.loads(block.text)
        case "toml":
            tomllib.loads(block.text)
        case "yaml":
            list(yaml.safe_load_all(block.text))
        case "ini":
            configparser.ConfigParser(strict=False, interpolation=None).read_string(block.text)
        case "sh":
            subprocess.run(["sh", "-n"], input=block.text, check=True, capture_output=True, text=True)
            for words in commands(block.text):
                if "holdfast" in words[:-1] and "install" not in words:
                    check_command(words[words.index("holdfast") + 1 :])
        case _:
            pass


def test_what_does_not_run_can_be_read() -> None:
    wrong: list[str] = []
    for page in PAGES:
        for block in blocks(page):
            try:
                check(block)
            except (AssertionError, ValueError, configparser.Error, yaml.YAMLError) as trouble:
                wrong.append(f"{page.relative_to(ROOT)}:{block.line}: ```{block.kind}: {trouble}")
            except click.ClickException as trouble:
                wrong.append(f"{page.relative_to(ROOT)}:{block.line}: holdfast … would say: {trouble.format_message()}")
            except subprocess.CalledProcessError as trouble:
                wrong.append(f"{page.relative_to(ROOT)}:{block.line}: no shell reads this: {trouble.stderr}")
    assert not wrong, "\n".join(wrong)


@pytest.mark.parametrize(
    "line",
    [
        "holdfast run x --tll 5 -- true",
        "A=1 sudo holdfast lock x",
        "true && holdfast status --engine",
        "holdfast run x",
    ],
)
def test_a_line_that_the_command_refuses_is_found(line: str) -> None:
    with pytest.raises(click.UsageError):
        check(Block("sh", f"holdfast status  # fine\n{line} >out  # not this\n", 1, True))
