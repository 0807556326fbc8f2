"""With the function of the monitoring guide, a uvicorn worker that was killed stops counting as a leader."""

import contextlib
import os
import signal

import pytest
from prometheus_client import CollectorRegistry
from prometheus_client.multiprocess import MultiProcessCollector

from holdfast.lab.servers import eventually
from tests.support.pages import ROOT, blocks
from tests.support.serving import Served

APPLICATION = """
import asyncio, contextlib, pathlib
from fastapi import FastAPI
from holdfast import hooks
from holdfast.integrations.starlette import lifespan

async def job(leadership):
    with open("leaders", "a") as leaders:
        print(os.getpid(), file=leaders)
    await asyncio.Event().wait()

@contextlib.asynccontextmanager
async def serve(app):
    if pathlib.Path("follows_guide").exists():
        forget_dead_workers()
    async with lifespan(os.environ["ENGINE"], hooks=[hooks.prometheus()])(app) as state:
        async with state["holdfast"].election("report").running(job):
            yield state

app = FastAPI(lifespan=serve)
"""


@pytest.mark.live
@pytest.mark.slow
def test_a_killed_worker_counts_as_a_leader_until_a_new_worker_forgets_it(sqlite_url, tmp_path, monkeypatch):
    [function] = [block.text for block in blocks(ROOT / "docs/monitoring.md") if "mark_process_dead" in block.text]
    metrics = tmp_path / "metrics"
    metrics.mkdir()
    monkeypatch.setenv("PROMETHEUS_MULTIPROC_DIR", str(metrics))
    registry = CollectorRegistry()
    MultiProcessCollector(registry, str(metrics))
    (tmp_path / "leaders").touch()

    def leaders():
        return (tmp_path / "leaders").read_text().split()

    def counted():
        return registry.get_sample_value("holdfast_leases_held", {"engine": "sqlite", "kind": "election"})

    command = "uvicorn served:app --port PORT --workers 2 --timeout-worker-healthcheck 120"
    with contextlib.closing(Served(tmp_path, sqlite_url, f"{function}\n{APPLICATION}", *command.split())):
        eventually(lambda: leaders() and counted() == 1, 120)
        os.kill(int(leaders()[-1]), signal.SIGKILL)
        eventually(lambda: (tmp_path / "server.log").read_text().count("startup complete") == 3, 120)
        eventually(lambda: len(leaders()) == 2 and counted() == 2, 120)

        (tmp_path / "follows_guide").touch()
        os.kill(int(leaders()[-1]), signal.SIGKILL)
        eventually(lambda: len(leaders()) == 3 and counted() == 1, 120)
