"""Under gevent, greenlets acquire a lock in turns, their leases are renewed, and SIGTERM releases them."""

import os
import subprocess
import sys
from collections.abc import Callable

import pytest

from tests.support.observer import Observer

pytestmark = pytest.mark.live

PROGRAM = """
from gevent import monkey
monkey.patch_all()

import sys
import gevent
import holdfast

url = sys.argv[1]
inside, most, entered = 0, 0, []


def work(number):
    global inside, most
    for _ in range(5):
        with lock as lease:
            inside += 1
            most = max(most, inside)
            opened = cell.open(lease)
            gevent.sleep(0.002)
            opened.put(str(int(opened.value or 0) + 1).encode())
            entered.append(lease.token)
            inside -= 1


hf, other = holdfast.connect(url), holdfast.connect(url)
lock, cell = hf.lock("x", ttl_s=15.0, timeout_s=40), hf.cell("count")
kept = hf.lock("kept", ttl_s=8.0).acquire()
gevent.joinall([gevent.spawn(work, number) for number in range(10)], raise_error=True)
assert most == 1, most
assert entered == sorted(entered) and len(entered) == 50, entered
assert cell.read().value == b"50"

held = hf.lock("x", ttl_s=600.0).acquire()
waiting = gevent.spawn(other.lock("x", ttl_s=600.0).acquire)  # across two clients: told by a signal
while not held.wanted:
    gevent.sleep(0.005)
held.release()
waiting.get(timeout=60).release()  # before its first renewal would have found out

left_s = kept.remaining_s
while (now_s := kept.remaining_s) <= left_s:
    assert kept.state == "HELD", kept.state
    left_s = now_s
    gevent.sleep(0.05)  # until it is renewed once more
kept.release()
hf.close()
other.close()
print("done")
"""


@pytest.mark.quick_on("redis")
def test_greenlets_take_turns_while_their_leases_are_renewed(url: str) -> None:
    pytest.importorskip("gevent")
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", PROGRAM, url]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert (done.returncode, done.stdout) == (0, "done\n"), done.stderr
    assert done.stderr == ""


STARVED = """
from gevent import monkey
monkey.patch_all()

import ctypes, sys
import holdfast

hf = holdfast.connect(sys.argv[1], renewer="process")
for lost in range(5):  # the helper process finds no processor in time now and then, above all while it starts
    lease = hf.lock("x", ttl_s=4.0).acquire()
    ctypes.PyDLL(None).usleep(5_000_000)
    if lease.state == "HELD":
        lease.release()
        break
else:
    raise SystemExit("it never kept a lease")
hf.close()
print(lost)
"""


@pytest.mark.slow
def test_a_second_renewer_keeps_a_lease_while_no_greenlet_runs(url: str) -> None:
    """Its process must not be forked as gevent forks those of `subprocess`: what runs after forks lets go of all."""
    pytest.importorskip("gevent")
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", STARVED, url]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    assert done.returncode == 0, done.stderr
    lost = int(done.stdout)
    assert [line.partition(" (")[0] for line in done.stderr.splitlines()] == ["lost lock:x"] * lost


# -- ends and forks

on_posix = pytest.mark.skipif(os.name == "nt", reason="the programs fork and use SIGTERM")

HOLDS = """
from gevent import monkey
monkey.patch_all()

import os, signal, sys, threading
import gevent, gevent.event
import holdfast
from holdfast._clients import last_release

last_release.TELL_S = last_release.PATIENCE_S = 30.0
url = sys.argv[1]
hf = holdfast.connect(url, handle_sigterm=True)
"""


def run(program: str, url: str) -> tuple[int, str, str]:
    pytest.importorskip("gevent")
    command = [sys.executable, "-W", "ignore::DeprecationWarning", "-c", HOLDS + program, url]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False)
    return done.returncode, done.stdout, done.stderr


@on_posix
def test_the_exit_releases_the_leases_of_greenlets_that_stop(
    redis_url: str, observer: Callable[[str], Observer]
) -> None:
    program = """
inside = gevent.event.Event()

def hold():
    lease = hf.lock("other", ttl_s=600).acquire()
    inside.set()
    lease.wait_lost()
    print(lease.state, flush=True)

gevent.spawn(hold)
inside.wait()
with hf.lock("main", ttl_s=600):
    gevent.get_hub().loop.run_callback(signal.raise_signal, signal.SIGTERM)
    gevent.sleep(600)
"""
    assert run(program, redis_url) == (143, "LOST\n", "")
    assert observer(redis_url).claims("main") == observer(redis_url).claims("other") == ()


@on_posix
def test_the_renewer_that_a_forked_child_inherits_ends_quietly(redis_url: str) -> None:
    program = """
import gc
with hf.lock("main", ttl_s=600):
    idents = [one.ident for one in threading.enumerate() if one.name == "holdfast-renewer"]
    (renewer,) = [one for one in gc.get_objects() if id(one) in idents]
    if not (child := os.fork()):
        while not renewer.dead:
            gevent.sleep(0.01)
        os._exit(0)
    print(os.waitpid(child, 0)[1])
"""
    assert run(program, redis_url) == (0, "0\n", "")


PATCHED_LATE = """
from holdfast.engines.postgres.system import REAL
import gevent.monkey
gevent.monkey.patch_all()

lock, local = REAL.lock(), REAL.thread_local()
local.name = "first"
lock.acquire()
gevent.spawn(lock.release)
assert lock.acquire(timeout=10), "a greenlet that waits stops all others"
assert not gevent.spawn(hasattr, local, "name").get()
"""


def test_postgresql_heeds_a_patch_that_comes_after_its_import() -> None:
    """That is the order under gunicorn's --preload."""
    subprocess.run([sys.executable, "-c", PATCHED_LATE], check=True, timeout=60)
