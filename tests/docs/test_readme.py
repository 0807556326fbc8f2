"""The README's examples do what they say, and its one table is small, current and fair."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import ROOT
from tests.support.pages import blocks
from tools import availability_tables

READMES = [ROOT / "README.md", ROOT / "README.zh.md"]
CHECKS = """
print(hf.cell("sales").read().value, holdfast.HashRing(["a", "b"]).get_node("user:4"))
"""


@pytest.mark.parametrize("readme", READMES, ids=lambda readme: readme.name)
def test_the_write_is_stored_and_the_key_of_the_dead_node_is_served(readme: Path, tmp_path: Path) -> None:
    program = "".join(block.text for block in blocks(readme) if block.kind == "python")
    environment = {**os.environ, "HOME": str(tmp_path), "XDG_STATE_HOME": str(tmp_path)}
    command = [sys.executable, "-c", program + CHECKS]
    output = subprocess.check_output(command, cwd=tmp_path, env=environment, text=True, timeout=60)
    assert output == "answered by b\nb'1' a\n"


@pytest.mark.parametrize("readme", READMES, ids=lambda readme: readme.name)
def test_there_is_one_table_of_at_most_25_figures(readme: Path) -> None:
    (table,) = re.findall(r"(?m)(?:^\|.*\n)+", readme.read_text("utf-8"))
    figures = re.findall(r"\| (?:> )?[\d.,]+ (?=\|)", table)
    assert 0 < len(figures) <= 25


@pytest.mark.parametrize("readme", READMES, ids=lambda readme: readme.name)
def test_the_figures_are_the_measured_ones(readme: Path) -> None:
    text = readme.read_text("utf-8")
    assert "<!-- table: " in text
    assert text == availability_tables.page(readme.name), "run `python -m tools.availability_tables`"


def test_holdfast_s_stale_writes_are_counted_without_fencing_as_those_of_its_peers_are() -> None:
    unfenced = availability_tables.stale_writes("Redis: holdfast, token unchecked")
    assert unfenced != availability_tables.stale_writes("Redis: holdfast")
    assert f"without fencing | {unfenced} |" in availability_tables.page("README.md")


def test_a_service_that_stayed_down_is_not_quoted_as_safe() -> None:
    with pytest.raises(ValueError, match="no service"):
        availability_tables.stale_writes("ZooKeeper: kazoo")
