"""A free lock with a new name on Redis, and a healthy cache's call, execute as many bytecodes as `record.toml` says."""

import json
import subprocess
import sys
import tomllib
from pathlib import Path

import pytest

from holdfast.lab.servers.redis import RedisServer
from tests.support import bytecodes, cache_bytecodes

# Each version of Python has its own bytecodes, and other systems take other paths. These are the ones of `.ci/run`.
# Elsewhere the tests are not collected, since a skip would fail CI.
__test__ = sys.implementation.cache_tag == "cpython-314" and sys.platform == "linux"

RECORDS = tomllib.loads(Path(__file__).with_name("record.toml").read_text())
RECORD = RECORDS["bytecodes"]
MARGIN = 0.02


def test_a_lock_with_a_new_name_executes_the_bytecodes_that_are_recorded(redis_url):
    printed = subprocess.check_output(
        [sys.executable, "-m", bytecodes.__name__, redis_url], cwd=Path(__file__).parents[2]
    )
    counts = {path: sum(by_function.values()) for path, by_function in json.loads(printed).items()}
    lines = "\n".join(f'"{path}" = {count}' for path, count in counts.items())
    assert counts == pytest.approx(RECORD, rel=MARGIN), (
        f"`python -m {bytecodes.__name__} URL` shows each function's count. A commit that raises the record says why. "
        f"If this is meant, write it into record.toml:\n[bytecodes]\n{lines}"
    )


def test_a_healthy_cache_executes_the_bytecodes_that_are_recorded(tmp_path_factory):
    with RedisServer(tmp_path_factory.mktemp("a")) as first, RedisServer(tmp_path_factory.mktemp("b")) as second:
        command = [sys.executable, "-m", cache_bytecodes.__name__, first.url, second.url]
        printed = subprocess.check_output(command, cwd=Path(__file__).parents[2])
    assert json.loads(printed) == pytest.approx(RECORDS["cache"], rel=MARGIN)


def test_the_work_of_other_libraries_is_not_counted():
    # In this process, an earlier test's lease can make each lock cost more, until the garbage collector frees it.
    program = """
import gc, tomllib
from tests.support import bytecodes

gc.disable()
for hook in (lambda event: None, lambda event: tomllib.loads("work = 1")):
    print(bytecodes.blocking("memory://", {"hooks": [hook]}).total())
"""
    # With `-c`, the hooks would have the file name of generated methods, and be counted.
    printed = subprocess.check_output([sys.executable, "-"], input=program, text=True, cwd=Path(__file__).parents[2])
    idle, busy = map(int, printed.split())
    assert busy == idle > 0
