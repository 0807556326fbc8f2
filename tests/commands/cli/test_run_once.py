"""`holdfast run --once-per`."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from holdfast.lab.servers import eventually
from tests.support.commands import Commands

pytestmark = [pytest.mark.live, pytest.mark.skipif(os.name == "nt", reason="run needs POSIX signals")]

ONCE = ("run", "job", "--once-per", "1d", "--slack", "1h")
WAITS = ("--", "sh", "-c", "touch begun; while [ -e gate ]; do sleep 0.05; done")


@pytest.fixture
def on(sqlite_url: str, tmp_path: Path) -> Iterator[Commands]:
    commands = Commands(tmp_path, sqlite_url)
    yield commands
    commands.close()


def test_a_job_runs_until_it_has_succeeded(on: Commands) -> None:
    ends = [on.run(*ONCE, "--", "sh", "-c", f"echo ran; exit {code}") for code in (3, 0, 4)]
    assert [(end.code, end.out) for end in ends] == [(3, "ran\n"), (0, "ran\n"), (0, "")]
    assert "skipped: job has had its run" in ends[-1].err


def test_a_job_is_told_its_period(on: Commands) -> None:
    end = on.run(*ONCE, "--tz", "Asia/Kolkata", "--", "sh", "-c", "echo $HOLDFAST_PERIOD")
    assert end.out.endswith("T00:00:00+05:30\n")


@pytest.mark.slow
@pytest.mark.parametrize(("is_killed", "out"), [(False, ""), (True, "ran\n")])
def test_a_duplicate_waits_and_runs_only_if_the_first_dies(on: Commands, is_killed: bool, out: str) -> None:
    first = on.start(*ONCE, *WAITS)
    eventually((on.folder / "begun").exists, 60, "the first did not start")
    second = on.start(*ONCE, "--quiet", "--", "echo", "ran")
    eventually(lambda: on.look("job").waiting, 60, "the second did not wait")
    if is_killed:
        first.kill()
        first.wait()
    on.gate.unlink()
    assert on.ended(second) == (0, out, "")


@pytest.mark.slow
def test_at_most_once_skips_during_the_run_and_after_its_death(on: Commands) -> None:
    first = on.start(*ONCE, "--at-most-once", *WAITS)
    eventually((on.folder / "begun").exists, 60, "the first did not start")
    for _ in range(2):
        assert on.run(*ONCE, "--at-most-once", "--quiet", "--", "echo", "ran") == (0, "", "")
        first.kill()


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "message"), [(("--tz", "UTC"), "need --once-per"), (("--once-per", "1d", "-n", "2"), "lock alone")]
)
def test_options_that_do_not_fit_are_refused(on: Commands, options: tuple[str, ...], message: str) -> None:
    assert message in on.run("run", "job", *options, "--", "true").complaint
