"""A leader's job under real application servers, with a paused leader, a restarted engine and SIGTERM."""

import contextlib
import os
import signal
import subprocess
import sys

import pytest

import holdfast
from holdfast.lab.servers import eventually
from tests.support.serving import Served

pytestmark = pytest.mark.live

COMMON = """
import asyncio, contextlib, os, time
import holdfast

def note(event, leadership):
    with open("notes", "a") as notes:
        print(event, os.getpid(), leadership.token, file=notes)
"""

BLOCKING = f"""{COMMON}
hf = holdfast.connect(os.environ["ENGINE"])
election = hf.election("e", ttl_s=3)

def job(leadership):
    progress = hf.cell("progress").open(leadership)
    note("began", leadership)
    while leadership.is_leader:
        time.sleep(0.05)  # a pause mostly comes here, so that the next write is late
        progress.put(b"working")
    time.sleep(0.3)
    progress.put(b"stopped")

def app(environ, start_response): ...
"""

HOOKS = """
import contextlib

block = contextlib.ExitStack()

def post_worker_init(worker):
    from served import election, job
    block.enter_context(election.running(job))

def worker_exit(server, worker):
    block.close()
"""

ASYNC = f"""{COMMON}
from fastapi import FastAPI
from holdfast import aio

hf = aio.connect(os.environ["ENGINE"])

async def job(leadership):
    progress = await hf.cell("progress").open(leadership)
    note("began", leadership)
    try:
        while True:
            await asyncio.sleep(0.05)
            await progress.put(b"working")
    finally:
        await asyncio.sleep(0.3)
        await progress.put(b"stopped")

@contextlib.asynccontextmanager
async def lifespan(app):
    async with hf, hf.election("e", ttl_s=3).running(job):
        yield

app = FastAPI(lifespan=lifespan)
"""

GUNICORN = "gunicorn served:app --bind 127.0.0.1:PORT --workers 2 --timeout 120"
SERVERS = {
    "uvicorn": (ASYNC, "uvicorn served:app --port PORT --workers 2 --timeout-worker-healthcheck 120"),
    "gunicorn": (BLOCKING, f"{GUNICORN} --config hooks.py"),
    "preloaded": (BLOCKING, f"{GUNICORN} --config hooks.py --preload"),
}


def runs(folder):
    """Return the process id of each run so far."""
    return [int(line.split()[1]) for line in (folder / "notes").read_text().splitlines()]


@pytest.mark.slow
@pytest.mark.parametrize("server", SERVERS)
def test_a_job_outlasts_a_pause_and_a_restart_and_ends_in_order_at_sigterm(server, redis_server, tmp_path):
    program, command = SERVERS[server]
    (tmp_path / "hooks.py").write_text(HOOKS)
    (tmp_path / "notes").touch()
    served = Served(tmp_path, redis_server.url, program, *command.split())
    with contextlib.closing(served), holdfast.connect(redis_server.url) as hf:
        election = hf.election("e")
        eventually(lambda: runs(tmp_path) and election.candidates(), 90)
        paused = runs(tmp_path)[-1]
        os.kill(paused, signal.SIGSTOP)
        try:
            eventually(lambda: runs(tmp_path)[-1] != paused)
        finally:
            os.kill(paused, signal.SIGCONT)
        eventually(lambda: any(standby.owner.endswith(f":{paused}") for standby in election.candidates()))

        before = len(runs(tmp_path))
        redis_server.kill()
        eventually(lambda: "will campaign again" in (tmp_path / "server.log").read_text(), 90)
        redis_server.start()
        eventually(lambda: len(runs(tmp_path)) > before and election.candidates(), 90)
        assert len(set(runs(tmp_path))) == 2

        served.close()
        assert hf.cell("progress").read().value == b"stopped"
        assert (election.leader(), election.candidates()) == (None, [])
    assert "Traceback" not in (tmp_path / "server.log").read_text()


@pytest.mark.parametrize("call", ["election.run(job)", "with election.running(job): time.sleep(600)"])
@pytest.mark.parametrize("signum", [signal.SIGTERM, signal.SIGINT], ids=["SIGTERM", "SIGINT"])
def test_a_signal_ends_a_script_and_frees_the_election(call, signum, redis_url, tmp_path):
    # A shell may start the tests with SIGINT ignored.
    handle_sigint = "import signal; signal.signal(signal.SIGINT, signal.default_int_handler)"
    command = [sys.executable, "-c", f"{handle_sigint}\n{BLOCKING}\n{call}"]
    environment = {**os.environ, "ENGINE": redis_url, "HOLDFAST_HANDLE_SIGTERM": "1"}
    with holdfast.connect(redis_url) as hf, subprocess.Popen(command, cwd=tmp_path, env=environment) as script:
        try:
            eventually(lambda: hf.cell("progress").read().value)
            script.send_signal(signum)
            assert script.wait(60) == (143 if signum == signal.SIGTERM else -signum)
        finally:
            script.kill()
        assert hf.election("e").leader() is None
        assert len(runs(tmp_path)) == 1
        if "running" in call:
            assert hf.cell("progress").read().value == b"stopped"
