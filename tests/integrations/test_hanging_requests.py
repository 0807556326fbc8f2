"""A scheduler starts no work once its leadership has ended, whatever its requests do."""

from datetime import UTC, datetime, timedelta

from apscheduler.schedulers.background import BackgroundScheduler
from celery import Celery, beat

import holdfast
from holdfast.integrations import celery_beat
from holdfast.integrations.apscheduler import LeaderOnly
from holdfast.lab.servers import eventually
from tests.support.hanging import HangingEngine


def test_beat_sends_nothing_after_a_reply_that_outlasted_its_leadership(hf, monkeypatch):
    ticks = []
    monkeypatch.setattr(celery_beat, "connect", lambda *_, **__: hf)
    monkeypatch.setattr(beat.Scheduler, "tick", lambda self: ticks.append(self._leadership.state))
    with Celery("shop", broker="memory://", set_as_current=False) as app:
        app.conf.holdfast_url = "memory://"
        scheduler = celery_beat.LeaderScheduler(app, lazy=True)
        with monkeypatch.context() as patch:
            patch.setattr(type(scheduler), "_write", lambda self: self._leadership.lose())
            scheduler.tick()
        scheduler.tick()
        scheduler.close()
    assert ticks == ["HELD"]


def test_apscheduler_starts_no_job_while_its_requests_hang_beyond_its_leadership():
    class Scheduler(LeaderOnly, BackgroundScheduler): ...

    engine = HangingEngine()
    with holdfast.Client(engine) as hf:
        scheduler = Scheduler(hf, "jobs", ttl_s=1, timezone="UTC")
        scheduler.add_job(engine.answers.clear, "interval", seconds=0.05, id="cut")
        scheduler.start()
        try:
            eventually(lambda: engine.hung and not scheduler._may_run())
            scheduler.add_job(print, "date", run_date=datetime.now(UTC) - timedelta(seconds=0.1), id="due")
            scheduler._process_jobs()
            assert scheduler.get_job("due") is not None
        finally:
            scheduler.shutdown()
            engine.answers.set()
