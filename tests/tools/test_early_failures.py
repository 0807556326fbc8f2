"""A parallel run that never reaches its end has still told what failed, and why."""

import subprocess
import sys

CUT_SHORT = """
import os

def pytest_sessionfinish(session):
    if not hasattr(session.config, "workerinput"):
        os._exit(9)
"""


def test_a_failure_is_printed_before_the_end_of_the_run(tmp_path):
    (tmp_path / "conftest.py").write_text(CUT_SHORT)
    (tmp_path / "test_two.py").write_text("def test_good(): pass\ndef test_bad(): raise ValueError('the reason')\n")
    command = [sys.executable, "-m", "pytest", "-n", "1", "-p", "tests.support.early_failures", str(tmp_path)]
    ended = subprocess.run(command, capture_output=True, text=True, check=False)
    assert ended.returncode == 9
    assert "test_bad FAILED" in ended.stdout
    assert "ValueError: the reason" in ended.stdout
    assert "test_good" not in ended.stdout
