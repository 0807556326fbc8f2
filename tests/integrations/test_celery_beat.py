"""Celery's beat on two machines: only the leader schedules, even if leaders are paused or stopped."""

import gc
import json
import signal
import subprocess
from collections import Counter
from collections.abc import Iterator
from datetime import timedelta
from pathlib import Path
from typing import Any

import pytest
import redis
from celery import Celery

import holdfast
from holdfast import Unsupported
from holdfast.integrations import celery_beat
from holdfast.integrations.celery_beat import LeaderScheduler
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from tests.support.celery_live import Shop

pytestmark = [pytest.mark.live]

PROGRAM = """
import os
from datetime import timedelta
from celery import Celery

app = Celery("shop", broker=os.environ["ENGINE"])
app.conf.holdfast_beat_ttl_s = 8.0
app.conf.beat_schedule = {
    "often": {"task": "shop.often", "schedule": timedelta(seconds=0.1)},
    "hourly": {"task": "shop.hourly", "schedule": timedelta(hours=1)},
}
"""

BEAT = ("beat", "-S", "holdfast", "--pidfile=")


class Beats(Shop):
    """Started one after another, so that we know who leads."""

    def beat(self, who: str, says: str) -> subprocess.Popen[bytes]:
        process = self.start(who, *BEAT)
        self.until(who, says)
        return process

    def until(self, who: str, says: str) -> None:
        eventually(lambda: says in self.said(who), 50, f"{who} never said {says!r}")

    def sent(self) -> list[Any]:
        """The ids of what was sent, in order."""
        with self.app.connection() as connection:
            messages: list[bytes] = connection.default_channel.client.lrange("celery", 0, -1)
        return [json.loads(message)["headers"]["id"] for message in reversed(messages)]

    def until_sent(self, more: int) -> None:
        count = len(self.sent()) + more
        eventually(lambda: len(self.sent()) >= count)


@pytest.fixture
def shop(redis_session: RedisServer, redis_url: str, tmp_path: Path) -> Iterator[Beats]:
    shop = Beats(tmp_path, redis_url, PROGRAM)
    yield shop
    shop.close()


def test_a_beat_that_is_asked_to_hand_over_does_so_and_stays_out(shop: Beats) -> None:
    shop.beat("first", "beat has won")
    shop.beat("second", "is on standby")
    with holdfast.connect(shop.url) as hf:
        hf.election("celery-beat:shop").hand_over(timeout_s=60, stay_out_s=3600)
    shop.until("second", "beat has won")
    assert "asks Celery beat to hand over" in shop.said("first")
    assert shop.said("first").count("beat has won") == 1


@pytest.mark.slow
def test_a_beat_whose_write_is_refused_does_not_wait_behind_its_own_lease(shop: Beats) -> None:
    shop.beat("first", "beat has won")
    shop.until_sent(2)
    with holdfast.connect(shop.url) as hf:
        hf.cell("celery-beat:shop/schedule").drop()
    eventually(lambda: shop.said("first").count("beat has won") == 2)


@pytest.mark.slow
def test_one_beat_schedules_and_another_takes_over_if_it_is_cut_off_or_stopped(shop: Beats) -> None:
    first = shop.beat("first", "beat has won")
    second = shop.beat("second", "is on standby")
    shop.until_sent(5)
    assert "beat has won" not in shop.said("second")
    first.send_signal(signal.SIGSTOP)  # to the second it is as dead as one that was killed
    shop.until("second", "beat has won")
    shop.until_sent(5)
    first.send_signal(signal.SIGCONT)
    # it saw that it leads no more
    eventually(lambda: "is on standby" in shop.said("first").partition("beat has won")[2])
    second.terminate()
    assert second.wait(40) == 0
    eventually(lambda: shop.said("first").count("beat has won") >= 2)
    shop.until_sent(5)
    first.terminate()
    assert first.wait(40) == 0

    sent = Counter(shop.sent())
    with holdfast.connect(shop.url) as hf:
        marks = json.loads(hf.cell("celery-beat:shop/schedule").read().value or b"")
    # Each has a number and an id of its own: none was dropped. A stop may have come before the last one was noted, and
    # before that a stop or a pause: then the next leader sent it again, as the same task.
    assert len(sent) - 1 <= marks["often"][0] <= len(sent)
    assert sum(sent.values()) <= len(sent) + 2
    assert marks["hourly"][0] == 0


def test_beat_refuses_an_engine_that_other_machines_cannot_see(
    sqlite_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("HOLDFAST_URL", sqlite_url)
    with (
        Celery("shop") as app,
        pytest.raises(
            Unsupported, match=r"scope='fleet' was requested, but .*: to share them more widely, use the URL"
        ),
    ):
        LeaderScheduler(app, lazy=True)


@pytest.mark.parametrize("case", ["same leader", "next leader", "elected again", "result backend", "expired"])
def test_a_task_that_is_due_while_the_broker_is_down_is_sent_late(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, case: str
) -> None:
    monkeypatch.setattr(celery_beat, "RETRY_S", 0.0)
    with RedisServer(tmp_path) as broker, Celery("shop", broker=broker.url, set_as_current=False) as app:
        nightly = {
            "task": "shop.nightly",
            "schedule": timedelta(days=1),
            "last_run_at": app.now() - timedelta(days=2),
            "options": {"expires": 1e-6 if case == "expired" else 3600},
        }
        app.conf.update(
            holdfast_url=f"sqlite://{tmp_path}/locks.db",
            beat_schedule={"nightly": nightly},
            broker_transport_options={"max_retries": 0},
            result_backend=broker.url if case == "result backend" else None,
            result_backend_transport_options={"retry_policy": {"max_retries": 0}},
        )
        beat = LeaderScheduler(app)
        assert beat.producer  # which connects
        broker.kill()
        beat.tick()
        assert "Couldn't apply scheduled task nightly" in caplog.text
        broker.launch()
        assert broker.comes_up()
        if case in ("next leader", "elected again"):
            beat.close()
        if case == "next leader":
            beat = LeaderScheduler(app)
        for _ in range(3):
            beat.tick()
        beat.close()
        successor = LeaderScheduler(app)
        successor.tick()
        successor.close()
        # Celery 5.4 leaves each task's AsyncResult in a reference cycle, and its finalizer unsubscribes from the result
        # backend. So it must be collected while the server runs, and not during a later test.
        gc.collect()
        with redis.Redis.from_url(broker.url) as client:
            assert client.llen("celery") == (0 if case == "expired" else 1)


def test_a_task_that_can_never_be_sent_is_not_tried_again(
    sqlite_url: str, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(celery_beat, "RETRY_S", 0.0)
    with Celery("shop", broker="memory://", set_as_current=False) as app:
        broken = {"task": "broken", "schedule": 3600, "last_run_at": app.now() - timedelta(days=1), "args": [object()]}
        app.conf.update(holdfast_url=sqlite_url, beat_schedule={"broken": broken})
        beat = LeaderScheduler(app)
        for _ in range(3):
            beat.tick()
        beat.close()
    assert sum(message.startswith("Message Error") for message in caplog.messages) == 1
