"""`holdfast run` on real engines: its lock, its signals, and what happens if one of the processes dies."""

import json
import os
import re
import shlex
import shutil
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from tests.support import ROOT
from tests.support.commands import PROGRAM, Commands, is_running

pytestmark = [pytest.mark.live, pytest.mark.skipif(os.name == "nt", reason="run needs POSIX signals")]

BECOMES_SESSION_LEADER = (
    "import os, sys; os.setpgid(0, os.getpgid(os.getppid())); os.setsid(); os.execv(sys.argv[1], sys.argv[1:])"
)
"""What ``setsid`` does as CMD at a terminal, where CMD leads no group and so needs no fork."""

GIVES_A_TERMINAL = "import os, pty, sys; sys.exit(os.waitstatus_to_exitcode(pty.spawn(sys.argv[1:])))"
"""What ``script`` does."""


@pytest.fixture
def on(url: str, tmp_path: Path) -> Iterator[Commands]:
    """Commands on any engine."""
    commands = Commands(tmp_path, url)
    yield commands
    commands.close()


@pytest.fixture
def on_sqlite(sqlite_url: str, tmp_path: Path) -> Iterator[Commands]:
    commands = Commands(tmp_path, sqlite_url)
    yield commands
    commands.close()


@pytest.fixture
def on_redis(redis_url: str, tmp_path: Path) -> Iterator[Commands]:
    commands = Commands(tmp_path, redis_url)
    yield commands
    commands.close()


# -- the lock


def test_cmd_finds_its_token_and_name_and_its_exit_code_is_ours(on: Commands) -> None:
    tokens: list[int] = []
    for code in (0, 7):
        done = on.run("run", "a b", "--", "sh", "-c", f'echo "$HOLDFAST_TOKEN $HOLDFAST_NAME"; exit {code}')
        token, _, name = done.out.strip().partition(" ")
        assert (done.code, name) == (code, "a b")
        tokens.append(int(token))
    assert 0 < tokens[0] < tokens[1]


LOOK = """
import json, os
files = [fd for fd in range(256) if os.path.exists(f"/proc/self/fd/{fd}")]
print(json.dumps([dict(os.environ), [os.readlink(f"/proc/self/fd/{fd}") for fd in files if fd > 2]]))
"""


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="only Linux lists the files that a process has open")
def test_cmd_gets_what_the_page_says_and_nothing_else(on_sqlite: Commands) -> None:
    page = (ROOT / "docs" / "reference" / "command.md").read_text("utf-8")
    looks = ("--", sys.executable, "-c", LOOK, "{}")
    on_sqlite.environment |= {"WATCHDOG_PID": "1", "WATCHDOG_USEC": "1000000"}
    for verb, arguments, lines in (("run", ("x",), ""), ("lead", ("x", "--once"), ""), ("each", ("x",), "item\n")):
        done = on_sqlite.run(verb, *arguments, *looks, lines=lines)
        assert done.code == 0, done.err
        found, files = json.loads(done.out)
        section = page.partition(f"\n## `holdfast {verb}`\n")[2].partition("\n## ")[0]
        # A variable whose description begins "with --OPTION" is not set here.
        listed = set(re.findall(r"^  ([A-Z_]+)  +(?! |with --)", section, re.MULTILINE))
        given = on_sqlite.environment
        changed = {name for name in found if found[name] != given.get(name)}
        assert changed == listed
        assert given.keys() - found.keys() == ({"WATCHDOG_PID", "WATCHDOG_USEC"} if verb == "lead" else set())
        kinds = sorted(file.partition(":")[0].rpartition(".")[2] for file in files)
        assert kinds == {"run": ["alive"], "lead": ["alive", "pipe"], "each": []}[verb]


@pytest.mark.parametrize("locale", [{}, {"LC_CTYPE": "C.UTF-8"}, {"LC_CTYPE": "none"}, {"LANG": "C"}], ids=str)
def test_cmd_gets_the_locale_that_holdfast_was_started_with(on_sqlite: Commands, locale: dict[str, str]) -> None:
    """Under cron there is none, and Python sets one for itself."""
    kept = ("PATH", "PYTHONPATH", "HOME", "HOLDFAST_URL", "COVERAGE_PROCESS_START")
    on_sqlite.environment = {name: on_sqlite.environment[name] for name in kept if name in on_sqlite.environment}
    on_sqlite.environment |= locale
    if sys.platform != "linux" and locale == {"LC_CTYPE": "none"}:
        locale = {}  # It means the same. Only /proc knows the value that Python has replaced.
    printing = ("--", "sh", "-c", "env", "{}")
    for verb, options, lines in (("run", (), ""), ("lead", ("--once",), ""), ("each", (), "item\n")):
        done = on_sqlite.run(verb, "x", *options, *printing, lines=lines)
        found = dict(variable.split("=", 1) for variable in done.out.splitlines() if "=" in variable)
        assert {name: value for name, value in found.items() if name.startswith(("LC_", "LANG"))} == locale, done.err


def test_cmd_can_read_files_that_the_shell_opened_for_it(on_sqlite: Commands) -> None:
    """As in ``holdfast run x -- diff <(sort a) <(sort b)``."""
    for verb, options in (("run", ()), ("lead", ("--once",))):
        reader, writer = os.pipe()
        os.write(writer, b"from the pipe")
        os.close(writer)
        done = on_sqlite.run(verb, "x", *options, "--", "cat", f"/dev/fd/{reader}", pass_fds=(reader,))
        os.close(reader)
        assert done.out == "from the pipe", done.err


def test_a_failure_is_no_success_though_signals_of_children_are_ignored(on_sqlite: Commands) -> None:
    for verb, arguments, lines in (("run", ("false",), ""), ("each", ("false", "{}"), "item\n")):
        done = on_sqlite.run(verb, "x", "--", *arguments, lines=lines,
                             preexec_fn=lambda: signal.signal(signal.SIGCHLD, signal.SIG_IGN))  # fmt: skip
        assert done.code == 1


def test_those_who_wait_are_served_one_at_a_time_in_the_order_they_came(on: Commands) -> None:
    first = on.holding("x")
    cmd = 'mkdir inside && echo "$0" >> order && sleep 0.05 && rmdir inside'
    others = []
    for number in range(3):
        others.append(on.start("run", "x", "--", "sh", "-c", cmd, str(number)))
        eventually(lambda number=number: on.waiting("x") == number + 1)
    on.open_gate()
    assert [on.ended(process).code for process in [first, *others]] == [0, 0, 0, 0]
    assert (on.folder / "order").read_text().split() == ["0", "1", "2"]


@pytest.mark.quick_on("redis")
@pytest.mark.parametrize("timeout", ["0", "0.2"])
def test_a_run_that_times_out_exits_with_75_and_leaves_no_claim(on: Commands, timeout: str) -> None:
    holder = on.holding("x")
    done = on.run("run", "x", "--timeout", timeout, "--", "touch", "ran")
    assert (done.code, done.out) == (75, "")
    assert done.complaint == f"holdfast: lock:x was not acquired: held by {socket.gethostname()}:{holder.pid}"
    assert not (on.folder / "ran").exists()
    assert on.waiting("x") == 0
    on.open_gate()
    assert on.ended(holder).code == 0
    assert on.run("run", "x", "--timeout", "0", "--", "true").code == 0


def test_a_waiting_run_names_the_holder_unless_it_is_quiet(on_sqlite: Commands) -> None:
    holder = on_sqlite.holding("x", "--quiet")
    quiet = on_sqlite.run("run", "x", "-q", "-w", "100ms", "-E", "0", "--", "touch", "ran")
    assert quiet == (0, "", "")
    waiter = on_sqlite.start("run", "x", "--", "echo", "mine")
    eventually(lambda: on_sqlite.waiting("x") == 1)
    on_sqlite.open_gate()
    assert on_sqlite.ended(holder) == (0, "", "")
    done = on_sqlite.ended(waiter)
    assert (done.out, done.complaint) == (
        "mine\n", f"holdfast: waiting for lock:x, held by {socket.gethostname()}:{holder.pid}"
    )  # fmt: skip
    assert not (on_sqlite.folder / "ran").exists()


def test_shared_holders_run_together_and_never_beside_one_that_is_alone(on_sqlite: Commands) -> None:
    holder = on_sqlite.holding("x", "--shared")
    now = ("--timeout", "0", "--", "true")
    codes = {options: on_sqlite.run("run", "x", *options, *now).code for options in (("-s",), ("-n", "2"), ("-x",), ())}
    assert codes == {("-s",): 0, ("-n", "2"): 0, ("-x",): 75, (): 75}
    on_sqlite.open_gate()
    assert on_sqlite.ended(holder).code == 0
    assert on_sqlite.run("run", "x", *now).code == 0


def test_with_no_wait_background_the_lock_ends_with_cmd_and_what_it_leaves_running_is_told(on_sqlite: Commands) -> None:
    leaving = "while [ -e gate ]; do sleep 0.02; done > left 2>&1 &"
    done = on_sqlite.run("run", "x", "--no-wait-background", "--", "sh", "-c", leaving)
    assert done.code == 0
    assert (
        done.complaint == "holdfast: the command has ended and its lock is being released, "
        "but processes that it started are still running"
    )
    done = on_sqlite.run("run", "x", "-w", "0", "--no-wait-background", "--", "sh", "-c", "sh -c 'exit 0' & wait")
    assert (done.code, done.err.count("\n")) == (0, 1)


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="only Linux says who started whom")
def test_a_run_within_a_run_of_the_same_lock_does_not_wait_for_itself(on_sqlite: Commands) -> None:
    within = (*PROGRAM, "run", "x", "--", "touch", "ran")
    done = on_sqlite.run("run", "x", "--", "sh", "-c", '"$@"', "sh", *within)
    assert done.code == 2
    assert "lock:x is held by an outer `holdfast run`" in done.complaint
    assert on_sqlite.run("run", "y", "--", *within).code == 0


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="only Linux says who started whom")
@pytest.mark.parametrize(
    ("chain", "code"),
    [("x, y, x", 2), ("x -s, y, x", 2), ("x, x -s", 2), ("x -n 2, x -n 2, x -n 2", 2), ("x -s, y, x -s", 0)],
)
def test_a_run_is_refused_if_any_enclosing_runs_leave_it_no_room(on_sqlite: Commands, chain: str, code: int) -> None:
    forgetful = ("env", "-u", "HOLDFAST_NAME", "-u", "HOLDFAST_TOKEN", "-u", "HOLDFAST_MARKS", *PROGRAM)
    words = [word for run in chain.split(", ") for word in (*forgetful, "run", *run.split(), "--")]
    done = on_sqlite.run(*words[len(forgetful) :], "true")
    assert done.code == code
    assert ("lock:x is held by an outer `holdfast run`" in done.err) == bool(code)


@pytest.mark.skipif(not sys.platform.startswith("linux"), reason="only Linux says who started whom")
@pytest.mark.parametrize("detach", ["setsid -f sh worker", "setsid sh worker & :"])
def test_a_detached_worker_waits_for_the_lock_of_the_job_that_started_it(on_sqlite: Commands, detach: str) -> None:
    (on_sqlite.folder / "worker").write_text(f"{shlex.join(PROGRAM)} run x -- true; echo $? > new; mv new code")
    code = on_sqlite.folder / "code"
    job = on_sqlite.holding("x", script=detach)
    eventually(lambda: code.exists() or on_sqlite.waiting("x") == 1)
    assert not code.exists()
    on_sqlite.open_gate()
    assert on_sqlite.ended(job).code == 0
    eventually(code.exists)
    assert code.read_text() == "0\n"


@pytest.mark.skipif(not Path("/proc/thread-self/children").exists(), reason="the kernel does not list children")
@pytest.mark.parametrize(
    "starter",
    [
        pytest.param(("setsid", "-w"), id="setsid waits"),
        pytest.param(("sh", "-c", 'setsid "$@"; exit $?', "sh"), id="a shell waits"),
        pytest.param((sys.executable, "-c", BECOMES_SESSION_LEADER), id="run itself waits"),
        pytest.param((sys.executable, "-c", GIVES_A_TERMINAL), id="a relay of its terminal waits"),
    ],
)
def test_a_run_in_a_new_session_is_refused_if_the_outer_run_waits_for_it(
    on_sqlite: Commands, starter: tuple[str, ...]
) -> None:
    done = on_sqlite.run("run", "x", "--", *starter, *PROGRAM, "run", "x", "--", "true")
    assert done.code == 2
    assert "lock:x is held by an outer `holdfast run`" in done.out + done.err


def test_a_run_waits_for_a_program_that_holds_the_lock_and_has_started_it(on_sqlite: Commands, sqlite_url: str) -> None:
    with holdfast.connect(sqlite_url) as hf, hf.lock("x"):
        inner = on_sqlite.start("run", "x", "--", "true")
        eventually(lambda: on_sqlite.waiting("x") == 1)
    assert on_sqlite.ended(inner).code == 0


@pytest.mark.parametrize(("cmd", "code"), [("no-such-command", 127), ("./data", 126), (".", 126)])
def test_a_cmd_that_cannot_be_run_gives_the_lock_back(on_sqlite: Commands, cmd: str, code: int) -> None:
    (on_sqlite.folder / "data").write_text("not a program")
    done = on_sqlite.run("run", "x", "--", cmd)
    assert done.code == code
    assert done.complaint.startswith(f"holdfast: cannot run {cmd!r}: ")
    assert on_sqlite.status() == []


# -- signals


def test_signals_reach_cmd_and_its_answer_counts(on: Commands) -> None:
    traps = "; ".join(f"trap 'echo {name} >> heard' {name}" for name in ("INT", "USR1", "HUP"))
    run = on.holding("x", script=f"{traps}; trap 'echo TERM >> heard; exit 3' TERM")
    heard = on.folder / "heard"
    for how in (signal.SIGINT, signal.SIGUSR1, signal.SIGHUP):
        run.send_signal(how)
        eventually(lambda how=how: heard.exists() and how.name[3:] in heard.read_text().split())
    assert run.poll() is None
    run.terminate()
    assert on.ended(run).code == 3
    assert heard.read_text().split() == ["INT", "USR1", "HUP", "TERM"]
    assert on.status() == []


def test_a_cmd_that_was_stopped_leaves_nothing_running(on_sqlite: Commands) -> None:
    """A shell dies of SIGTERM, and what it runs does not hear of it."""
    run = on_sqlite.holding("x", script="sh -c 'while [ -e gate ]; do sleep 0.02; done' & echo $! > started")
    run.terminate()
    done = on_sqlite.ended(run)
    assert (done.code, done.err.count("\n")) == (128 + signal.SIGTERM, 1)
    assert not is_running(int((on_sqlite.folder / "started").read_text()))
    assert on_sqlite.gate.exists()


def test_a_cmd_that_dies_by_a_signal_is_128_and_its_number(on_sqlite: Commands) -> None:
    run = on_sqlite.holding("x")
    run.terminate()
    assert on_sqlite.ended(run).code == 128 + signal.SIGTERM
    assert on_sqlite.run("run", "x", "--", "sh", "-c", "kill -KILL $$").code == 128 + signal.SIGKILL


@pytest.mark.quick_on("redis")
@pytest.mark.parametrize("how", [signal.SIGTERM, signal.SIGINT, signal.SIGHUP], ids=lambda how: how.name)
def test_a_signal_while_waiting_leaves_no_claim(on: Commands, how: signal.Signals) -> None:
    holder = on.holding("x")
    waiter = on.start("run", "x", "--ttl", "60", "--", "touch", "ran")
    eventually(lambda: on.waiting("x") == 1)
    waiter.send_signal(how)
    done = on.ended(waiter)
    assert done.code == 128 + how
    assert "Traceback" not in done.err
    assert on.waiting("x") == 0
    assert not (on.folder / "ran").exists()
    assert holder.poll() is None


def test_a_signal_ends_it_at_once_while_the_engine_has_not_answered(on_sqlite: Commands) -> None:
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"redis://127.0.0.1:{silent.getsockname()[1]}"
        run = on_sqlite.start("run", "x", "--engine", url, "--", "touch", "ran")
        with silent.accept()[0]:
            run.terminate()
            assert on_sqlite.ended(run).code == -signal.SIGTERM  # it had nothing to clean up
    assert not (on_sqlite.folder / "ran").exists()


def test_a_signal_that_is_ignored_stays_ignored_for_run_and_cmd(on_sqlite: Commands) -> None:
    """As under nohup."""
    holder = on_sqlite.holding("x")
    waiter = on_sqlite.start("run", "x", "--", "sh", "-c", "kill -HUP $$; echo went on",
                             preexec_fn=lambda: signal.signal(signal.SIGHUP, signal.SIG_IGN))  # fmt: skip
    eventually(lambda: on_sqlite.waiting("x") == 1)
    waiter.send_signal(signal.SIGHUP)
    on_sqlite.open_gate()
    assert on_sqlite.ended(holder).code == 0
    assert on_sqlite.ended(waiter)[:2] == (0, "went on\n")


@pytest.mark.skipif(sys.platform == "win32", reason="no terminals like this")
def test_ctrl_c_at_a_terminal_reaches_cmd_once(on_sqlite: Commands) -> None:
    import fcntl
    import pty
    import termios

    ours, theirs = pty.openpty()
    try:
        run = on_sqlite.holding(
            "x",
            script="trap 'echo INT >> heard' INT; trap ': > forwarded' USR1",
            stdin=theirs, stdout=theirs, stderr=theirs,
            preexec_fn=lambda: fcntl.ioctl(0, termios.TIOCSCTTY, 0),
        )  # fmt: skip
        # While `run` is still starting CMD, it cannot know whether CMD got a Ctrl-C, and passes it on.
        run.send_signal(signal.SIGUSR1)
        eventually((on_sqlite.folder / "forwarded").exists)
        os.write(ours, b"\x03")
        heard = on_sqlite.folder / "heard"
        eventually(heard.exists)
        on_sqlite.open_gate()
        assert run.wait(60) == 0
        assert heard.read_text() == "INT\n"
    finally:
        os.close(ours)
        os.close(theirs)


# -- in a container


@pytest.fixture
def as_process_1() -> list[str]:
    """The beginning of a command line whose program is process 1 of a namespace, as in a container."""
    unshare = ["unshare", "--pid", "--fork", "--mount-proc", "--kill-child"]
    if sys.platform != "linux":
        pytest.skip("only Linux has namespaces of processes")
    if not shutil.which("unshare") or subprocess.run([*unshare, "true"], check=False, capture_output=True).returncode:
        pytest.skip("no right to make a namespace of processes")
    return unshare


def test_as_process_1_it_collects_orphans(on_sqlite: Commands, as_process_1: list[str]) -> None:
    script = """
        for number in 1 2 3; do sh -c 'sleep 0.01 & echo $! >> orphans'; done
        while read -r orphan; do while [ -e /proc/$orphan ]; do sleep 0.01; done; done < orphans
    """
    done = on_sqlite.run("run", "x", "--", "sh", "-c", script + "exit 7", before=as_process_1)
    assert done.code == 7, done.err


def test_as_process_1_it_obeys_a_signal_that_comes_while_it_is_loaded(
    on_sqlite: Commands, as_process_1: list[str]
) -> None:
    (on_sqlite.folder / "click.py").write_text("import os, signal; os.kill(os.getpid(), signal.SIGTERM)\n")
    on_sqlite.environment["PYTHONPATH"] = f"{on_sqlite.folder}:{on_sqlite.environment.get('PYTHONPATH', '')}"
    for verb in ("run", "lead"):
        done = on_sqlite.run(verb, "x", "--", "touch", "ran", before=as_process_1)
        assert (done.code, done.err) == (128 + signal.SIGTERM, "")
    assert not (on_sqlite.folder / "ran").exists()


# -- the lease is lost


def test_an_evicted_cmd_gets_sigterm_and_the_next_is_admitted(on: Commands) -> None:
    run = on.holding("x", "--ttl", "5", script="trap 'echo TERM > heard; exit 0' TERM")
    waiter = on.start("run", "x", "--", "echo", "mine")
    eventually(lambda: on.waiting("x") == 1)
    assert on.run("evict", "x").code == 0
    assert on.ended(waiter).out == "mine\n"
    done = on.ended(run)
    assert done.code == 76
    assert "lock:x" in done.complaint
    assert (on.folder / "heard").read_text() == "TERM\n"


def test_a_command_that_ignores_sigterm_is_killed_after_the_grace_time_with_all_that_it_started(
    on_sqlite: Commands,
) -> None:
    ignoring = "trap '' TERM; { while [ -e gate ]; do sleep 0.02; done; } & echo $! > started"
    run = on_sqlite.holding("x", "--ttl", "5", "--grace", "0.3", script=ignoring)
    assert on_sqlite.run("evict", "x").code == 0
    assert on_sqlite.ended(run).code == 76
    started = int((on_sqlite.folder / "started").read_text())
    eventually(lambda: not is_running(on_sqlite.cmd_of("x")) and not is_running(started))
    assert on_sqlite.gate.exists()  # it did not end by itself


def test_the_children_of_cmd_are_ended_even_if_cmd_itself_exited_at_once(on_sqlite: Commands) -> None:
    """A shell dies of SIGTERM and leaves what it runs."""
    run = on_sqlite.holding("x", "--ttl", "5", "--grace", "30",
                            script="sh -c 'while [ -e gate ]; do sleep 0.02; done' & echo $! > started")  # fmt: skip
    assert on_sqlite.run("evict", "x").code == 0
    assert on_sqlite.ended(run).code == 76
    assert not is_running(int((on_sqlite.folder / "started").read_text()))


def test_without_its_engine_cmd_is_stopped_before_the_lease_is_over(redis_server: RedisServer, tmp_path: Path) -> None:
    commands = Commands(tmp_path, redis_server.url)
    try:
        run = commands.holding("x", "--ttl", "5", script="trap 'echo TERM > heard; exit 0' TERM")
        redis_server.kill()
        done = commands.ended(run)
        assert done.code == 76
        assert "lock:x" in done.complaint
        assert (tmp_path / "heard").read_text() == "TERM\n"
    finally:
        commands.close()


# -- run itself is killed


@pytest.mark.quick_on("redis")
@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere nobody tells CMD")
def test_when_run_is_killed_cmd_gets_sigterm(on: Commands) -> None:
    run = on.holding("x", "--ttl", "5", script="trap 'echo TERM > heard; exit 0' TERM")
    run.kill()
    eventually((on.folder / "heard").exists)
    assert on.run("run", "x", "--", "true").code == 0


def test_when_run_is_killed_an_embedded_lock_lasts_as_long_as_cmd(on_sqlite: Commands) -> None:
    run = on_sqlite.holding("x", "--ttl", "600", "--grace", "600", script="trap '' TERM")
    run.kill()
    run.wait()
    assert on_sqlite.run("run", "x", "--timeout", "0", "--", "true").code == 75
    waiter = on_sqlite.start("run", "x", "--", "true")
    eventually(lambda: on_sqlite.waiting("x") == 1)
    on_sqlite.open_gate()
    assert on_sqlite.ended(waiter).code == 0  # long before the lease of 600 s would have ended


@pytest.mark.skipif(sys.platform != "linux", reason="elsewhere nobody ends CMD")
def test_when_run_is_killed_a_deaf_cmd_is_killed_by_the_end_of_the_lease(on_redis: Commands) -> None:
    run = on_redis.holding("x", "--ttl", "5", "--grace", "600", script="trap '' TERM")
    cmd = on_redis.cmd_of("x")
    run.kill()
    run.wait()
    assert on_redis.look("x").admitted
    assert on_redis.run("run", "x", "--", "true").code == 0
    eventually(lambda: not is_running(cmd))
