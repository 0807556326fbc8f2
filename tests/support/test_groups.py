"""`make test` and `make test-rest` share CI's tests between them."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import groups

ROOT = Path(__file__).parents[2]
TESTS = {
    "core/test_a.py": "@pytest.mark.parametrize('on', ['redis', 'etcd'])\ndef test_a(on): pass",
    "core/test_slow.py": "@pytest.mark.slow\ndef test_slow(): pass",
    "contract/test_b.py": "@pytest.mark.parametrize('on', ['redis-trio', 'sqlite-trio'])\ndef test_b(on): pass",
    "hosts/test_c.py": "def test_c(): pass",
}


@pytest.fixture
def run(tmp_path):
    """Returns the output of pytest in a checkout with a few tests."""
    (tmp_path / "tests/support").mkdir(parents=True)
    for name in ("groups", "selection", "engines", "processor_time"):
        shutil.copy(ROOT / f"tests/support/{name}.py", tmp_path / "tests/support")
    (tmp_path / "tests/__init__.py").touch()
    (tmp_path / "pytest.ini").write_text("[pytest]\ntestpaths = tests\nmarkers = slow")
    for path, text in TESTS.items():
        (tmp_path / "tests" / path).parent.mkdir(exist_ok=True)
        (tmp_path / "tests" / path).write_text(f"import pytest\n{text}\n")

    def run(*arguments):
        plugins = ["-p", "tests.support.groups", "-p", "tests.support.processor_time"]
        environment = {**os.environ, "PYTEST_DISABLE_PLUGIN_AUTOLOAD": "1"}
        command = [sys.executable, "-m", "pytest", "-q", *plugins, *arguments]
        return subprocess.run(command, cwd=tmp_path, env=environment, check=True, capture_output=True, text=True).stdout

    return run


@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ("--groups only", {"test_a[redis]", "test_b[redis-trio]"}),
        ("--groups skip", {"test_a[etcd]", "test_slow", "test_b[sqlite-trio]", "test_c"}),
        ("--groups only tests/hosts", {"test_c"}),
    ],
)
def test_a_test_is_in_a_group_or_in_the_rest_and_a_named_path_runs_whole(run, arguments, expected):
    lines = run("--collect-only", *arguments.split()).splitlines()
    assert {line.partition("::")[2] for line in lines if "::" in line} == expected


def test_a_group_that_outgrows_its_share_is_reported(run, tmp_path):
    with (tmp_path / "tests/support/groups.py").open("a") as file:
        file.write("GROUPS = (Group('small', 0, ('core',)), Group('large', 1000, ('contract',)))\n")
    out = run("--groups", "only", "--processor-time=0")
    assert "small: OUTGREW ITS SHARE" in out
    assert "large\n" in out


def test_each_path_of_a_group_exists():
    assert [path for group in groups.GROUPS for path in group.paths if not (ROOT / "tests" / path).exists()] == []


def test_the_shares_leave_a_third_of_four_minutes_on_two_cores_for_a_busy_machine():
    assert sum(group.share_s for group, _ in groups.shares({})) <= 2 * 240 * 2 / 3
