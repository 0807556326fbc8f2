"""Celery tasks whose lock is busy are not lost, and keep their own retries."""

import logging
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from celery import Celery, chord
from celery.contrib.testing.worker import start_worker
from celery.exceptions import Retry
from celery.signals import task_retry

import holdfast
from holdfast import AcquireTimeout, Misuse, Unavailable
from holdfast._runtime.threads import drive
from holdfast.integrations.celery import locked
from holdfast.integrations.celery.lock_attempts import _left_by_dead_worker
from holdfast.lab.servers import eventually
from holdfast.model import Claim, Turnstile
from holdfast.sync import Client
from holdfast.sync.eviction import find_claims

hf = holdfast.connect("memory://test_celery_busy")
app = Celery("shop", broker="memory://", backend="cache+memory://", set_as_current=False)
app.conf.update(broker_transport_options={"polling_interval": 0.01}, worker_hijack_root_logger=False)


@app.task(bind=True, default_retry_delay=0.01, autoretry_for=(ValueError,))
@locked(hf, "invoice:{number}")
def charge(self: Any, number: int) -> int:
    """Fails as often as Celery allows by default."""
    if self.request.retries < self.max_retries:
        raise ValueError("the bank does not answer")
    return number


@app.task
def add(numbers: list[int]) -> int:
    return sum(numbers)


@app.task(default_retry_delay=0.01)
@locked(hf, "report", on_busy="wait")
def report() -> str:
    return "report"


@app.task
@locked(hf, "x", timeout_s=600)
def patient() -> str:
    return "patient"


@app.task
@locked(hf, "x")
def plain() -> str:
    return "plain"


@pytest.fixture
def worker(request: pytest.FixtureRequest) -> Iterator[None]:
    """A worker with one thread, unless the test asks for more.

    Celery queues a retry before it stores the state RETRY. In a second thread the retry could finish in between,
    and RETRY would then overwrite its result.
    """
    threads = getattr(request, "param", 1)
    root = logging.getLogger()
    level = root.level
    with start_worker(app, pool="threads", concurrency=threads, perform_ping_check=False, shutdown_timeout=60):
        root.setLevel(level)  # the worker has raised it, which would hide records from the tests that follow
        yield


@pytest.fixture
def retries() -> Iterator[list[Any]]:
    """The reasons of all retries."""
    reasons: list[Any] = []

    def note(reason: Retry, **_: object) -> None:
        reasons.append(reason.exc)

    task_retry.connect(note)
    yield reasons
    task_retry.disconnect(note)


def until_claims(count: int) -> None:
    """Wait until so many hold the lock x or wait for it."""
    eventually(lambda: len(find_claims(hf, "lock", "x", include_waiting=True)) == count)


def test_busy_tasks_come_again_until_the_lock_is_free_and_keep_their_own_retries(
    worker: None, retries: list[Any]
) -> None:
    held = [hf.lock(f"invoice:{number}").acquire() for number in (1, 2)]
    total = chord([charge.s(1), charge.s(2)], add.s())()
    eventually(lambda: len(retries) > 10)
    for lease in held:
        lease.release()
    assert total.get(timeout=60, disable_sync_subtasks=False) == 3


def test_a_task_comes_again_while_the_engine_cannot_be_reached(
    worker: None, retries: list[Any], monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise Unavailable("the engine is restarted")

    monkeypatch.setattr(Client, "lock", fail)
    result = report.delay()
    eventually(lambda: len(retries) > 4)
    monkeypatch.undo()
    assert result.get(timeout=60, disable_sync_subtasks=False) == "report"
    assert {type(reason) for reason in retries} == {Unavailable}


@pytest.mark.parametrize("worker", [2], indirect=True)
def test_a_task_waits_in_its_worker_if_it_may_or_if_the_broker_does_not_take_it_again(
    worker: None, retries: list[Any], monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise ConnectionError("the broker is restarted")

    caplog.set_level(logging.WARNING, "holdfast.celery")
    monkeypatch.setattr(plain, "apply_async", refuse)
    with hf.lock("x"):
        results = [patient.delay(), app.send_task(plain.name)]
        until_claims(3)
    assert [result.get(timeout=60, disable_sync_subtasks=False) for result in results] == ["patient", "plain"]
    assert retries == []
    assert f"could not requeue the task {plain.name} at the broker" in caplog.text


def test_an_eager_task_waits_and_a_call_raises_the_error(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(app.conf, "task_always_eager", True)
    results: list[object] = []
    thread = threading.Thread(target=lambda: results.append(plain.delay().result))
    with hf.lock("x"):
        thread.start()
        until_claims(2)
        assert isinstance(plain.delay().result, Misuse)  # this thread would wait for itself
        with ThreadPoolExecutor() as threads, pytest.raises(AcquireTimeout):
            threads.submit(plain).result()
    thread.join()
    assert results == ["plain"]


def test_a_redelivered_task_also_waits_for_its_run_that_died_in_the_queue() -> None:
    with holdfast.connect("memory://redelivered") as client:
        session = client.session
        for run, ttl_s, task_id in (("first", 1000, b"t"), ("second", 2000, b"t"), ("other", 3000, b"u")):
            claim = Claim(run, 1, ttl_s, payload=task_id)
            drive(session.call(session.engine.enter(Turnstile("lock", "x", 1), claim, False)))
        assert 1000 < _left_by_dead_worker(client, "x", "t") < 2001
        assert _left_by_dead_worker(client, "x", "u") == 0
