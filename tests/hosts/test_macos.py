"""Promises that need other means on macOS than on Linux. `make test-without-linux` runs them with the former."""

import contextlib
import hashlib
import multiprocessing
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from pathlib import Path
from types import SimpleNamespace

import pytest

import holdfast
from holdfast._clients import open_sessions
from holdfast._commands.leadership.state_file import probe
from holdfast._commands.processes import process_table, questions
from holdfast._commands.processes.child import Child
from holdfast._commands.processes.supervisor import Supervisor
from holdfast._util import clock
from holdfast.doctor import machine
from holdfast.engines.document import timing
from holdfast.engines.etcd.connection import set_options
from holdfast.engines.sqlite import clock as sqlite_clock
from holdfast.engines.sqlite import file, key_values, macos
from holdfast.engines.sqlite.database import SqliteFile
from holdfast.engines.sqlite.engine import SqliteEngine
from holdfast.engines.sqlite.signals import FULL, PER_DATAGRAM, SignalSocket
from holdfast.integrations.django import memory
from holdfast.lab.servers import eventually, postgres
from holdfast.model import CHANGED, Signal
from holdfast.testing import blocked
from tests.support.commands import Commands

pytestmark = pytest.mark.skipif(os.name == "nt", reason="it needs POSIX signals and Unix sockets")


def python(code: str, *arguments: str) -> str:
    done = subprocess.run([sys.executable, "-c", code, *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout.strip()


# -- SQLite


def test_a_full_datagram_of_signals_arrives_and_the_queue_has_room_for_enough(tmp_path: Path) -> None:
    sent = [Signal(CHANGED, f"{number:100}") for number in range(PER_DATAGRAM)]
    with contextlib.closing(SignalSocket(tmp_path, "r", 0o600)) as port, port.bind() as inbox:
        assert port.send("r", sent)
        datagram = inbox.recv(1 << 16)
        assert port.read(datagram) == sent
        # In a shorter queue, signals would be lost without the receiver's noticing.
        assert inbox.getsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF) > FULL * len(datagram)


def test_signals_arrive_after_temporary_files_were_cleaned_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    folder = tmp_path / ("d" * 150)
    folder.mkdir()
    with tempfile.TemporaryDirectory(dir="/tmp") as temporary:
        monkeypatch.setattr(tempfile, "tempdir", temporary)
        with contextlib.closing(SignalSocket(folder, "r", 0o600)) as port, port.bind() as inbox:
            shutil.rmtree(Path(temporary, f"holdfast-{os.geteuid()}"))
            assert port.send("r", [Signal(CHANGED, "x")])
            assert port.read(inbox.recv(1 << 16)) == [Signal(CHANGED, "x")]


def test_the_reader_of_a_replaced_socket_wakes_and_ends(tmp_path: Path) -> None:
    with contextlib.closing(SqliteEngine(tmp_path / "holdfast.db").blocking_link()) as link:
        before = set(threading.enumerate())
        link.listen(lambda signal: None, lambda: None)
        (reader,) = (one for one in set(threading.enumerate()) - before if one.name == "holdfast-signals")
        listener = link._process.listener
        eventually(lambda: listener._paused)
        listener.rebind(listener._socket)
        eventually(lambda: not reader.is_alive())


def test_sqlite_has_the_drive_empty_its_cache_where_a_power_failure_would_do_harm(tmp_path: Path) -> None:
    file.create_file(tmp_path / "locks.db")
    with contextlib.closing(file.open_file(tmp_path / "locks.db")) as connection:
        assert connection.execute("PRAGMA checkpoint_fullfsync").fetchone() == (1,)
    assert SqliteFile(tmp_path / "locks.db")._run_apart("PRAGMA checkpoint_fullfsync") == (1,), "as checkpoints run"
    with contextlib.closing(key_values._open_file(tmp_path / "data.db")) as connection:
        assert connection.execute("PRAGMA fullfsync").fetchone() == (1,)


def test_the_mounts_of_macos_are_read_whatever_their_names(monkeypatch: pytest.MonkeyPatch) -> None:
    listed = b"/dev/disk3s1 on / (apfs, local)\n//ada@files/team on /Volumes/Caf\xe9 (old) (smbfs, mounted by ada)\n"
    monkeypatch.setattr(subprocess, "run", lambda *words, **options: SimpleNamespace(stdout=listed))
    assert macos.mounts() == [("/", "apfs"), (os.fsdecode(b"/Volumes/Caf\xe9 (old)"), "smbfs")]


def test_a_sandbox_that_forbids_programs_gets_a_clear_error(monkeypatch: pytest.MonkeyPatch) -> None:
    def forbid(*words: object, **options: object) -> None:
        raise PermissionError

    monkeypatch.setattr(subprocess, "run", forbid)
    assert macos.mounts() == []
    with pytest.raises(holdfast.Unsupported, match="cannot notice a reboot"):
        macos.boot_id()


FIRST_LOCK = """
import sys, holdfast
with holdfast.connect(sys.argv[1], renewer=sys.argv[2]) as client:
    lock, before = client.lock("x"), set(sys.modules)
    with lock:
        print(*set(sys.modules) - before)
"""


@pytest.mark.parametrize("renewer", ["here", "process"])
def test_a_first_lock_imports_nothing(renewer: str) -> None:
    """It may be taken in a signal handler or a finalizer, where an import can fail."""
    with tempfile.TemporaryDirectory(dir="/tmp") as folder:  # for a long path, `connect` imports more
        assert python(FIRST_LOCK, f"sqlite://{folder}/holdfast.db", renewer) == ""


# -- clocks and connections


def test_leases_expire_by_the_clock_that_goes_on_in_sleep() -> None:
    name = "CLOCK_MONOTONIC" if sys.platform == "darwin" else "CLOCK_BOOTTIME"
    for now in (clock.now, sqlite_clock.now):
        assert now.args == (getattr(time, name),)


def test_the_doctor_knows_how_long_the_machine_has_slept() -> None:
    assert machine.suspended_s() is not None


def test_a_silent_connection_is_probed_after_seconds_and_not_after_hours() -> None:
    idle = socket.TCP_KEEPALIVE if sys.platform == "darwin" else socket.TCP_KEEPIDLE
    with socket.socket() as sock:
        set_options(sock)
        assert sock.getsockopt(socket.IPPROTO_TCP, idle) == 5


# -- processes


def test_a_child_of_the_default_start_method_leaves_no_lock_behind(redis_url: str) -> None:
    code = "import builtins, holdfast; builtins.lease = holdfast.connect(url).lock('x', ttl_s=600).acquire()"
    child = multiprocessing.Process(target=exec, args=(code, {"url": redis_url}))
    child.start()
    child.join()
    assert child.exitcode == 0
    with holdfast.connect(redis_url) as client:
        client.lock("x").acquire(60).release()


def test_the_most_workers_of_each_get_as_many_files_as_the_system_allows() -> None:
    code = """
from resource import RLIMIT_NOFILE, getrlimit, setrlimit
from holdfast._commands.jobs.printing import allow_files
setrlimit(RLIMIT_NOFILE, (256, getrlimit(RLIMIT_NOFILE)[1]))
allow_files(1024)
print(getrlimit(RLIMIT_NOFILE)[0])
"""
    assert int(python(code)) > 256


def test_a_suspended_command_has_not_ended_even_if_waitid_reports_it(monkeypatch: pytest.MonkeyPatch) -> None:
    """The `waitid` of macOS also reports children that were not asked for."""
    monkeypatch.setattr(os, "waitid", lambda *words: SimpleNamespace(si_code=os.CLD_STOPPED), raising=False)
    child = Child("mark", None, shares_group=False)
    child.process = SimpleNamespace(returncode=None)
    assert not child.has_ended()


def test_a_suspended_command_gets_to_handle_its_sigterm() -> None:
    supervisor = Supervisor()
    child = supervisor.start(["sh", "-c", "trap 'exit 7' TERM; kill -STOP $$; sleep 600"], os.environ, None, ())
    os.waitpid(child.pid, os.WUNTRACED)
    supervisor.stop(child, 20)
    assert supervisor.wait(child, 20) == 7


@pytest.mark.parametrize("verb", ["run", "lead", "each"])
def test_a_command_is_suspended_and_continued_with_holdfast(sqlite_url: str, tmp_path: Path, verb: str) -> None:
    def is_suspended() -> bool:
        state = subprocess.run(["ps", "-o", "stat=", "-p", pid.read_text().strip()], capture_output=True, check=True)
        return state.stdout.strip().startswith(b"T")

    pid = tmp_path / "pid"
    (tmp_path / "items").write_text("item\n")
    options = ("--ttl", "600", *(("--input", "items") if verb == "each" else ()))
    with contextlib.closing(Commands(tmp_path, sqlite_url)) as commands:
        # In a session of its own, its group would be orphaned, and the kernel would not suspend it.
        job = {"start_new_session": False, "process_group": 0}
        process = commands.start(verb, "x", *options, "--", "sh", "-c", "echo $$ > pid; exec sleep 180", "{}", **job)
        eventually(lambda: pid.exists() and pid.read_text().endswith("\n"))
        process.send_signal(signal.SIGTSTP)
        os.waitpid(process.pid, os.WUNTRACED)
        eventually(is_suspended)
        process.send_signal(signal.SIGCONT)
        eventually(lambda: not is_suspended())
        process.terminate()
        process.wait(60)


SUSPENDED_DURING_START = """
import signal, subprocess, sys
from holdfast._commands.cli import main

class Popen(subprocess.Popen):
    def __init__(self, command, **options):
        super().__init__(command, **options)
        if "180" in command:
            with open("pid", "w") as file:
                print(self.pid, file=file)
            signal.raise_signal(signal.SIGTSTP)

subprocess.Popen = Popen
sys.argv[1:] = ["run", "x", "--engine", sys.argv[1], "--ttl", "600", "--", "sleep", "180"]
main()
"""


def test_a_command_is_suspended_even_if_the_signal_interrupts_its_start(sqlite_url: str, tmp_path: Path) -> None:
    command = [sys.executable, "-c", SUSPENDED_DURING_START, sqlite_url]
    with subprocess.Popen(command, cwd=tmp_path, process_group=0, stdin=subprocess.DEVNULL) as process:
        try:
            assert os.WIFSTOPPED(os.waitpid(process.pid, os.WUNTRACED)[1])
            state = ["ps", "-o", "stat=", "-p", (tmp_path / "pid").read_text().strip()]
            eventually(lambda: subprocess.check_output(state).strip().startswith(b"T"))
        finally:
            process.send_signal(signal.SIGCONT)
            process.terminate()


def test_a_probe_notices_at_once_that_lead_was_killed(sqlite_url: str, tmp_path: Path) -> None:
    state = str(tmp_path / "state")
    with contextlib.closing(Commands(tmp_path, sqlite_url)) as commands:
        serves = "while [ -e gate ]; do sleep 0.02; done"
        lead = commands.start("lead", "x", "--ttl", "600", "--state", state, "--", "sh", "-c", serves)
        eventually(lambda: probe(state, "leading")[0])
        lead.send_signal(signal.SIGKILL)
        lead.wait()
        assert "was killed" in probe(state, "alive")[1]


def test_what_only_linux_tells_is_left_out_elsewhere() -> None:
    is_linux = sys.platform == "linux"
    assert (timing.machine_id() == timing.machine_id()) == is_linux
    assert blocked._is_runnable(threading.current_thread()) == is_linux
    assert (process_table.process_space() is not None) == is_linux
    examined = machine.examine(0.01)
    assert is_linux or (examined.ntp, examined.throttled_s, examined.clock_source) == (None, None, None)
    assert is_linux or not questions.is_terminal_asking()
    assert is_linux or not memory.url_of("memory://").startswith("sqlite:///dev/shm")


def test_only_linux_tells_that_another_thread_is_running() -> None:
    done = threading.Event()

    def work() -> None:
        while not done.is_set():
            hashlib.pbkdf2_hmac("sha1", b"", b"", 100_000)  # runs without the global lock

    worker = threading.Thread(target=work)
    worker.start()
    try:
        eventually(lambda: open_sessions._is_running(worker) == (sys.platform == "linux"))
        assert not open_sessions._is_running(threading.current_thread()), "a greenlet has its caller's thread id"
    finally:
        done.set()
        worker.join()


def test_the_lab_finds_the_processes_of_a_server() -> None:
    with subprocess.Popen(["sh", "-c", "exec 3<&0; cat <&3 & echo $!; wait"], stdin=-1, stdout=-1) as server:
        worker = int(server.stdout.readline())
        assert postgres.PostgresServer.family(SimpleNamespace(process=server)) == [server.pid, worker]
        assert postgres.alive(worker)
    assert not postgres.alive(worker)
