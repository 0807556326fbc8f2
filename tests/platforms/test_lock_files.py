"""SQLite's lock files work by the rules of every system. Windows deletes no file that anybody has open."""

import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

import holdfast
from holdfast.engines.sqlite.file import live_folder
from holdfast.engines.sqlite.liveness import LivenessChecks, LivenessLock, dead_processes

PROGRAM = """
import os, sys, holdfast
with holdfast.connect(sys.argv[1]).lock("x", ttl_s=600, timeout_s=60) as lease:
    print(lease.token, flush=True)
    if sys.argv[2] == "crashes":
        os._exit(0)
"""


@pytest.mark.parametrize("end", ["returns", "crashes"])
def test_a_program_can_be_run_again_however_it_ended(sqlite_url: str, end: str) -> None:
    tokens = []
    for _ in range(2):
        done = subprocess.run([sys.executable, "-c", PROGRAM, sqlite_url, end], capture_output=True, check=False)
        assert (done.returncode, done.stderr) == (0, b"")
        tokens.append(int(done.stdout))
    assert tokens[0] < tokens[1]


def test_a_closed_client_leaves_no_file_of_its_own_and_none_open(tmp_path: Path) -> None:
    path = tmp_path / "a b 锁" / "locks.db"
    with holdfast.connect(f"sqlite:///{path}") as hf, hf.lock("x"):
        pass
    assert list(live_folder(path).iterdir()) == []
    path.parent.rename(tmp_path / "moved")


def test_a_lock_file_that_another_program_has_open_fails_nothing_and_is_deleted_later(tmp_path: Path) -> None:
    """Virus scanners and backup programs open files at any time."""
    closed = LivenessLock(tmp_path, "closed", 0o600)
    LivenessLock(tmp_path, "dead", 0o600).close(remove=False)
    with (tmp_path / "closed.alive").open("rb"), (tmp_path / "dead.alive").open("rb"):
        closed.close(remove=True)
        assert "dead" in list(dead_processes(tmp_path))
    list(dead_processes(tmp_path))
    assert list(tmp_path.iterdir()) == []


def test_clients_that_check_at_once_all_see_that_a_process_is_dead(tmp_path: Path) -> None:
    LivenessLock(tmp_path, "dead", 0o600).close(remove=False)
    with ThreadPoolExecutor(4) as threads:
        answers = threads.map(lambda _: LivenessChecks(tmp_path).is_alive("dead"), range(400))
    assert not any(answers)


def test_the_lock_file_of_a_live_process_is_neither_taken_for_dead_nor_deleted(tmp_path: Path) -> None:
    lock = LivenessLock(tmp_path, "live", 0o600)
    assert list(dead_processes(tmp_path)) == []
    assert LivenessChecks(tmp_path).is_alive("live")
    assert lock.exists
    lock.close(remove=True)
