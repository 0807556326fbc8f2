"""A Celery task that is queued already is not queued again."""

from __future__ import annotations

import logging
from collections.abc import Iterator
from typing import Any

import pytest
from celery import Celery, chain, group
from celery.contrib.testing.worker import start_worker
from celery.exceptions import TaskRevokedError

import holdfast
from holdfast.integrations.celery import queued_once

hf = holdfast.connect("memory://test_celery_queued_once")
app = Celery("once", broker="memory://", backend="cache+memory://", set_as_current=False)
app.conf.update(
    broker_transport_options={"polling_interval": 0.01}, worker_hijack_root_logger=False, task_default_queue="once"
)


@app.task(base=queued_once(hf, "index:{product}"))
def index(product: Any, *, full: bool = False) -> Any:
    return product


@app.task(base=queued_once(hf, "flaky:{number}"), bind=True, autoretry_for=(ValueError,), default_retry_delay=0)
def flaky(self: Any, number: int) -> int:
    if self.request.retries < 2:
        raise ValueError
    return number


@app.task(base=queued_once(hf, "again"))
def again() -> str:
    return str(again.apply_async(queue="unread").id)


@pytest.fixture(scope="module")
def worker() -> Iterator[None]:
    root = logging.getLogger()
    level = root.level
    with start_worker(app, pool="solo", queues=["once"], perform_ping_check=False, shutdown_timeout=60):
        root.setLevel(level)
        yield


def unread(task: Any, *args: Any, **kwargs: Any) -> str:
    """Send a task to a queue without workers, and return its id."""
    return str(task.apply_async(args, kwargs, queue="unread").id)


def test_a_duplicate_gets_the_id_of_the_waiting_task() -> None:
    first = unread(index, 1)
    assert unread(index, product=1, full=True) == first != unread(index, 2)


def test_a_task_that_the_broker_refuses_does_not_count() -> None:
    with pytest.raises(Exception, match="serializ"):
        index.apply_async((3,), {"full": object()}, task_id="refused")
    assert unread(index, 3) != "refused"


def test_a_task_can_be_queued_again_once_it_has_started(worker: None) -> None:
    sent = again.delay()
    queued = sent.get(60, interval=0.01)
    assert queued != sent.id
    index.delay(4).get(60, interval=0.01)  # the worker has finished with `sent`
    assert unread(again) == queued


def test_an_expired_task_stops_counting(worker: None) -> None:
    sent = index.apply_async(((5, 5),), expires=-1)
    with pytest.raises(TaskRevokedError):
        sent.get(60, interval=0.01)
    index.delay(6).get(60, interval=0.01)  # the worker has finished with `sent`
    assert unread(index, (5, 5)) != sent.id


def test_retries_and_parts_of_workflows_are_always_sent(worker: None) -> None:
    assert flaky.delay(7).get(60, interval=0.01) == 7
    unread(index, 8)
    assert chain(index.si(8), index.s()).delay().get(60, interval=0.01) == 8
    assert group(index.s(8), index.s(8)).delay().get(60, interval=0.01) == [8, 8]
