"""The README's examples do what they say, and its one table is small, current and fair."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import ROOT
from tests.support.pages import blocks
from tools import summary_tables

READMES = [ROOT / "README.md", ROOT / "README.zh.md"]


@pytest.mark.parametrize("readme", READMES, ids=lambda readme: readme.name)
def test_the_example_prints_a_token_and_the_node_of_its_comment(readme: Path, tmp_path: Path) -> None:
    program = "".join(block.text for block in blocks(readme) if block.kind == "python")
    environment = {**os.environ, "HOME": str(tmp_path), "XDG_STATE_HOME": str(tmp_path)}
    command = [sys.executable, "-c", program]
    output = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True, timeout=60)
    token_line, node = output.splitlines()
    assert int(token_line.split()[-1]) > 0
    assert program.endswith(f"# {node}\n")


@pytest.mark.parametrize("readme", READMES, ids=lambda readme: readme.name)
def test_there_is_one_table_of_at_most_14_rows(readme: Path) -> None:
    (table,) = re.findall(r"(?m)(?:^\|.*\n)+", readme.read_text("utf-8"))
    _headings, _rule, *rows = table.splitlines()
    assert 0 < len(rows) <= 14


@pytest.mark.parametrize("name", summary_tables.PAGES)
def test_the_figures_are_the_measured_ones(name: str) -> None:
    assert (ROOT / name).read_text("utf-8") == summary_tables.page(name), "run `python -m tools.summary_tables`"


def test_a_service_that_stayed_down_is_not_quoted_as_safe() -> None:
    with pytest.raises(ValueError, match="no service"):
        summary_tables.stale_writes("ZooKeeper: kazoo")


@pytest.mark.parametrize(
    ("cell", "quoted"),
    [("0", "0.0 s"), ("0.4 + 15.2", "15.6 s"), ("0.5 + 0.5, not back", "1.0 s, and did not always recover")],
)
def test_downtime_includes_the_time_after_the_fault_and_hides_no_collapse(cell: str, quoted: str) -> None:
    assert summary_tables.downtime(cell, "en") == quoted


def test_a_trial_on_a_busy_machine_is_not_quoted() -> None:
    with pytest.raises(ValueError, match="idle machine"):
        summary_tables.downtime("3.0 + 1.0 (0.5 before the fault)", "en")
