"""Each example does what it promises, on SQLite and on Redis."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import ROOT
from tests.support.pages import blocks

EXAMPLES = ROOT / "examples"
FEW = ("--kills", "3")  # a machine that is slow, and starts processes slowly, has to come to an end, too

pytestmark = [pytest.mark.live]


def run(url: str, example: str, *arguments: str) -> str:
    """What it printed. It fails by itself where what it promises did not come true."""
    done = subprocess.run(
        [sys.executable, str(EXAMPLES / f"{example}.py"), *arguments],
        env={**os.environ, "HOLDFAST_URL": url},
        stdin=subprocess.DEVNULL,
        capture_output=True,
        text=True,
        timeout=110,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


def number(pattern: str, text: str) -> int:
    found = re.search(pattern, text)
    assert found is not None, text
    return int(found[1])


@pytest.mark.slow
def test_a_rate_limit_holds_in_any_window_though_workers_are_killed_and_start_anew(url: str) -> None:
    for _ in range(5):  # more than one on a busy machine only, whose workers never come to the limits
        told = run(url, "rate_limiter", "--kill-every", "0.7", *FEW)
        assert number(r"(\d+) calls", told) >= 30
        assert number(r"(\d+) were killed", told) > 0
        at_once, starts = number(r"at once: (\d+) at most", told), number(r"starts in 0.5 s: (\d+) at most", told)
        assert at_once <= 3
        assert starts <= 6
        if at_once > 1 and starts > 3:
            break
    assert (at_once > 1, starts > 3) == (True, True)


def test_a_value_that_many_miss_is_computed_by_one_and_by_the_next_where_that_one_dies(url: str) -> None:
    told = run(url, "cache_filled_once")
    assert "32 asked" in told
    assert "1 value seen" in told


def test_a_scheduler_skips_no_run_and_doubles_none_though_its_leaders_are_killed(url: str) -> None:
    told = run(url, "leader_only_scheduler", *FEW)
    assert number(r"(\d+) runs", told) == 25
    assert number(r"by (\d+) leaders", told) > 1
    assert "0 skipped, 0 doubled" in told


def test_an_example_needs_no_setting(tmp_path: Path) -> None:
    environment = {name: value for name, value in os.environ.items() if name != "HOLDFAST_URL"}
    done = subprocess.run(
        [sys.executable, str(EXAMPLES / "cache_filled_once.py"), "--processes", "2", "--threads", "1"],
        env={**environment, "XDG_STATE_HOME": str(tmp_path), "HOME": str(tmp_path)},
        capture_output=True,
        text=True,
        timeout=110,
        check=True,
    )
    assert "1 value seen" in done.stdout


@pytest.mark.slow
def test_the_sql_table_passes_the_contract_as_its_page_shows(tmp_path: Path) -> None:
    (block,) = [one for one in blocks(ROOT / "docs" / "other-engines.md") if "SqlTable" in one.text]
    (tmp_path / "test_sql_table.py").write_text(block.text)
    (tmp_path / "sql_table.py").write_bytes((EXAMPLES / "sql_table.py").read_bytes())
    done = subprocess.run(
        [sys.executable, "-m", "pytest", "-q", "test_sql_table.py", "-k", "mutex or version"],
        env={**os.environ, "PYTEST_ADDOPTS": "", "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"},
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=110,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
