"""A share of `make test-without-linux`, and the proof that it hides what it claims to hide."""

import subprocess
import sys

import pytest

from tools.without_linux import ROOT, environment
from tools.without_linux.fallbacks import FALLBACKS, TESTS

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="it imitates macOS on Linux")

SHARE = ("tests/hosts/test_macos.py", "tests/engines/sqlite/test_signals.py", "tests/commands/processes/test_child.py")

WHAT_HOLDFAST_SEES = """
import multiprocessing, os
from holdfast._commands.processes import process_table
from holdfast._util import clock, forks
from holdfast.engines.sqlite.engine import default_path

print(process_table.look_up(os.getpid()) is None, process_table.process_space() is None)
print(isinstance(forks._not_forked, forks._PidFlag), clock.now is clock.monotonic, "Library" in default_path().parts)
print(multiprocessing.get_start_method() == "spawn")
"""


@pytest.mark.parametrize("is_hidden", [True, False])
def test_linux_is_hidden_from_holdfast_even_in_a_grandchild(is_hidden: bool) -> None:
    parent = "import subprocess, sys; subprocess.run([sys.executable, '-c', sys.argv[1]], check=True)"
    command = [sys.executable, "-c", parent, WHAT_HOLDFAST_SEES]
    seen = subprocess.run(command, env=environment() if is_hidden else None, capture_output=True, text=True, check=True)
    assert seen.stdout.split() == [str(is_hidden)] * 6


def test_the_lists_name_lines_and_tests_that_exist() -> None:
    for fallback in FALLBACKS:
        assert fallback.line(), fallback
    assert [path for path in TESTS if not (ROOT / path).exists()] == []


@pytest.mark.timeout(600)
def test_the_share_passes_without_linux() -> None:
    command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", "-p", "tools.no_skips", *SHARE]
    done = subprocess.run(command, cwd=ROOT, env=environment(), capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
