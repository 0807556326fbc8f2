"""SIGTERM acts like a crash, unless `handle_sigterm` or the program turns it into an exit."""

import os
import signal
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

import holdfast
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from tests.support.engines import SHARED
from tests.support.observer import Observer
from tests.support.serving import Served

pytestmark = [
    pytest.mark.live,
    pytest.mark.skipif(os.name == "nt", reason="Windows has no SIGTERM that a program could handle"),
]

LEADS = """
import os, threading
import holdfast

hf = holdfast.connect(os.environ["ENGINE"], handle_sigterm=True)
election = hf.election(f"sync:{os.getpid()}", ttl_s=600)
threading.Thread(target=lambda: election.campaign().wait_lost(), daemon=True).start()
"""

ASGI = f"""
{LEADS}
import json
from holdfast import aio

ahf = aio.connect(os.environ["ENGINE"])


async def app(scope, receive, send):
    if scope["type"] != "http":
        raise NotImplementedError
    await ahf.lock(f"kept:{{os.getpid()}}", ttl_s=600).try_acquire()
    await send({{"type": "http.response.start", "status": 200, "headers": []}})
    await send({{"type": "http.response.body", "body": json.dumps(os.getpid()).encode()}})
"""

WSGI = f"""
{LEADS}
import json


def app(environ, start_response):
    hf.lock(f"kept:{{os.getpid()}}", ttl_s=600).try_acquire()
    start_response("200 OK", [])
    return [json.dumps(os.getpid()).encode()]
"""

GUNICORN = ("gunicorn", "--workers=1", "--bind=127.0.0.1:PORT", "--graceful-timeout=10")
SERVERS = {
    "uvicorn": (ASGI, 143, ("uvicorn", "--port", "PORT")),
    "uvicorn with workers": (ASGI, 0, ("uvicorn", "--port", "PORT", "--workers", "2")),
    "uvicorn that reloads": (ASGI, 0, ("uvicorn", "--port", "PORT", "--reload")),
    "hypercorn": (ASGI, 0, ("hypercorn", "--bind", "127.0.0.1:PORT")),
    "gunicorn": (WSGI, 0, GUNICORN),
    "gunicorn, preloaded": (WSGI, 0, (*GUNICORN, "--preload")),
    "gunicorn with threads": (WSGI, 0, (*GUNICORN, "--worker-class=gthread")),
    "gunicorn with tasks": (ASGI, 0, (*GUNICORN, "--worker-class=asgi")),
}


QUICK = ("uvicorn", "hypercorn", "gunicorn")


@pytest.mark.parametrize(
    "name", [pytest.param(name, marks=[pytest.mark.slow] * (name not in QUICK)) for name in SERVERS]
)
def test_a_server_that_exits_holds_nothing(redis_url: str, tmp_path: Path, name: str) -> None:
    program, code, command = SERVERS[name]
    if name == "hypercorn":
        pytest.importorskip("hypercorn")
    server, view = Served(tmp_path, redis_url, program, *command, "served:app"), Observer(redis_url)
    try:
        eventually(server.answers, 50)
        worker = server.get()
        eventually(lambda: view.holders(f"kept:{worker}"))
        if "preloaded" not in name:  # there the master has a leader's thread, and its workers have none
            eventually(lambda: view.claims(f"sync:{worker}", "election"))
    finally:
        server.close()
    held = view.claims(f"kept:{worker}"), view.claims(f"sync:{worker}", "election")
    view.close()
    if name in ("uvicorn with workers", "uvicorn that reloads"):
        # These import the application under uvicorn's own handler, which ends them by the signal's default action.
        assert all(held)
    elif name == "uvicorn" and "ddtrace" in sys.modules:
        # holdfast installs no handler beside ddtrace's, which also ends the process by the default action.
        assert all(held)
        code = -signal.SIGTERM
    else:
        assert held == ((), ())
    assert server.master.returncode == code


# -- scripts

WORKS = """
import asyncio, os, signal, sys, threading, time
import holdfast
from holdfast import aio

def ready():
    print("ready", flush=True)

def idle():
    # Python handles a signal that arrives just before a sleep only after that sleep.
    for _ in range(600):
        time.sleep(1)
"""

SCRIPTS = {
    "sleeps with a lock": """
hf = holdfast.connect(os.environ["ENGINE"])
with hf.lock("x", ttl_s=600):
    ready()
    idle()
""",
    "acquires locks all the time": """
mutex = threading.Lock()  # as in a library for metrics

def hook(event):
    with mutex:
        time.sleep(0.0001)

hf = holdfast.connect(os.environ["ENGINE"], hooks=[hook])
kept = hf.lock("x", ttl_s=600).acquire()
ready()
while True:
    with hf.lock("y", ttl_s=600):
        pass
""",
    "is about to send a release": """
hf = holdfast.connect(os.environ["ENGINE"])
with hf.lock("x", ttl_s=600):
    link = hf.session.runtime.link
    def hang(*_):
        del link.call
        ready()
        idle()
    link.call = hang
""",
    "runs an event loop": """
async def main():
    async with aio.connect(os.environ["ENGINE"]).lock("x", ttl_s=600):
        ready()
        await asyncio.sleep(600)
asyncio.run(main())
""",
    "was interrupted while it waits": """
hf = holdfast.connect(os.environ["ENGINE"])
kept = hf.lock("x", ttl_s=600).acquire()
waiting = threading.Thread(target=lambda: hf.lock("x", ttl_s=600).acquire(), daemon=True)
waiting.start()
while not hf.session.listening:
    time.sleep(0.01)
ready()
waiting.join()
""",
    "had a handler for some time": """
class Server:
    def stop(self, signum, frame):
        pass
hf = holdfast.connect(os.environ["ENGINE"])
kept = hf.lock("x", ttl_s=600).acquire()
before = signal.signal(signal.SIGTERM, Server().stop)
signal.signal(signal.SIGTERM, before)
ready()
idle()
""",
    "restores the previous handler and raises the signal again": """
def stop(signum, frame):
    signal.signal(signum, before)
    signal.raise_signal(signum)
kept = holdfast.connect(os.environ["ENGINE"]).lock("x", ttl_s=600).acquire()
before = signal.signal(signal.SIGTERM, stop)
ready()
idle()
""",
}


def run(program: str, url: str, handle_sigterm: str = "1") -> subprocess.Popen[str]:
    """Start a script, and return when it has printed its first line."""
    variables = {**os.environ, "ENGINE": url, "HOLDFAST_HANDLE_SIGTERM": handle_sigterm}
    process = subprocess.Popen(
        [sys.executable, "-c", WORKS + program], env=variables, stdout=subprocess.PIPE, text=True
    )
    assert process.stdout is not None
    assert process.stdout.readline() == "ready\n"
    return process


@pytest.mark.parametrize("name", SCRIPTS)
def test_a_script_that_is_ended_holds_nothing(redis_url: str, observer: Callable[[str], Observer], name: str) -> None:
    view = observer(redis_url)
    with run(SCRIPTS[name], redis_url) as process:
        assert view.holders("x")
        process.terminate()
        assert process.wait(60) == 143
    assert (view.claims("x"), view.claims("y")) == ((), ())


@pytest.mark.quick_on("kubernetes")
@pytest.mark.parametrize("engine", SHARED)
def test_both_apis_release_their_leases_on_every_engine(
    engine: str, request: pytest.FixtureRequest, observer: Callable[[str], Observer]
) -> None:
    program = """
async def main():
    kept = await aio.connect(os.environ["ENGINE"], patience_s=30).lock("y").acquire()
    ready()
    await asyncio.sleep(600)
kept = holdfast.connect(os.environ["ENGINE"], patience_s=30).lock("x").acquire()
asyncio.run(main())
"""
    url = request.getfixturevalue(f"{engine}_url")
    view = observer(url)
    with run(program, url) as process:
        assert (len(view.holders("x")), len(view.holders("y"))) == (1, 1)
        process.terminate()
        assert process.wait(60) == 143
    assert (view.claims("x"), view.claims("y")) == ((), ())


def test_a_program_keeps_its_own_handler_and_its_locks(redis_url: str, observer: Callable[[str], Observer]) -> None:
    program = """
def stop(signum, frame):
    print("stops", kept.is_held, holdfast.connect(os.environ["ENGINE"]).lock("x").try_acquire(), flush=True)
    kept.release()
    sys.exit(7)
hf = holdfast.connect(os.environ["ENGINE"])
kept = hf.lock("x", ttl_s=600).acquire()
signal.signal(signal.SIGTERM, stop)
hf.lock("y", ttl_s=600).acquire()
holdfast.connect(os.environ["ENGINE"])
ready()
idle()
"""
    with run(program, redis_url) as process:
        process.terminate()
        assert process.communicate(timeout=60)[0] == "stops True None\n"
        assert process.returncode == 7
    assert (observer(redis_url).claims("x"), observer(redis_url).claims("y")) == ((), ())


def test_an_event_loop_keeps_its_own_handler(redis_url: str, observer: Callable[[str], Observer]) -> None:
    program = """
async def main():
    hf, stop = aio.connect(os.environ["ENGINE"]), asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with hf.lock("x", ttl_s=600) as lease:
        ready()
        await stop.wait()
        print(lease.state)
asyncio.run(main())
"""
    with run(program, redis_url) as process:
        process.terminate()
        assert (process.communicate(timeout=60)[0], process.returncode) == ("HELD\n", 0)
    assert observer(redis_url).claims("x") == ()


@pytest.mark.parametrize(("variable", "option"), [("", None), ("0", None), ("1", False)])
def test_without_the_option_signals_are_left_alone_and_the_lease_stays(
    redis_url: str, observer: Callable[[str], Observer], variable: str, option: bool | None
) -> None:
    program = f"""
import _signal
def state():
    return _signal.signal, [_signal.getsignal(number) for number in range(1, signal.NSIG)], signal.set_wakeup_fd(-1)
before = state()
with holdfast.connect(os.environ["ENGINE"], handle_sigterm={option}).lock("x", ttl_s=600):
    assert state() == before
    ready()
    idle()
"""
    with run(program, redis_url, variable) as process:
        process.terminate()
        assert process.wait(60) == -signal.SIGTERM
    assert observer(redis_url).holders("x")


def test_a_block_unwinds_before_its_lock_is_released_and_a_second_signal_ends_the_process() -> None:
    program = """
with holdfast.connect("memory://", handle_sigterm=True).lock("x") as lease:
    ready()
    try:
        signal.raise_signal(signal.SIGTERM)
    except SystemExit as error:
        print(error.code, lease.state, flush=True)
        holdfast.connect("memory://", handle_sigterm=True)
        signal.raise_signal(signal.SIGTERM)
"""
    with run(program, "", "0") as process:
        assert (process.stdout.read(), process.wait(60)) == ("143 HELD\n", -signal.SIGTERM)


CONNECTS = """
import faulthandler, functools, signal, sys
from concurrent.futures import ThreadPoolExecutor
import holdfast
def connect(): holdfast.connect("memory://", handle_sigterm=True)
def in_a_thread(): ThreadPoolExecutor().submit(connect).result()
def flush(signum, frame): pass
"""


def warnings_of(program: str) -> list[str]:
    done = subprocess.run([sys.executable, "-c", CONNECTS + program], capture_output=True, text=True, check=True)
    return done.stderr.splitlines()


@pytest.mark.parametrize(
    ("program", "told"),
    [
        ("in_a_thread(); in_a_thread()", "call connect() in the main thread"),
        ("signal.signal(signal.SIGTERM, flush); connect(); connect()", "the handler __main__.flush: if that handler"),
        ("signal.signal(signal.SIGTERM, sys.exit); connect()", "the handler sys.exit: "),
        ("signal.signal(signal.SIGTERM, functools.partial(flush)); in_a_thread()", "calls sys.exit(143)"),
        ("signal.signal(signal.SIGTERM, signal.SIG_IGN); connect()", "ignores SIGTERM: call signal.signal"),
        pytest.param(
            "faulthandler.register(signal.SIGTERM); connect()",
            "a handler in C code",
            marks=pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's /proc"),
        ),
    ],
    ids=["thread", "handler", "built-in handler", "thread and handler", "ignored", "C"],
)
def test_an_option_without_effect_warns_once_and_says_what_to_do(program: str, told: str) -> None:
    [warning] = warnings_of(program)
    assert warning.startswith("handle_sigterm (or HOLDFAST_HANDLE_SIGTERM=1) has no effect, because ")
    assert told in warning


def test_nothing_is_logged_if_the_handler_is_installed_already() -> None:
    assert warnings_of("connect(); connect(); in_a_thread()") == []


def test_a_bad_switch_is_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    with pytest.raises(holdfast.Misuse, match="handle_sigterm must be True, False or None"):
        holdfast.connect("memory://", handle_sigterm="no")
    monkeypatch.setenv("HOLDFAST_HANDLE_SIGTERM", "never")
    with pytest.raises(holdfast.Misuse, match="must be 0 or 1"):
        holdfast.connect("memory://")


@pytest.mark.skipif(sys.platform != "linux", reason="needs Linux's /proc")
def test_a_handler_in_c_is_kept(redis_url: str) -> None:
    program = """
import faulthandler
faulthandler.register(signal.SIGTERM, sys.stdout)
hf = holdfast.connect(os.environ["ENGINE"])
ready()
signal.raise_signal(signal.SIGTERM)
"""
    with run(program, redis_url) as process:
        assert "most recent call first" in process.stdout.read()  # `communicate` would miss what is buffered already
        assert process.wait(60) == 0


@pytest.mark.slow
def test_an_engine_that_does_not_answer_keeps_no_process_alive(redis_server: RedisServer) -> None:
    with run(SCRIPTS["sleeps with a lock"], redis_server.url) as process:
        redis_server.pause()
        process.terminate()
        assert process.wait(60) == 143
    redis_server.resume()


def test_a_forked_child_gets_the_default_action_and_its_parent_goes_on(
    redis_url: str, observer: Callable[[str], Observer]
) -> None:
    program = """
hf = holdfast.connect(os.environ["ENGINE"])
kept = hf.lock("x", ttl_s=600).acquire()
def fork(work):
    reader, writer = os.pipe()
    child = os.fork()
    if not child:
        work()
        os.write(writer, b".")
        idle()
    os.read(reader, 1)
    os.kill(child, signal.SIGTERM)
    print(os.waitpid(child, 0)[1], flush=True)
ready()
fork(lambda: None)
fork(hf.lock("y", ttl_s=600).acquire)
print(kept.is_held, flush=True)
idle()
"""
    view = observer(redis_url)
    with run(program, redis_url) as process:
        assert process.stdout is not None
        assert [process.stdout.readline() for _ in range(3)] == ["15\n", "15\n", "True\n"]
        assert (len(view.holders("x")), len(view.holders("y"))) == (1, 1)
        process.terminate()


def test_a_child_that_is_terminated_as_it_starts_does_not_go_on(redis_url: str) -> None:
    program = """
hf = holdfast.connect(os.environ["ENGINE"])
ready()
for _ in range(10):
    reader, writer = os.pipe()
    child = os.fork()
    if not child:
        os.read(reader, 1)
        os._exit(0)
    os.kill(child, signal.SIGTERM)
    os.write(writer, b".")
    print(os.waitpid(child, 0)[1], end=" ", flush=True)
"""
    with run(program, redis_url) as process:
        assert process.communicate(timeout=60)[0].split() == ["15"] * 10


def test_what_an_event_loop_left_behind_is_released_at_the_end(
    redis_url: str, observer: Callable[[str], Observer]
) -> None:
    program = """
hf = aio.connect(os.environ["ENGINE"])
async def main():
    return await hf.lock("x", ttl_s=600).acquire()
kept = asyncio.run(main())
ready()
"""
    with run(program, redis_url) as process:
        assert process.wait(60) == 0
    assert observer(redis_url).claims("x") == ()


# -- trio

ON_TRIO = """
import trio

def step():
    ready()
    idle()

async def work(*_):
    handler = signal.getsignal(signal.SIGTERM)
    assert callable(handler)

    def once_trio_waits_for_io(number, frame):
        # An exit inside a background task would abandon nothing: trio would cancel the rest, and wait for `step`.
        if frame.f_code.co_name == "get_events":
            handler(number, frame)
        threading.Timer(0.01, signal.pthread_kill, (threading.get_ident(), number)).start()

    signal.signal(signal.SIGTERM, once_trio_waits_for_io)
    await trio.to_thread.run_sync(step)

async def lock():
    async with hf.lock("x", ttl_s=600):
        await work()

async def blocking_lock():
    with holdfast.connect(os.environ["ENGINE"]).lock("x", ttl_s=600):
        await work()

async def election():
    await hf.election("x", ttl_s=600).run(work)

async def partition():
    async with trio.open_nursery() as nursery:
        partitions = hf.partitions("x", count=1, ttl_s=600)
        async with await partitions.join(on_assigned=lambda *_: nursery.start_soon(work), on_revoked=print):
            await trio.sleep_forever()

hf = aio.connect(os.environ["ENGINE"])
"""


@pytest.mark.parametrize(
    ("main", "name", "kind"),
    [
        ("lock", "x", "lock"),
        ("blocking_lock", "x", "lock"),
        ("election", "x", "election"),
        ("partition", "x/0", "partition"),
    ],
)
def test_the_leases_of_tasks_that_trio_abandons_are_not_released(
    redis_url: str, observer: Callable[[str], Observer], main: str, name: str, kind: str
) -> None:
    with run(f"{ON_TRIO}\ntrio.run({main})", redis_url) as process:
        process.terminate()
        process.wait(60)
    assert observer(redis_url).holders(name, kind)
