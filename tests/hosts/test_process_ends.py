"""A process that ends releases its leases only when its code has stopped."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support.observer import Observer

pytestmark = [pytest.mark.live, pytest.mark.skipif(os.name == "nt", reason="the programs fork and use SIGTERM")]

PRELUDE = """
import asyncio, atexit, multiprocessing, os, signal, sys, threading, time
import holdfast

url = sys.argv[1]

def say(*words):
    print(*words, flush=True)

def is_taken():
    with holdfast.connect(url) as other:
        return other.lock("x").try_acquire() is None
"""

type Run = Callable[..., subprocess.CompletedProcess[str]]


@pytest.fixture
def run(tmp_path: Path) -> Run:
    def run(program: str, *arguments: str) -> subprocess.CompletedProcess[str]:
        (tmp_path / "program.py").write_text(PRELUDE + program)
        command = [sys.executable, "-W", "ignore::DeprecationWarning", str(tmp_path / "program.py"), *arguments]
        return subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)

    return run


@pytest.mark.parametrize("method", ["fork", "spawn"])
def test_the_threads_of_a_child_of_multiprocessing_keep_their_locks_after_its_target_has_returned(
    run: Run, redis_url: str, observer: Callable[[str], Observer], method: str
) -> None:
    program = """
def target():
    lease = holdfast.connect(url).lock("x", ttl_s=600).acquire()
    def work():
        threading.main_thread().join()
        say(is_taken(), lease.state)
    threading.Thread(target=work).start()

if __name__ == "__main__":
    multiprocessing.get_context(sys.argv[2]).Process(target=target).start()
"""
    done = run(program, redis_url, method)
    assert (done.stdout, done.stderr) == ("True HELD\n", "")
    assert observer(redis_url).claims("x") == ()


@pytest.mark.quick_on("redis")
def test_locks_outlast_every_exit_handler_and_a_finished_holder_is_not_told(
    run: Run, url: str, observer: Callable[[str], Observer]
) -> None:
    program = """
atexit.register(lambda: say(is_taken(), lease.state, hf.lock("y").acquire().state))
hf = holdfast.connect(url)
lease = hf.lock("x", ttl_s=600).acquire()
lease.on_lost(lambda: os._exit(9))
threading.Thread(target=time.sleep, args=(600,), daemon=True).start()
"""
    done = run(program, url)
    assert (done.returncode, done.stdout, done.stderr) == (0, "True HELD HELD\n", "")
    assert observer(url).claims("x") == observer(url).claims("y") == ()


def test_the_span_of_a_lease_that_is_held_until_the_exit_is_exported(run: Run) -> None:
    program = """
from opentelemetry.sdk.trace import TracerProvider, export
provider = TracerProvider()
exporter = export.ConsoleSpanExporter(formatter=lambda span: f"{span.name} {span.attributes['holdfast.end']}")
provider.add_span_processor(export.BatchSpanProcessor(exporter))
holdfast.connect(url, hooks=[holdfast.hooks.opentelemetry(tracer_provider=provider)]).lock("x").acquire()
"""
    done = run(program, "memory://")
    assert (done.stdout, done.stderr) == ("hold lock released", "")


HOLDS_IN_A_THREAD = """
from holdfast._clients import last_release
holdfast.connect(url, handle_sigterm=True)
inside, stopped = threading.Event(), threading.Event()

def told(lease):
    say(lease.state, is_taken())
    if last_release.TELL_S >= 60:
        stopped.set()

def blocking():
    lease = holdfast.connect(url).lock("x", ttl_s=600).acquire()
    lease.on_lost(lambda: told(lease))
    inside.set()
    stopped.wait()

async def on_a_loop():
    lease = await holdfast.aio.connect(url).lock("x", ttl_s=600).acquire()
    lease.on_lost(lambda: told(lease))
    inside.set()
    while not stopped.is_set():
        await asyncio.sleep(0.01)

threading.Thread(target=blocking if sys.argv[2] == "sync" else lambda: asyncio.run(on_a_loop()), daemon=True).start()
inside.wait()
last_release.TELL_S = float(sys.argv[4])
if sys.argv[3] == "sigterm":
    signal.raise_signal(signal.SIGTERM)
"""


@pytest.mark.quick_on("aio")
@pytest.mark.parametrize("end", ["exit", "sigterm"])
@pytest.mark.parametrize("kind", ["sync", "aio"])
def test_a_thread_that_still_runs_is_told_before_its_lock_is_released(
    run: Run, redis_url: str, observer: Callable[[str], Observer], kind: str, end: str
) -> None:
    done = run(HOLDS_IN_A_THREAD, redis_url, kind, end, "60")
    assert (done.returncode, done.stdout, done.stderr) == (143 * (end == "sigterm"), "LOST True\n", "")
    assert observer(redis_url).claims("x") == ()


@pytest.mark.parametrize(("end", "way"), [("exit", "argument"), ("sigterm", "global"), ("sigterm", "attribute")])
def test_a_thread_that_was_given_a_lease_is_told_by_the_main_threads_callback(
    run: Run, redis_url: str, observer: Callable[[str], Observer], end: str, way: str
) -> None:
    program = """
holdfast._clients.last_release.TELL_S = 60
hf = holdfast.connect(url, handle_sigterm=True)
lease, kept = hf.lock("x", ttl_s=600).acquire(), hf.lock("y").acquire()
lease.on_lost(lambda: say(lease.state, is_taken()) or stopped.set())
kept.on_lost(lambda: os._exit(9))
inside, stopped = threading.Event(), threading.Event()

def work(given=None):
    inside.set()
    stopped.wait()

class Worker:
    def __init__(self):
        self.given, self.other = lease, kept
    def run(self):
        work(self.given and None)

ways = {"argument": (work, [lease]), "global": (lambda: work() or lease.token, []), "attribute": (Worker().run, [])}
threading.Thread(None, ways[sys.argv[3]][0], args=ways[sys.argv[3]][1], daemon=True).start()
inside.wait()
if sys.argv[2] == "sigterm":
    signal.raise_signal(signal.SIGTERM)
"""
    done = run("import holdfast._clients.last_release" + program, redis_url, end, way)
    assert (done.returncode, done.stdout, done.stderr) == (143 * (end == "sigterm"), "LOST True\n", "")
    assert observer(redis_url).claims("x") == ()


@pytest.mark.quick_on("redis")
def test_a_thread_that_outlives_the_main_thread_can_connect(run: Run, url: str) -> None:
    program = """
def work():
    threading.main_thread().join()
    say(holdfast.connect(url).lock("x").acquire().state)
threading.Thread(target=work).start()
"""
    done = run(program, url)
    assert (done.returncode, done.stdout, done.stderr) == (0, "HELD\n", "")


def test_a_forked_child_releases_a_lock_that_it_first_uses_after_its_target_has_returned(
    run: Run, redis_url: str, observer: Callable[[str], Observer]
) -> None:
    program = """
def work():
    threading.main_thread().join()
    lease = holdfast.connect(url).lock("x", ttl_s=600).acquire()
    say(is_taken(), lease.state)
multiprocessing.get_context("fork").Process(target=lambda: threading.Thread(target=work).start()).start()
"""
    done = run(program, redis_url)
    assert (done.stdout, done.stderr) == ("True HELD\n", "")
    assert observer(redis_url).claims("x") == ()


def test_the_lock_of_a_thread_that_does_not_stop_is_left_to_expire(
    run: Run, redis_url: str, observer: Callable[[str], Observer]
) -> None:
    assert run(HOLDS_IN_A_THREAD, redis_url, "sync", "sigterm", "0.01").returncode == 143
    assert observer(redis_url).holders("x")


def test_a_daemon_is_told_that_its_lock_stayed_with_its_parent(run: Run, url: str) -> None:
    program = """
lease = holdfast.connect(url).lock("x").acquire()
if os.fork():
    os._exit(0)
os.setsid()
if os.fork():
    os._exit(0)
say(lease.state)
os._exit(0)
"""
    done = run(program, url)
    assert done.stdout == "LOST\n"
    assert "became a daemon by a fork, and does not hold lock:x" in done.stderr


@pytest.mark.parametrize(
    ("option", "at_import", "warnings"),
    [
        ("master", "hf.lock('x')", 0),
        ("master", "hf.lock('x').acquire()", 1),
        ("master", "hf.lock('x').acquire().release()", 1),
        ("master", "with holdfast.connect(url) as own, own.lock('x'): pass", 0),
        ("py-call-uwsgi-fork-hooks", "hf.lock('x').acquire()", 0),
    ],
)
def test_a_uwsgi_worker_is_told_that_a_connected_master_can_make_workers_hang(
    run: Run, option: str, at_import: str, warnings: int
) -> None:
    program = f"""
uwsgi = sys.modules["uwsgi"] = type(sys)("uwsgi")
uwsgi.opt, uwsgi.worker_id = {{{option!r}: True}}, lambda: 0
hf = holdfast.connect(url)
{at_import}
for name in ("worker", "its child"):
    if os.fork():
        os.wait()
        break
    uwsgi.worker_id = lambda: 1
    hf.lock(name).acquire()
"""
    done = run(program, "memory://")
    assert (done.returncode, done.stderr.count("--lazy-apps")) == (0, warnings)


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's /proc")
def test_no_thread_of_holdfast_is_running_when_a_uwsgi_master_has_used_a_lock(run: Run) -> None:
    program = """
import hashlib
from holdfast._clients import open_sessions
open_sessions.SETTLE_S = 60.0
uwsgi = sys.modules["uwsgi"] = type(sys)("uwsgi")
uwsgi.opt, uwsgi.worker_id = {}, lambda: 0
done = []
with holdfast.connect(url) as hf:
    with hf.lock("x"):
        work = lambda: done.append(hashlib.pbkdf2_hmac("sha1", b"", b"", 300_000))
        threading.Thread(target=work, name="holdfast-work").start()
    say(len(done))
"""
    assert run(program, "memory://").stdout == "1\n"


CLOSES_DESCRIPTORS = """
hf = holdfast.connect(url, patience_s=30)
hf.lock("warm-up").acquire().release()
os.closerange(3, 1000)
files = [os.open(f"{sys.argv[2]}/file{number}", os.O_RDWR | os.O_CREAT) for number in range(20)]
try:
    hf.lock("x").acquire().release()
    say("works")
except holdfast.Misuse as error:
    say("refused" if "closed the file descriptors" in str(error) else error)
hf.close()
for number, fd in enumerate(files):
    assert os.path.samestat(os.fstat(fd), os.stat(f"{sys.argv[2]}/file{number}"))
"""


@pytest.mark.quick_on("quorum")
@pytest.mark.parametrize("engine", ["sqlite", "redis", "quorum", "etcd", "postgres"])
def test_descriptors_that_other_code_has_closed_are_neither_written_to_nor_closed(
    run: Run, engine: str, request: pytest.FixtureRequest, tmp_path: Path
) -> None:
    done = run(CLOSES_DESCRIPTORS, request.getfixturevalue(f"{engine}_url"), str(tmp_path))
    assert (done.returncode, done.stdout) == (0, "refused\n" if engine == "sqlite" else "works\n"), done.stderr
    assert [file.stat().st_size for file in tmp_path.glob("file*")] == [0] * 20
