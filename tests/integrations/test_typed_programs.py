"""The programs in ``typed`` use each integration as users do. A strict type checker finds no error in them."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import holdfast

PROGRAMS = Path(__file__).with_name("typed")

STRICT = ("--config-file=", "--strict", "--python-version=3.14", "--follow-imports=silent")
WITHOUT_STUBS = ("--ignore-missing-imports", "--allow-subclassing-any")
"""Django, Celery and APScheduler have no type annotations of their own."""


@pytest.mark.slow
def test_a_strict_type_checker_accepts_what_users_write(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "mypy", *STRICT, *WITHOUT_STUBS, f"--cache-dir={tmp_path}", str(PROGRAMS)]
    environment = {**os.environ, "MYPYPATH": str(Path(holdfast.__file__).parents[1])}
    checked = subprocess.run(command, env=environment, check=False, capture_output=True, text=True)
    assert checked.returncode == 0, checked.stdout
