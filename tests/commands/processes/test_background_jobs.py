"""`holdfast run` keeps its lock while the background jobs of its command work."""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from holdfast.lab.servers import eventually
from tests.support.commands import PROGRAM, Commands, is_running

pytestmark = [pytest.mark.live, pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists its processes")]

JOB = "exec > /dev/null 2>&1; echo $$ > new; mv new job.pid; while [ -e gate ]; do sleep 0.02; done\n"

AT_A_TERMINAL = (
    sys.executable,
    "-c",
    "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))",
)


@pytest.fixture
def on(sqlite_url: str, tmp_path: Path) -> Iterator[Commands]:
    (tmp_path / "job").write_text(JOB)
    with contextlib.closing(Commands(tmp_path, sqlite_url)) as commands:
        yield commands


def job_of(on: Commands) -> int:
    eventually((on.folder / "job.pid").exists)
    return int((on.folder / "job.pid").read_text())


def waiting_run(on: Commands, *options: str, script: str = "sh job &") -> tuple[subprocess.Popen[bytes], str]:
    """Start a run, and return it with its message once it waits for a background job."""
    run = on.start("run", "x", *options, "--", "sh", "-c", script)
    assert run.stderr is not None
    return run, next(line.decode() for line in run.stderr if b"background jobs" in line)


def is_free(on: Commands) -> bool:
    return not on.look("x").claims


@pytest.mark.parametrize("options", [[], ["--quiet"]])
def test_the_lock_lasts_until_the_job_ends_and_the_message_names_the_job(on: Commands, options: list[str]) -> None:
    run, message = waiting_run(on, *options, script="sh job & exit 3")
    assert f"waiting for process {job_of(on)} (sh)" in message
    assert "start it with setsid, or pass --no-wait-background" in message
    assert not is_free(on)
    on.open_gate()
    assert on.ended(run).code == 3
    assert is_free(on)


@pytest.mark.parametrize(
    "script", ["timeout 600 sh job &", "env -i timeout 600 sh job &", "nohup sh -c 'sleep 0.1; sh job &' &"]
)
def test_a_job_counts_in_another_group_without_its_environment_and_after_its_parent(on: Commands, script: str) -> None:
    run, _ = waiting_run(on, script=script)
    job = job_of(on)
    assert not is_free(on)
    on.open_gate()
    assert on.ended(run).code == 0
    assert not is_running(job)


def test_a_job_counts_at_a_terminal_where_it_has_no_group_of_its_own(on: Commands) -> None:
    run = on.start("run", "x", "--", "sh", "-c", "sh job &", before=AT_A_TERMINAL)
    assert run.stdout is not None
    assert any(b"background jobs" in line for line in iter(run.stdout.readline, b""))
    assert not is_free(on)
    on.open_gate()
    assert on.ended(run).code == 0


@pytest.mark.parametrize("script", ["setsid -f sh job", "(sleep 0.1; exec setsid sh job) &"])
def test_a_daemon_under_setsid_keeps_running_without_the_lock(on: Commands, script: str) -> None:
    assert on.run("run", "x", "--", "sh", "-c", script).code == 0
    assert is_running(job_of(on))
    assert is_free(on)


def test_a_signal_stops_the_jobs_and_the_period_has_not_had_its_run(on: Commands) -> None:
    run, _ = waiting_run(on, "--once-per", "300d")
    job = job_of(on)
    run.terminate()
    assert on.ended(run).code == 128 + signal.SIGTERM
    assert not is_running(job)
    assert on.run("run", "x", "--once-per", "300d", "--", "echo", "ran").out == "ran\n"


def test_an_eviction_stops_the_jobs_before_the_lock_is_free(on: Commands) -> None:
    run, _ = waiting_run(on)
    job = job_of(on)
    assert on.run("evict", "x").code == 0
    assert not is_running(job)
    assert on.ended(run).code == 76


def test_the_jobs_do_not_outlive_a_kill_of_holdfast(on: Commands) -> None:
    run, _ = waiting_run(on, script="timeout 600 sh job &")
    job = job_of(on)
    run.kill()
    eventually(lambda: not is_running(job))


def test_a_job_that_needs_the_same_lock_is_refused_instead_of_waiting_for_ever(on: Commands) -> None:
    done = on.run("run", "x", "--", "sh", "-c", '"$@" run x -- true &', "sh", *PROGRAM)
    assert "lock:x is held by an outer `holdfast run`" in done.err


def test_a_closed_stderr_does_not_end_the_wait(on: Commands) -> None:
    reader, writer = os.pipe()
    run = on.start("run", "x", "--", "sh", "-c", "(sh job; sleep 1.5; touch finished) &", stderr=writer)
    job_of(on)
    os.close(writer)
    os.close(reader)
    on.open_gate()
    on.ended(run)
    assert (on.folder / "finished").exists()
