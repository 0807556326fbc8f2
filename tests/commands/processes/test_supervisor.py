"""The commands of `run`, `lead` and `each` end before their locks do, and obey a terminal's job control."""

import contextlib
import os
import select
import shlex
import signal
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from holdfast.lab.servers import eventually
from tests.support.commands import PROGRAM, Commands, is_running

pytestmark = [pytest.mark.live, pytest.mark.skipif(sys.platform != "linux", reason="only Linux lists its processes")]

STEP = "echo $$ > $1.pid; while [ -e gate ]; do sleep 0.05; done\n"
SCRIPT = """\
(setsid sh step orphan &)
env -i sh step bare &
timeout 600 sh step timed &
sh step plain
true
"""
"""Each step is hard to find in another way."""
STEPS = ("orphan", "bare", "timed", "plain")

VERBS = {
    "run": ("run", "x", "--ttl", "600", "--"),
    "lead": ("lead", "x", "--ttl", "600", "--once", "--"),
    "each": ("each", "x", "--ttl", "600", "--input", "items", "-j1", "--retry", "0", "--keep-going", "--"),
}


class Desk(Commands):
    """Also has an interactive bash on a terminal."""

    def __init__(self, folder: Path, url: str) -> None:
        super().__init__(folder, url)
        for name, text in {"step": STEP, "script": SCRIPT, "items": "item\n"}.items():
            (folder / name).write_text(text)
        self.terminal: int | None = None
        self._screen = b""

    def pid(self, step: str) -> int:
        file = self.folder / f"{step}.pid"
        eventually(lambda: file.exists() and file.read_text().endswith("\n"), what=f"{step} did not start")
        return int(file.read_text())

    def log_in(self) -> None:
        import fcntl
        import termios

        self.terminal, theirs = os.openpty()

        def take_terminal() -> None:
            fcntl.ioctl(0, termios.TIOCSCTTY, 0)
            for signum in (signal.SIGINT, signal.SIGHUP, signal.SIGTSTP, signal.SIGTTIN):  # a runner may ignore them
                signal.signal(signum, signal.SIG_DFL)

        shell = subprocess.Popen(
            ["bash", "--norc", "--noediting", "+o", "history", "-ib"],
            stdin=theirs, stdout=theirs, stderr=theirs, cwd=self.folder, env={**self.environment, "LC_ALL": "C"},
            start_new_session=True, preexec_fn=take_terminal,  # noqa: PLW1509
        )  # fmt: skip
        self.started.append(shell)
        os.close(theirs)

    def type(self, keys: str) -> None:
        assert self.terminal is not None
        os.write(self.terminal, keys.encode())

    def see(self, text: str) -> bytes:
        """Wait for ``text``, and return what came before it."""
        assert self.terminal is not None
        while text.encode() not in self._screen:
            assert select.select([self.terminal], [], [], 60)[0], f"no {text!r} in {self._screen!r}"
            self._screen += os.read(self.terminal, 4096)
        before, _, self._screen = self._screen.partition(text.encode())
        return before

    def hang_up(self) -> None:
        if self.terminal is not None:
            os.close(self.terminal)
            self.terminal = None


@pytest.fixture
def desk(sqlite_url: str, tmp_path: Path) -> Iterator[Desk]:
    with contextlib.closing(Desk(tmp_path, sqlite_url)) as desk:
        yield desk
        desk.hang_up()


def line(verb: str, *cmd: str) -> str:
    return shlex.join([*PROGRAM, *VERBS[verb], *cmd, "{}"])


def is_stopped(pid: int) -> bool:
    """A shell is in the state D while the child of its vfork is stopped."""
    return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] in "TD"


@pytest.mark.parametrize(("verb", "how"), [("run", signal.SIGHUP), ("each", signal.SIGTERM)])
def test_no_step_is_left_when_a_signal_has_ended_holdfast(desk: Desk, verb: str, how: signal.Signals) -> None:
    process = desk.start(*VERBS[verb], "sh", "script", "{}")
    steps = [desk.pid(step) for step in STEPS]
    process.send_signal(how)
    assert process.wait(60) == 128 + how
    assert not any(map(is_running, steps))


@pytest.mark.parametrize("verb", VERBS)
def test_no_step_outlives_a_kill_of_the_whole_group(desk: Desk, verb: str) -> None:
    process = desk.start(*VERBS[verb], "sh", "script", "{}")
    steps = [desk.pid(step) for step in STEPS]
    os.killpg(process.pid, signal.SIGKILL)
    eventually(lambda: not any(map(is_running, steps)))


def test_a_process_that_an_item_left_on_purpose_survives_a_kill_of_each(desk: Desk) -> None:
    (desk.folder / "items").write_text("a\nb\n")
    code = "if mkdir first; then sh step left & else sh step plain; fi"
    process = desk.start(*VERBS["each"], "sh", "-c", code, "{}")
    left, plain = desk.pid("left"), desk.pid("plain")
    process.kill()
    eventually(lambda: not is_running(plain))
    assert is_running(left)


@pytest.mark.parametrize("verb", VERBS)
def test_ctrl_z_suspends_every_step_and_ctrl_c_ends_them_and_the_calling_script(desk: Desk, verb: str) -> None:
    (desk.folder / "caller").write_text(f"{line(verb, 'sh', 'script')}\ntouch went-on\n")
    desk.log_in()
    desk.type("bash caller\n")
    steps = [desk.pid(step) for step in STEPS]
    desk.type("\x1a")
    desk.see("Stopped")
    eventually(lambda: all(map(is_stopped, steps)))
    desk.type("fg; echo code=$?\n")
    eventually(lambda: not any(map(is_stopped, steps)))
    desk.type("\x03")
    eventually(lambda: not any(map(is_running, steps)))
    desk.type("echo back=$((1+1))\n")
    desk.see("back=2")
    assert not (desk.folder / "went-on").exists()
    if verb == "each":
        assert desk.run("each", "x", "--dead").out == ""


def test_an_item_that_asks_in_the_background_gets_its_answer_after_fg(desk: Desk) -> None:
    desk.log_in()
    desk.type(line("each", "sh", "-c", "read answer < /dev/tty; echo got $answer") + " &\n")
    desk.see("Stopped")
    desk.type("fg\nyes\n")
    desk.see("got yes")


@pytest.mark.parametrize("verb", VERBS)
def test_a_hang_up_ends_every_step(desk: Desk, verb: str) -> None:
    desk.log_in()
    desk.type(line(verb, "sh", "script") + "\n")
    steps = [desk.pid(step) for step in STEPS]
    desk.hang_up()
    eventually(lambda: not any(map(is_running, steps)))


def test_the_second_sighup_of_a_hang_up_does_not_cut_short_the_grace_of_items(desk: Desk) -> None:
    """The shell sends one, and the kernel another when the shell has ended."""
    cleans_up = "trap 'echo $$ > asked.pid; while [ ! -e go ]; do sleep 0.05; done; : > clean; exit' TERM; " + STEP
    process = desk.start(*VERBS["each"], "sh", "-c", cleans_up, "{}", "plain")
    desk.pid("plain")
    process.send_signal(signal.SIGHUP)
    desk.pid("asked")
    process.send_signal(signal.SIGHUP)
    with contextlib.suppress(subprocess.TimeoutExpired):
        process.wait(0.5)
    (desk.folder / "go").touch()
    assert process.wait(60) == 128 + signal.SIGHUP
    assert (desk.folder / "clean").exists()


BAR_BESIDE_A_QUESTION = """
import os, subprocess, sys, types
from holdfast._commands.cli.progress import BarKeeper

with subprocess.Popen(["sh", "-c", f"{sys.argv[1]}; echo; read _"], stdin=-1, stdout=-1) as asker:
    asker.stdout.readline()
    os.write(2, b"question")
    with BarKeeper(types.SimpleNamespace(refresh=lambda: os.write(2, b"<bar>"))).aside(2):
        pass
    os.write(2, b"the end")
"""


@pytest.mark.parametrize(("asks", "is_kept"), [("exec 3< /dev/tty", True), ("stty -echo <&2", True), (":", False)])
def test_the_bar_of_each_erases_no_question(desk: Desk, asks: str, is_kept: bool) -> None:
    (desk.folder / "bar.py").write_text(BAR_BESIDE_A_QUESTION)
    desk.log_in()
    desk.type(shlex.join([sys.executable, "bar.py", asks]) + "\n")
    desk.see("question")
    assert (desk.see("the end") == b"") == is_kept


def test_a_question_after_ctrl_z_and_bg_stops_the_whole_job_again(desk: Desk) -> None:
    desk.log_in()
    desk.type(line("run", "sh", "-c", "echo $$ > asker.pid; read answer; echo got $answer") + "\n")
    job = os.getpgid(desk.pid("asker"))
    desk.type("\x1a")
    desk.see("Stopped")
    desk.type("echo back=$((1+1))\n")
    desk.see("back=2")
    for _ in range(3):
        os.killpg(job, signal.SIGCONT)  # This is `bg`. Bash can miss a stop that follows its own at once.
        eventually(lambda: is_stopped(job))


@pytest.mark.parametrize("verb", VERBS)
def test_a_signal_that_another_thread_receives_is_obeyed(desk: Desk, verb: str) -> None:
    """That happens if SIGCONT follows at once, as from systemd, from `timeout`, and at a hang-up."""
    process = desk.start(*VERBS[verb], "sh", "step", "plain", "{}")
    step = desk.pid("plain")
    eventually(lambda: Path(f"/proc/{process.pid}/stat").read_text().rpartition(")")[2].split()[0] == "S")
    threads = {int(one.name) for one in Path(f"/proc/{process.pid}/task").iterdir()} - {process.pid}
    for thread in threads:
        with contextlib.suppress(ProcessLookupError):
            os.kill(thread, signal.SIGTERM)  # Linux prefers the thread that is named
            break
    eventually(lambda: not is_running(step))
