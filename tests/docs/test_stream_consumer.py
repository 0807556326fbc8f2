"""The example that consumes Redis Streams processes every record, through a kill, a restart of Redis and a deploy."""

import json
import os
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest

import holdfast
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from tests.support import ROOT

redis = pytest.importorskip("redis")

pytestmark = [pytest.mark.live, pytest.mark.slow]

STREAMS = 8
BATCH = 20

# Each record takes some time, so that signals arrive in the middle of a batch.
WORKER = """
import time, stream_consumer
process = stream_consumer.process
stream_consumer.process = lambda *record: (process(*record), time.sleep(0.003))
stream_consumer.main()
"""


class Deployment:
    """A Redis, the workers, and the records that were added for them."""

    def __init__(self, server: RedisServer, folder: Path) -> None:
        self.server = server
        self.folder = folder
        self.workers: list[subprocess.Popen[bytes]] = []
        self.added: set[str] = set()

    def start_worker(self) -> subprocess.Popen[bytes]:
        settings = {"REDIS_URL": self.server.url, "HOLDFAST_URL": self.server.url, "TTL_S": "4"}
        with (self.folder / f"{len(self.workers)}.out").open("wb") as output:
            command = [sys.executable, "-B", "-c", WORKER]
            worker = subprocess.Popen(command, cwd=ROOT / "examples", env=os.environ | settings, stdout=output)
        self.workers.append(worker)
        return worker

    def add(self, batches: int = 5) -> None:
        """Add records to each stream."""
        names = [f"payments:{number}" for number in range(STREAMS)] * batches * BATCH
        with redis.Redis.from_url(self.server.url, decode_responses=True) as client:
            pipeline = client.pipeline()
            for name in names:
                pipeline.xadd(name, {"cents": 950})
            self.added.update(f"{name}/{added}" for name, added in zip(names, pipeline.execute(), strict=True))

    def keys_of(self, worker: subprocess.Popen[bytes]) -> list[str]:
        lines = (self.folder / f"{self.workers.index(worker)}.out").read_text().split("\n")[:-1]
        return [json.loads(line)["key"] for line in lines]

    def processed(self) -> Counter[str]:
        return Counter(key for worker in self.workers for key in self.keys_of(worker))

    def make_busy(self, worker: subprocess.Popen[bytes]) -> None:
        """Add records until ``worker`` processes some."""
        before = len(self.keys_of(worker))

        def is_busy() -> bool:
            assert worker.poll() is None
            if len(self.added) - len(self.processed()) < STREAMS * BATCH:
                self.add()
            return len(self.keys_of(worker)) > before

        self.add()
        eventually(is_busy)

    def drain(self) -> None:
        eventually(lambda: self.processed().keys() == self.added, what="every record is processed")


@pytest.fixture
def deployment(tmp_path: Path) -> Iterator[Deployment]:
    with RedisServer(tmp_path) as server:
        made = Deployment(server, tmp_path)
        try:
            yield made
        finally:
            for worker in made.workers:
                worker.kill()
                worker.wait()


def test_every_record_is_processed_through_a_kill_a_restart_and_a_deploy(deployment: Deployment) -> None:
    victim, *old_workers = [deployment.start_worker() for _ in range(3)]
    for worker in (*old_workers, victim):
        deployment.make_busy(worker)
    victim.kill()
    deployment.drain()

    # The snapshot has all records, but not the checkpoints that are saved after it.
    deployment.add(batches=10)
    deployment.server.command("SAVE")
    deployment.drain()
    repeated = deployment.processed().total() - len(deployment.added)
    deployment.server.restart()
    deployment.add()
    deployment.drain()
    assert deployment.processed().total() - len(deployment.added) > repeated + BATCH
    assert [worker.poll() for worker in old_workers] == [None, None]

    # Once a stream's latest record is processed, any repetition of earlier ones is over.
    deployment.add(batches=1)
    deployment.drain()
    earlier = set(deployment.added)
    for old in old_workers:
        deployment.make_busy(deployment.start_worker())
        deployment.make_busy(old)
        old.terminate()
        assert old.wait(60) == 0
    deployment.drain()
    for new in deployment.workers[3:]:
        new.terminate()
        assert new.wait(60) == 0

    processed = deployment.processed()
    assert {processed[key] for key in deployment.added - earlier} == {1}
    with holdfast.connect(deployment.server.url) as hf:
        assert not hf.partitions("payments", STREAMS).owners()
