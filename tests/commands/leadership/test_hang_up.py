"""`holdfast lead` ends when its terminal closes, and takes every other SIGHUP for a request to reload."""

import contextlib
import os
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest

import holdfast
from holdfast.lab.servers import eventually
from tests.support.commands import Commands, is_running

pytestmark = [pytest.mark.live, pytest.mark.skipif(os.name == "nt", reason="lead needs POSIX signals")]

SERVES = "echo $PPID >> starts; while [ -e gate ]; do sleep 0.02; done"
RELOADS = f"trap 'echo reload >> reloads' HUP; {SERVES}"

TIMELESS = """
import pathlib, sys
from holdfast._commands import cli
from holdfast._commands.leadership import hang_up

def watch_and_tell(self, done, watch=hang_up.HangUpWatch._watch):
    watch(self, done)
    pathlib.Path("noticed").touch()

hang_up.HangUpWatch._watch = watch_and_tell
hang_up.BEFORE_S = 600
hang_up.AFTER_S = 0
del sys.argv[1:4]
cli.main()
"""
"""Runs `python -m holdfast …` so that only the order of the signal and the terminal's end counts, not their times."""

IN_BACKGROUND = ("bash", "-mc", '"$@" 2> said & read _', "bash", sys.executable, "-c", TIMELESS)
"""A shell that starts `lead` as a job, and ends with its terminal, but sends the job no SIGHUP."""


class Terminal(Commands):
    """Starts one `lead` on a terminal of its own."""

    _master: int | None = None

    def lead(self, script: str, before: Sequence[str] = ()) -> subprocess.Popen[bytes]:
        import fcntl
        import termios

        self._master, theirs = os.openpty()
        with open(theirs, "rb") as stdin, (self.folder / "said").open("wb") as said:
            return self.start(
                *("lead", "x", "--ttl", "600", "--", "sh", "-c", script),
                before=before,
                stdin=stdin,
                stderr=stdin if before is IN_BACKGROUND else said,  # bash controls jobs through its stderr
                preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
            )

    def hang_up(self) -> None:
        master, self._master = self._master, None
        if master is not None:
            os.close(master)

    def lines(self, name: str) -> list[str]:
        file = self.folder / name
        return file.read_text().splitlines() if file.exists() else []

    def leader_pid(self) -> int:
        """Wait until `lead` forwards signals to its command, and return the process id of `lead`."""
        eventually(lambda: self.lines("starts") and "CMD started" in "".join(self.lines("said")))
        return int(self.lines("starts")[0])

    def has_resigned(self) -> bool:
        with holdfast.connect(self.environment["HOLDFAST_URL"]) as client, client.election("x").campaign() as successor:
            return successor.predecessor.resigned


@pytest.fixture
def terminal(sqlite_url: str, tmp_path: Path) -> Iterator[Terminal]:
    with contextlib.closing(Terminal(tmp_path, sqlite_url)) as terminal:
        yield terminal
        terminal.hang_up()


@pytest.fixture
def job(terminal: Terminal) -> Iterator[tuple[subprocess.Popen[bytes], int]]:
    """A shell, and the process id of the `lead` in its background."""
    shell = terminal.lead(RELOADS, IN_BACKGROUND)
    pid = terminal.leader_pid()
    yield shell, pid
    if is_running(pid):
        os.kill(pid, signal.SIGKILL)


@pytest.mark.parametrize("script", [SERVES, RELOADS], ids=["CMD ends at SIGHUP", "CMD reloads at SIGHUP"])
def test_the_leader_resigns_and_ends_when_its_terminal_closes(terminal: Terminal, script: str) -> None:
    lead = terminal.lead(script)
    terminal.leader_pid()
    terminal.hang_up()
    assert lead.wait(60) == 128 + signal.SIGHUP
    assert len(terminal.lines("starts")) == 1
    assert terminal.has_resigned()


def test_a_standby_ends_when_its_terminal_closes(terminal: Terminal, sqlite_url: str) -> None:
    with holdfast.connect(sqlite_url) as client, client.election("x").campaign():
        lead = terminal.lead(SERVES)
        eventually(lambda: "standing by" in "".join(terminal.lines("said")))
        terminal.hang_up()
        assert lead.wait(60) == 128 + signal.SIGHUP


def test_a_sighup_just_before_the_terminal_closes_is_a_hang_up(
    terminal: Terminal, job: tuple[subprocess.Popen[bytes], int]
) -> None:
    """Many terminals first signal the shell, which signals its jobs."""
    _, pid = job
    os.kill(pid, signal.SIGHUP)
    eventually(lambda: terminal.lines("reloads"))
    terminal.hang_up()
    eventually(lambda: not is_running(pid))
    assert terminal.has_resigned()


def test_a_sighup_at_an_open_terminal_only_reloads(terminal: Terminal) -> None:
    lead = terminal.lead(RELOADS)
    terminal.leader_pid()
    for count in (1, 2):
        lead.send_signal(signal.SIGHUP)
        eventually(lambda count=count: len(terminal.lines("reloads")) == count)
    lead.terminate()
    assert lead.wait(60) == 0


def test_a_job_that_has_outlived_its_terminal_can_still_be_reloaded(
    terminal: Terminal, job: tuple[subprocess.Popen[bytes], int]
) -> None:
    shell, pid = job
    terminal.hang_up()
    shell.wait(60)
    eventually((terminal.folder / "noticed").exists)
    for count in (1, 2):
        os.kill(pid, signal.SIGHUP)
        eventually(lambda count=count: len(terminal.lines("reloads")) == count)
    assert is_running(pid)


def test_under_nohup_the_leader_outlives_its_terminal(terminal: Terminal) -> None:
    lead = terminal.lead(SERVES, ("nohup",))
    terminal.leader_pid()
    terminal.hang_up()
    with pytest.raises(subprocess.TimeoutExpired):
        lead.wait(1)
    lead.terminate()
    assert lead.wait(60) == 0
    assert len(terminal.lines("starts")) == 1
