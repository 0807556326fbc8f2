"""With ``on_busy="skip"``, a second copy of a running retry is dropped, though no broker says that it is one."""

import json
import subprocess
import sys
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest
from celery import Celery
from celery.app.trace import build_tracer

import holdfast
from holdfast._runtime.threads import drive
from holdfast.integrations.celery import lock_attempts, locked
from holdfast.lab.servers import eventually
from holdfast.model import Claim, Turnstile
from holdfast.sync.eviction import evict, find_claims
from tests.support.releases import PREVIOUS, launcher

pytestmark = pytest.mark.live


class Workers:
    """Threads that run messages with one task id. The task's first run lasts until ``may_end`` is set."""

    def __init__(self, hf, threads):
        self.hf = hf
        self.task_id = str(uuid.uuid4())
        self.runs = []
        self.may_end = threading.Event()
        self._threads = threads
        self._app = Celery("shop", broker="memory://", backend="cache+memory://", set_as_current=False)

        @self._app.task(bind=True, shared=False)
        @locked(hf, "export", on_busy="skip", ttl_s=600)
        def export(task):
            self.runs.append(task.request.retries)
            if len(self.runs) == 1:
                assert self.may_end.wait(60)
            return "export.csv"

        self._tracer = build_tracer(export.name, export, app=self._app)

    def deliver(self, retries, **delivery_info):
        """Return a future of the run's result, or of its state if it has stored no result."""
        request = {"id": self.task_id, "retries": retries, "delivery_info": delivery_info}

        def run():
            traced = self._tracer(self.task_id, (), {}, request)
            return traced.info.state if traced.info else traced.retval

        return self._threads.submit(run)

    def retry_lock(self):
        """Return the name of the running task's other lock."""
        (name,) = {state.turnstile.name for state in self.hf.session.claim_states.values()} - {"export"}
        return name

    def start(self, retries):
        first = self.deliver(retries)
        eventually(lambda: self.runs)
        return first


@pytest.fixture
def events():
    return []


@pytest.fixture
def workers(redis_url, events):
    with holdfast.connect(redis_url, hooks=[events.append]) as hf, ThreadPoolExecutor() as threads:
        workers = Workers(hf, threads)
        yield workers
        workers.may_end.set()


@pytest.fixture
def waits(monkeypatch):
    """A list that grows with each wait for a holder's lease. Those waits are short."""
    waits = []

    def shorten(_, remaining_s):
        waits.append(remaining_s)
        return 0.05

    monkeypatch.setattr(lock_attempts, "SLACK_S", 0.0)
    monkeypatch.setattr(lock_attempts.lock_options, "gone_within_s", shorten)
    return waits


@pytest.mark.parametrize("running", [1, 2])
@pytest.mark.parametrize("delivery_info", [{}, {"redelivered": False}, {"redelivered": True}], ids=str)
def test_a_copy_of_a_retry_is_ignored_while_that_or_a_later_retry_runs(workers, waits, running, delivery_info):
    first = workers.start(running)
    assert workers.deliver(1, **delivery_info).result(20) == "IGNORED"
    workers.may_end.set()
    assert first.result() == "export.csv"
    assert workers.runs == [running]


@pytest.mark.parametrize(("sender", "redelivered"), [(0, False), (1, False), (1, True)])
def test_a_retry_waits_for_the_run_that_has_sent_it_and_its_copy_does_not(workers, waits, sender, redelivered):
    workers.start(sender)
    retry = workers.deliver(sender + 1, redelivered=redelivered)
    eventually(lambda: len(waits) > 3)
    if sender == 0:  # behind a later sender, both wait
        assert workers.deliver(1).result(20) == "IGNORED"
    workers.may_end.set()
    assert retry.result() == "export.csv"
    assert workers.runs == [sender, sender + 1]


def test_a_copy_of_a_retry_runs_if_the_first_copy_has_died(workers):
    first = workers.start(1)
    retry_lock = workers.retry_lock()
    workers.may_end.set()
    first.result()
    session = workers.hf.session
    for name, payload in ((retry_lock, b"1"), ("export", workers.task_id.encode())):
        drive(
            session.call(session.engine.enter(Turnstile("lock", name, 1), Claim(name, 1, 1.0, "", "", payload), False))
        )
    assert workers.deliver(1).result(30) == "export.csv"


def test_a_retry_succeeds_although_it_has_lost_its_retry_lock(workers):
    first = workers.start(1)
    retry_lock = workers.retry_lock()
    assert list(evict(workers.hf, find_claims(workers.hf, "lock", retry_lock)))
    workers.may_end.set()
    assert first.result() == "export.csv"


def test_hooks_do_not_see_the_retry_lock_and_it_is_released(workers, events):
    first = workers.start(1)
    retry_lock = workers.retry_lock()
    workers.may_end.set()
    assert first.result() == "export.csv"
    assert {event.turnstile.name for event in events} == {"export"}
    assert not find_claims(workers.hf, "lock", retry_lock)


OLD_WORKER = """
import json, sys
from celery import Celery
from celery.app.trace import build_tracer
import holdfast
from holdfast.integrations import celery as integration

assert "releases" in holdfast.__file__
integration.SLACK_S = 0.0
integration.lock_options.gone_within_s = lambda *_: 0.05
app = Celery("shop", broker="memory://", backend="cache+memory://")

@app.task
@integration.locked(holdfast.connect(sys.argv[1]), "export", on_busy="skip", ttl_s=600)
def export():
    print("runs", flush=True)
    sys.stdin.read()
    return "export.csv"

request = json.loads(sys.argv[2])
traced = build_tracer(export.name, export, app=app)(request["id"], (), {}, request)
print(traced.info.state if traced.info else traced.retval, flush=True)
"""


@contextmanager
def previous_worker(url, task_id, retries, *, redelivered=False):
    request = {"id": task_id, "retries": retries, "delivery_info": {"redelivered": redelivered}}
    command = [*launcher(PREVIOUS), sys.executable, "-c", OLD_WORKER, url, json.dumps(request)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as worker:
        try:
            yield worker
        finally:
            worker.kill()


@pytest.mark.slow
@pytest.mark.parametrize("retries", [0, 1])
def test_a_previous_worker_ignores_the_redelivery_of_a_task_that_runs_here(workers, redis_url, retries):
    workers.start(retries)
    with previous_worker(redis_url, workers.task_id, retries, redelivered=True) as old:
        assert old.stdout.readline() == "IGNORED\n"


@pytest.mark.slow
def test_a_previous_worker_runs_a_retry_after_its_sender_here(workers, redis_url):
    workers.start(1)
    retry_lock = workers.retry_lock()
    with previous_worker(redis_url, workers.task_id, 2) as old:
        eventually(lambda: len(find_claims(workers.hf, "lock", retry_lock, include_waiting=True)) == 2, 60)
        workers.may_end.set()
        assert old.stdout.readline() == "runs\n"


@pytest.mark.slow
def test_a_retry_waits_for_its_sender_on_the_previous_release_whose_redelivery_is_ignored(workers, waits, redis_url):
    workers.may_end.set()
    with previous_worker(redis_url, workers.task_id, 1) as old:
        assert old.stdout.readline() == "runs\n"
        assert workers.deliver(1, redelivered=True).result(20) == "IGNORED"
        waits.clear()
        retry = workers.deliver(2)
        eventually(lambda: len(waits) > 3)
        old.stdin.close()
        assert retry.result(20) == "export.csv"
    assert workers.runs == [2]
