"""SIGTERM ends a worker of `multiprocessing`, and holdfast can be told to leave signals alone."""

from __future__ import annotations

import os
import signal
import subprocess
import sys
from collections.abc import Callable

import pytest

import holdfast
from tests.support.observer import Observer

pytestmark = [pytest.mark.live, pytest.mark.skipif(sys.platform != "linux", reason="the programs read /proc")]

START = """
import asyncio, ctypes, faulthandler, os, pickle, signal, threading, time
from pathlib import Path
import holdfast
from holdfast import aio

def is_caught():
    return bool(int(Path("/proc/self/status").read_text().partition("SigCgt:")[2].split()[0], 16) >> 14 & 1)

def hold(hf=None):
    return (hf or holdfast.connect()).lock("x", ttl_s=600).acquire()

def in_thread(work):
    thread = threading.Thread(target=work)
    thread.start()
    thread.join()

def signal_another_thread():
    threading.Timer(0.2, signal.raise_signal, [signal.SIGTERM]).start()

def go_on_in_child():
    if child := os.fork():
        code = os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])
        os._exit(code) if code >= 0 else signal.raise_signal(-code)
    signal.alarm(20)
"""


def exit_code(program: str, url: str) -> int:
    command = [sys.executable, "-W", "error::RuntimeWarning", "-c", START + program]
    return subprocess.run(command, env={**os.environ, "HOLDFAST_URL": url}, check=False, timeout=20).returncode


def in_worker(program: str) -> str:
    return f"""
import multiprocessing
worker = multiprocessing.get_context("fork").Process(target=exec, args=("signal.alarm(15)\\n" + {program!r}, globals()))
worker.start()
worker.join()
os._exit(worker.exitcode) if worker.exitcode >= 0 else signal.raise_signal(-worker.exitcode)
"""


@pytest.mark.parametrize(
    "before",
    [
        "hold().release()",
        "hf = holdfast.connect(); hold(hf); hf.close()",
        "hold().release(); go_on_in_child(); hold().release()",
    ],
)
def test_a_worker_that_holds_nothing_ends_in_a_call_that_keeps_the_global_lock(redis_url: str, before: str) -> None:
    endless = "ctypes.PyDLL(None).system(b'kill $PPID; while kill -0 $PPID 2>&-; do sleep 0.1; done')"
    assert exit_code(in_worker(f"{before}\n{endless}"), redis_url) == -signal.SIGTERM


SLEEP = "\nsignal_another_thread(); time.sleep(600)"
ON_LOOP = """
async def main():
    {}
    async with aio.connect().lock("x", ttl_s=600):
        signal_another_thread()
        await asyncio.sleep(600)
asyncio.run(main())
"""
SLEEPERS = {
    "a script": "hold()" + SLEEP,
    "a forked child": "hold().release(); go_on_in_child(); hold()" + SLEEP,
    "a sticky lock": "hf = holdfast.connect(); hf.lock('x', ttl_s=600, sticky=True).acquire().release()" + SLEEP,
    "after a handler": "hold(); signal.signal(15, signal.signal(15, print))" + SLEEP,
    "a first use under a handler": "old = signal.signal(15, print); hold(); signal.signal(15, old)" + SLEEP,
    "a second lease": "hold().release(); hold()" + SLEEP,
    "a later thread": "hold().release(); in_thread(hold)" + SLEEP,
    "an ignored SIGURG": "signal.signal(signal.SIGURG, signal.SIG_IGN); hold().release(); hold()" + SLEEP,
    "a restored default": "hold().release(); signal.signal(15, signal.getsignal(15)); hold()" + SLEEP,
    "an event loop": ON_LOOP.format("pass"),
    "a loop with a handler": ON_LOOP.format("asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, print)"),
}


@pytest.mark.parametrize("name", SLEEPERS)
def test_a_holder_releases_and_ends_if_its_main_thread_sleeps_through_the_signal(
    redis_url: str, observer: Callable[[str], Observer], name: str
) -> None:
    assert exit_code(in_worker(SLEEPERS[name]), redis_url) == -signal.SIGTERM
    assert observer(redis_url).claims("x") == ()


def test_a_signal_that_python_drops_during_the_switch_ends_the_worker(redis_url: str) -> None:
    program = """
import _signal
real = _signal.signal
def dropping(signum, handler):
    if (signum, handler) == (15, 0):
        real(15, lambda *_: None)
        signal.raise_signal(15)
    return real(signum, handler)
_signal.signal = dropping
hold().release()
time.sleep(600)
"""
    assert exit_code(in_worker(program), redis_url) == -signal.SIGTERM


NO_END = {
    "is blocked": "signal.pthread_sigmask(signal.SIG_BLOCK, [15]); os.kill(os.getpid(), 15)",
    "was handled": "signal.signal(15, lambda *_: signal.signal(15, signal.SIG_DFL)); signal.raise_signal(15)",
    "is for a child": "os.wait() if os.fork() else (signal.signal(15, print), signal.raise_signal(15), os._exit(0))",
    "C code handles": "faulthandler.register(15); kept.release(); kept = hold(); os.kill(os.getpid(), 15)",
}


@pytest.mark.parametrize("name", NO_END)
def test_a_holder_goes_on_after_a_signal_that(redis_url: str, name: str) -> None:
    program = f"kept = hold()\n{NO_END[name]}\ntime.sleep(0.4); assert kept.is_held"
    assert exit_code(in_worker(program), redis_url) == 0


def test_a_blocked_signal_stays_put_off_after_a_workers_last_release(redis_url: str) -> None:
    program = """
lease = hold()
signal.pthread_sigmask(signal.SIG_BLOCK, [15])
lease.release()
os.kill(os.getpid(), 15)
while 15 not in signal.sigpending():
    time.sleep(0.01)
"""
    assert exit_code(in_worker(program), redis_url) == 0


def test_a_worker_has_no_handler_after_a_job_on_trio(redis_url: str) -> None:
    program = """
import trio
async def job():
    async with aio.connect() as hf, hf.lock("x"):
        assert is_caught()
for _ in range(2):
    trio.run(job)
    assert not is_caught()
"""
    assert exit_code(in_worker(program), redis_url) == 0


def test_an_event_loop_keeps_its_wakeup_descriptor(redis_url: str) -> None:
    program = """
async def main():
    heard = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, heard.set)
    async with aio.connect().lock("x"):
        signal.raise_signal(signal.SIGHUP)
        await heard.wait()
asyncio.run(main())
"""
    assert exit_code(in_worker(program), redis_url) == 0


def test_later_leases_never_touch_the_descriptor_of_an_event_loop(redis_url: str) -> None:
    program = """
async def main():
    asyncio.get_running_loop().add_signal_handler(signal.SIGHUP, print)
    lock = aio.connect().lock("x")
    async with lock:
        signal.set_wakeup_fd = lambda *_, **__: os._exit(3)
    async with lock:
        os._exit(0)
asyncio.run(main())
"""
    assert exit_code(in_worker(program), redis_url) == 0


def test_an_ordinary_process_keeps_the_handler_and_gets_nothing_else(redis_url: str) -> None:
    program = """
import multiprocessing, sys
hold().release()
assert is_caught()
hold()
assert "holdfast._clients.worker_signals" not in sys.modules
assert signal.set_wakeup_fd(-1) == -1 and signal.getsignal(signal.SIGURG) is signal.SIG_DFL
"""
    assert exit_code(program, redis_url) == 0


OFF = "os.environ['HOLDFAST_HANDLE_SIGTERM'] = '0'"


@pytest.mark.parametrize(
    "use",
    [
        "hold(holdfast.connect(handle_sigterm=False))",
        "hold(pickle.loads(pickle.dumps(holdfast.connect(handle_sigterm=False))))",
        "asyncio.run(aio.connect(handle_sigterm=False).lock('x').acquire())",
        f"{OFF}; hold()",
    ],
)
def test_the_switch_leaves_signals_alone(redis_url: str, use: str) -> None:
    program = f"""
import _signal
def state():
    return _signal.signal, _signal.getsignal(15), signal.set_wakeup_fd, signal.set_wakeup_fd(-1), is_caught()
before = state()
{use}
assert state() == before
"""
    assert exit_code(program, redis_url) == 0


def test_the_option_overrules_the_variable(redis_url: str) -> None:
    assert exit_code(f"{OFF}; hold(holdfast.connect(handle_sigterm=True)); assert is_caught()", redis_url) == 0


@pytest.mark.parametrize("child", [f"{OFF}; hold(hf)", "hold(hf); signal.signal(15, signal.SIG_DFL)"])
def test_a_forked_child_can_opt_out(redis_url: str, child: str) -> None:
    parent = "hf = holdfast.connect(); signal.getsignal(15); go_on_in_child()"
    assert exit_code(f"{parent}; {child}; assert not is_caught()", redis_url) == 0


def test_a_worker_can_opt_out_between_leases(redis_url: str) -> None:
    program = "hf = holdfast.connect(); hold(hf).release(); signal.signal(15, signal.SIG_DFL); hold(hf)"
    assert exit_code(in_worker(f"{program}; assert not is_caught()"), redis_url) == 0


def test_a_bad_switch_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(holdfast.Misuse, match="handle_sigterm must be True, False or None"):
        holdfast.connect("memory://", handle_sigterm="no")
    monkeypatch.setenv("HOLDFAST_HANDLE_SIGTERM", "never")
    with pytest.raises(holdfast.Misuse, match="must be 0 or 1"):
        holdfast.connect("memory://")
