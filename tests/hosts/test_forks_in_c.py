"""A fork by C code, as in uWSGI, runs none of Python's hooks. The child shares nothing with its parent all the same."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = [pytest.mark.live, pytest.mark.skipif(not hasattr(os, "fork"), reason="this system has no fork")]

PRELUDE = '''
import asyncio, ctypes, gc, glob, os, signal, sys, threading, time, traceback
from pathlib import Path
import holdfast
from holdfast import aio
from holdfast._util import forks

url = sys.argv[1]
# A thread that asks for the GIL at the moment of the fork can block the child for ever, with or without holdfast.
sys.setswitchinterval(1000)
libc = ctypes.PyDLL(None)  # its functions keep the GIL

def others():
    return {one for one in glob.glob("/proc/self/task/*") if not one.endswith(f"/{threading.get_native_id()}")}

def others_asleep():
    """Return how often each other thread has left the processor, or None if one is awake."""
    try:
        states = {task: Path(task, "status").read_text() for task in others()}
    except OSError:  # one has just ended
        return None
    if set(states) != others() or not all("S (sleeping)" in state for state in states.values()):
        return None
    return {task: [line for line in state.splitlines() if "ctxt_switches" in line] for task, state in states.items()}

def fork():
    """Fork while all other threads sleep. A child stays stopped until that is certain, and is replaced otherwise."""
    while True:
        time.sleep(0.01)
        if (before := others_asleep()) is None:
            continue
        if (child := libc.fork()) == 0:
            libc.kill(os.getpid(), signal.SIGSTOP)
            return 0
        assert child > 0, "the fork failed"
        os.waitpid(child, os.WUNTRACED)
        if before == others_asleep():
            os.kill(child, signal.SIGCONT)
            return child
        os.kill(child, signal.SIGKILL)
        os.waitpid(child, 0)

def in_child(body):
    if (child := fork()) == 0:
        try:
            body()
        except BaseException:
            traceback.print_exc()
            os._exit(1)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0

def refused(action):
    try:
        action()
    except holdfast.LeaseLost as lost:
        assert "fork" in str(lost), lost
    else:
        raise AssertionError(f"{action} was not refused")
'''


def run(program: str, url: str, *, before: str = "") -> None:
    command = [sys.executable, "-c", before + PRELUDE + program, url]
    done = subprocess.run(command, capture_output=True, text=True, timeout=100, check=False)
    assert (done.returncode, done.stderr) == (0, ""), done.stderr


@pytest.mark.parametrize("flag", ["forks._not_forked", "forks._PidFlag()"])
@pytest.mark.parametrize("engine", ["sqlite", "redis"])
def test_whatever_the_child_does_first_it_holds_nothing(engine: str, flag: str, request: pytest.FixtureRequest) -> None:
    program = f"""
forks._not_forked = {flag}
forks._not_forked[0] = 1
hf = holdfast.connect(url)
lease, sticky = hf.lock("x", ttl_s=600).acquire(), hf.lock("s", ttl_s=600, sticky=True).acquire()
opened, inbox = hf.cell("ledger").open(lease), hf.session.runtime.inbox

def is_lost():
    assert (lease.state, lease.is_held, lease.remaining_s) == ("LOST", False, 0)

def competes():
    assert hf.lock("x").try_acquire() is None
    assert hf.session.runtime.inbox != inbox
    hf.lock("own").acquire().release()

def competes_in_threads():
    found = []
    threads = [threading.Thread(target=lambda: found.append(hf.session)) for _ in range(4)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert found == [hf.session] * 4 and hf.session.runtime.inbox != inbox

for first in (is_lost, competes, competes_in_threads, hf.close, lambda: holdfast.connect(url).ping()):
    in_child(first)
for first in (lease.release, lease.ensure_held, lease.detach, sticky.release, lambda: opened.put(b"by the child")):
    in_child(lambda: refused(first))
if (child := fork()) == 0:
    sys.exit()
os.waitpid(child, 0)
with holdfast.connect(url) as other:
    assert other.lock("x").try_acquire() is other.lock("s").try_acquire() is None
opened.put(b"by the parent")
lease.release()
"""
    run(program, request.getfixturevalue(f"{engine}_url"))


def test_siblings_do_not_take_each_others_claim_for_their_own(url: str) -> None:
    program = """
hf = holdfast.connect(url, patience_s=30)
hf.lock("warm-up").acquire().release()
taken, done = os.pipe(), os.pipe()
if (first := fork()) == 0:
    os.close(done[1])
    with hf.lock("x"):
        os.write(taken[1], b".")
        os.read(done[0], 1)
    os._exit(0)
os.close(taken[1])
assert os.read(taken[0], 1)

def second():
    assert hf.lock("x").try_acquire() is None

in_child(second)
os.close(done[1])
assert os.waitpid(first, 0)[1] == 0
hf.lock("x").acquire(timeout_s=60).release()
"""
    run(program, url)


def test_an_event_loop_that_goes_on_in_the_child_gets_a_session_of_its_own(redis_url: str) -> None:
    program = """
hf, loop = aio.connect(url), asyncio.new_event_loop()

async def inbox():
    return hf.session.runtime.inbox

parents = loop.run_until_complete(inbox())

def child():
    assert loop.run_until_complete(inbox()) != parents

in_child(child)
"""
    run(program, redis_url)


def test_a_child_does_not_go_on_with_its_parents_store(tmp_path: Path) -> None:
    program = """
store = holdfast.ShardedStore([f"{url}/{number}.db" for number in range(3)])
store.set("key", b"parent")
parents = store._running
for thread in parents._threads:  # it would be in a transaction now and then
    parents._stop()
    thread.join()

def child():
    assert store.get("key") == b"parent"
    store.set("key", b"child")
    assert store._running is not parents
    # Only a process that has these locks keeps others from deleting the write-ahead logs that it uses.
    assert not os.path.exists("/proc/locks") or f" {os.getpid()} " in open("/proc/locks").read()

in_child(child)
assert store.get("key") == b"child"
"""
    run(program, f"sqlite://{tmp_path}")


MASTER = """
from holdfast._clients import open_sessions

uwsgi = sys.modules["uwsgi"] = type(sys)("uwsgi")
uwsgi.opt, uwsgi.worker_id = {}, lambda: 0
# These masters lack the fork hooks on purpose. test_process_ends.py tests the warning about that.
open_sessions.log.addFilter(lambda record: "uWSGI's master is connected" not in record.getMessage())
"""

# A worker inherits the waits of its master's threads for locks of Python. This one then reuses their stacks, and
# crashes if there was such a wait.
WORKER = """
def overwrite_stack(together):
    nested = []
    for _ in range(500):
        nested = [nested]
    repr(nested)
    together.wait()  # so that each thread takes another of the old stacks

def start_worker():
    uwsgi.worker_id = lambda: 1
    signal.alarm(60)
    locks = [threading.Lock() for _ in range(3000)]  # enough to meet each of Python's lists of waiters
    for lock in locks:
        lock.acquire()
        lock.acquire(timeout=1e-4)
    together = threading.Barrier(8)
    threads = [threading.Thread(target=overwrite_stack, args=[together]) for _ in range(8)]
    for step in (threading.Thread.start, threading.Thread.join):
        list(map(step, threads))
    for lock in locks:
        lock.release()
"""


@pytest.mark.quick_on("redis")
def test_no_thread_waits_for_a_lock_of_python_when_a_uwsgi_master_forks(url: str) -> None:
    program = """
from holdfast.engines.postgres import signals
from holdfast.engines.postgres.system import System

signals.POLL_S = 600.0
hf = holdfast.connect(url)
hf.lock("warm-up").acquire().release()
signals.SignalPoller(System(), lambda: None)  # which PostgreSQL has behind a pooler

def work():
    start_worker()
    hf.lock("x").acquire().release()

in_child(work)
"""
    run(MASTER + WORKER + program, url)


def test_a_store_in_a_uwsgi_master_does_not_crash_a_worker(tmp_path: Path) -> None:
    program = """
from holdfast.store.maintenance.maintainer import StoreMaintainer

is_resting = threading.Event()

async def rest(maintainer):  # a round could have a transaction open at the fork
    is_resting.set()
    await maintainer._access.sleep(600)

StoreMaintainer.run = rest
store = holdfast.ShardedStore([f"{url}/{number}.db" for number in range(3)])
store.set("key", b"master")
is_resting.wait()

def work():
    start_worker()
    assert store.get("key") == b"master"

in_child(work)
"""
    run(MASTER + WORKER + program, f"sqlite://{tmp_path}")


@pytest.mark.slow
def test_a_uwsgi_master_renews_a_lease_that_it_takes_while_its_threads_sleep(redis_url: str) -> None:
    program = """
hf = holdfast.connect(url)
hf.lock("long", ttl_s=600).acquire().release()
in_child(lambda: hf.lock("other").acquire().release())
with hf.lock("short", ttl_s=3) as lease:
    time.sleep(3.5)
    assert lease.is_held
"""
    run(MASTER + program, redis_url)


@pytest.mark.parametrize(
    "patch",
    [
        "from gevent import monkey; monkey.patch_all()",
        "import eventlet; eventlet.monkey_patch()",
        "import eventlet; eventlet.monkey_patch(thread=False)",
    ],
    ids=["gevent", "eventlet", "eventlet without threads"],
)
def test_a_uwsgi_master_with_greenlets_renews_its_lease(patch: str, redis_url: str) -> None:
    patching = f"""
import logging, warnings
warnings.simplefilter("ignore")
logging.disable()  # eventlet complains of the locks that are older than its patch
{patch}
"""
    program = """
open_sessions.SETTLE_S = 600.0  # a greenlet has the id of its caller's thread, which never seems to sleep
with holdfast.connect(url) as hf, hf.lock("migration", ttl_s=9) as lease:
    before_s = lease.remaining_s
    while (left_s := lease.remaining_s) <= before_s:  # until it is renewed
        assert lease.is_held
        before_s = left_s
        time.sleep(0.05)
"""
    run(MASTER + program, redis_url, before=patching)


WAITER = """
from holdfast._util.thread_queue import ThreadQueue

items, got = ThreadQueue(), []
waiter = threading.Thread(target=lambda: got.append(items.get(60)), name="holdfast-waiter")
"""


def test_a_wake_up_in_a_uwsgi_master_stays_out_of_files_that_have_taken_over_its_numbers(tmp_path: Path) -> None:
    program = """
waiter.start()
while not items._arrived._pipes or others_asleep() is None:
    time.sleep(0.01)
files = [Path(url, f"file{number}") for number in range(2)]
numbers = [end.fd for end in items._arrived._pipes[0]]  # once they are taken over, the waiter opens another pipe
for number, file in zip(numbers, files):
    os.dup2(os.open(file, os.O_RDWR | os.O_CREAT), number)
items.put("item")
waiter.join()
del items
gc.collect()
assert (got, [file.read_bytes() for file in files]) == (["item"], [b"", b""])
assert all(map(os.fstat, numbers))
"""
    run(MASTER + WAITER + program, str(tmp_path))


def test_a_thread_in_a_uwsgi_master_outlasts_a_shortage_of_descriptors() -> None:
    program = """
refused = threading.Event()

def refuse():
    refused.set()
    raise OSError(24, "Too many open files")

os.pipe = refuse
waiter.start()
refused.wait()
items.put("item")
waiter.join()
assert got == ["item"]
"""
    run(MASTER + WAITER + program, "")
