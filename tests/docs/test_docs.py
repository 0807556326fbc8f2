"""Every code block of the README and the docs is what it claims to be: it runs, or at least a machine can read it.

- ```python: a page's blocks run as one script, in order; prompts (>>>) as a doctest, tests by pytest.
- ```sh: ``holdfast …`` is read by the real command. Blocks that need nothing but holdfast, the embedded engine, common
  tools and the page's own files run, in order. ``<!-- not run: why -->`` on the line above keeps one from that.
- ```json, ```toml, ```yaml, ```ini are parsed.

A block whose first line is ``# counter.py`` is kept in a file of that name, which ``python counter.py`` in the page's
```sh runs.
"""

import configparser
import json
import subprocess
import tomllib
from pathlib import Path

import click
import pytest
import yaml

from tests.support.page_runs import PATIENCE_S, run_page
from tests.support.pages import PAGES, ROOT, Block, blocks, check_command, commands

OTHER_NAMES = {"bash": "sh", "console": "sh", "py": "python", "python3": "python", "shell": "sh", "yml": "yaml"}


@pytest.mark.timeout(3 * PATIENCE_S)
@pytest.mark.parametrize("page", PAGES, ids=lambda page: str(page.relative_to(ROOT)))
def test_the_code_of_a_page_runs(page: Path, tmp_path: Path) -> None:
    run_page(page, f"sqlite:///{tmp_path / 'page.db'}", tmp_path)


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
