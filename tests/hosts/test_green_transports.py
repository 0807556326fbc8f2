"""Each kind of transport works under gevent, whenever gevent patches, and under eventlet."""

import os
import subprocess
import sys

import pytest

pytestmark = [pytest.mark.live, pytest.mark.skipif(os.name == "nt", reason="the programs fork")]

TRANSPORTS = "sqlite redis quorum postgres mysql etcd zookeeper consul kubernetes mongodb minio"

CONNECT = """
import os, holdfast
hf = holdfast.connect()
# Each client of etcd runs an event loop, and the greenlets of one thread can run only one.
other = hf if os.environ["HOLDFAST_URL"].startswith("etcd") else holdfast.connect()
"""
GEVENT = "from gevent import monkey; monkey.patch_all()"
USE_AND_FORK = """
if not os.environ["HOLDFAST_URL"].startswith("mongodb"):  # gevent fails on the weak proxies of a used PyMongo
    hf.lock("master").acquire().release()
if child := os.fork():
    os._exit(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""
STARTS = {
    "gevent_early": GEVENT + CONNECT,
    "gevent_late": CONNECT + USE_AND_FORK + GEVENT,  # the order under gunicorn's --preload
    "eventlet": "import eventlet; eventlet.monkey_patch()" + CONNECT,
}
WORK = """
import faulthandler, threading, time
faulthandler.dump_traceback_later(60, exit=True)
inside, seen = [], []

def request(number):
    client = (hf, other)[number % 2]
    with client.lock(f"order:{number}"), client.lock("shared", reentrant=True):
        inside.append(number)
        time.sleep(0.05)
        seen.append(len(inside))
        inside.remove(number)

greenlets = [threading.Thread(target=request, args=[number]) for number in range(8)]
for greenlet in greenlets:
    greenlet.start()
for greenlet in greenlets:
    greenlet.join()
assert seen == [1] * 8, seen
hf.close()
other.close()
"""
WITHOUT_THREADS = f"""
from gevent import monkey; monkey.patch_all(thread=False, select=False)
{CONNECT}
for _ in range(20):
    with hf.lock("job"):
        pass
hf.close()
"""
PROGRAMS = {name: start + WORK for name, start in STARTS.items()} | {"gevent_without_threads": WITHOUT_THREADS}
IN_CI = {("postgres", "gevent_late"), ("mysql", "gevent_late"), ("mysql", "gevent_without_threads")}
LIMITS = {("minio", "gevent_late"), ("minio", "gevent_without_threads"), ("mongodb", "gevent_without_threads")}
"""What does not work, as docs/reference/platforms.md says."""
CASES = [
    pytest.param(engine, patch, marks=() if (engine, patch) in IN_CI else pytest.mark.slow)
    for engine in TRANSPORTS.split()
    for patch in PROGRAMS
    if (engine, patch) not in LIMITS
]


@pytest.mark.parametrize(("engine", "patch"), CASES)
def test_locks_work_on_patched_sockets(request: pytest.FixtureRequest, engine: str, patch: str) -> None:
    environment = {**os.environ, "HOLDFAST_URL": request.getfixturevalue(f"{engine}_url")}
    command = [sys.executable, "-c", PROGRAMS[patch]]
    ended = subprocess.run(command, env=environment, capture_output=True, text=True, timeout=120, check=False)
    assert ended.returncode == 0, ended.stderr
    assert "Traceback" not in ended.stderr, ended.stderr
    assert "the connection broke" not in ended.stderr, ended.stderr
