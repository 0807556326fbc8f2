"""With ``on_busy="skip"``, a task's retry is told from a redelivery, and is not skipped for its own earlier run."""

import threading
import uuid

import pytest
from celery import Celery
from celery.app.trace import build_tracer

import holdfast
from holdfast.integrations.celery import lock_attempts, locked

pytestmark = pytest.mark.live


@pytest.fixture
def hf(sqlite_url):
    with holdfast.connect(sqlite_url) as hf:
        yield hf


@pytest.fixture
def task_id():
    return str(uuid.uuid4())


@pytest.fixture
def first_run(sqlite_url, task_id):
    with holdfast.connect(sqlite_url) as worker:
        yield worker.lock("export", ttl_s=600, payload=task_id.encode()).acquire()


@pytest.fixture
def run_retry(hf, task_id):
    app = Celery("shop", broker="memory://", backend="cache+memory://", set_as_current=False)

    @app.task(shared=False)
    @locked(hf, "export", on_busy="skip")
    def export():
        return "export.csv"

    def run(*, redelivered=False):
        request = {"id": task_id, "retries": 1, "delivery_info": {"redelivered": redelivered}}
        build_tracer(export.name, export, app=app)(task_id, (), {}, request)
        return export.AsyncResult(task_id)

    with app:
        yield run


def before_each_look(monkeypatch, *steps):
    """Take the next step before each look at the holder, and let each wait for that holder be short."""
    look = lock_attempts._left_by_dead_worker
    steps = iter(steps)

    def step_and_look(*arguments):
        next(steps, int)()
        return min(look(*arguments), 0.05)

    monkeypatch.setattr(lock_attempts, "SLACK_S", 0.0)
    monkeypatch.setattr(lock_attempts, "_left_by_dead_worker", step_and_look)


@pytest.mark.parametrize("earlier_looks", [0, 3])
def test_a_retry_runs_when_the_run_that_has_sent_it_has_ended(run_retry, first_run, monkeypatch, earlier_looks):
    before_each_look(monkeypatch, *[int] * earlier_looks, first_run.release)
    assert run_retry().result == "export.csv"


def test_a_redelivered_retry_leaves_the_result_to_its_running_first_copy(run_retry, first_run, monkeypatch):
    before_each_look(monkeypatch)
    assert run_retry(redelivered=True).state == "PENDING"


def test_a_redelivery_stores_no_none_if_its_first_copy_has_just_ended(run_retry, first_run, monkeypatch):
    before_each_look(monkeypatch, first_run.release)
    assert run_retry(redelivered=True).result == "export.csv"


def test_a_retry_is_skipped_if_another_task_holds_the_lock(run_retry, hf):
    with hf.lock("export", payload=b"another task"):
        results = []
        worker = threading.Thread(target=lambda: results.append(run_retry()))
        worker.start()
        worker.join()
    assert (results[0].state, results[0].result) == ("SUCCESS", None)
