"""With each pair of the options in Celery's guide to tasks, every task runs as often as it should, and has its result.

The test takes the place of the worker, so it decides when each message is delivered.
"""

import enum
import itertools
import uuid
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from celery import Celery, Task
from celery.app.trace import build_tracer

from holdfast import Misuse
from holdfast.integrations.celery import current_lease, lock_attempts, locked, queued_once
from holdfast.sync import Client


class Account(enum.StrEnum):
    """A worker receives it as plain text."""

    ANN = "ann"
    BOB = "bob"


class WithContext(Task):
    """Calls the function itself, as Flask's task class does."""

    def __call__(self, *args: Any, **kwargs: Any) -> Any:
        return self.run(*args, **kwargs)


class WithRetries(Task):
    autoretry_for = (OSError,)
    retry_backoff = True


OPTIONS: dict[str, dict[str, dict[str, Any]]] = {
    "bind": {"task": {"bind": True}},
    "autoretry": {"task": {"autoretry_for": (Exception,), "dont_autoretry_for": (KeyError,)}},
    "one retry": {"task": {"max_retries": 1, "default_retry_delay": 0}},
    "pydantic": {"task": {"pydantic": True}},
    "no typing": {"task": {"typing": False}},
    "acks_late": {"task": {"acks_late": True, "reject_on_worker_lost": True}},
    "states": {"task": {"track_started": True, "throws": (OSError,)}},
    "ignore_result": {"task": {"ignore_result": True, "store_errors_even_if_ignored": True}},
    "pickle": {"task": {"serializer": "pickle", "compression": "gzip"}},
    "class with context": {"task": {"base": WithContext}},
    "class with retries": {"task": {"base": WithRetries}},
    "expires": {"call": {"expires": 600, "countdown": 1}},
    "hidden arguments": {"call": {"argsrepr": "(…)", "shadow": "other", "headers": {"tenant": "a"}}},
}
"""Options of the task, and of the call that sends it. Limits of rate and time act in the worker, outside the task."""


@pytest.fixture
def app(monkeypatch: pytest.MonkeyPatch) -> Iterator[Celery]:
    # A task that cannot be queued again warns, and would then wait for ever for the lock that the test holds.
    monkeypatch.setattr(lock_attempts.log, "warning", lambda text, *values: pytest.fail(text % values))
    with Celery("pairs", broker="memory://", backend="cache+memory://", set_as_current=False) as app:
        app.conf.task_default_queue = str(uuid.uuid4())
        yield app


def deliver(task: Any) -> int:
    """Run the messages that are in the queue now, and return their number."""
    app = task.app
    with app.connection() as connection:
        queue = app.amqp.queues[app.conf.task_default_queue].bind(connection)
        messages = list(iter(lambda: queue.get(no_ack=True, accept=["json", "pickle"]), None))
    trace = build_tracer(task.name, task, app=app)
    for message in messages:
        args, kwargs, workflow = message.decode()
        request = {**message.headers, **workflow, "reply_to": message.properties["reply_to"]}
        trace(request["id"], args, kwargs, request)
    return len(messages)


@pytest.mark.parametrize("pair", list(itertools.combinations(OPTIONS, 2)), ids=" + ".join)
@pytest.mark.parametrize("uses", ["locked", "queued_once", "both"])
def test_no_task_is_dropped_repeated_or_done_too_early(
    app: Celery, hf: Client, uses: str, pair: tuple[str, str]
) -> None:
    is_locked = uses != "queued_once"
    is_queued_once = uses != "locked"
    task_options = OPTIONS[pair[0]].get("task", {}) | OPTIONS[pair[1]].get("task", {})
    call_options = OPTIONS[pair[0]].get("call", {}) | OPTIONS[pair[1]].get("call", {})
    runs: list[str] = []

    def sync(account: str, page: int = 1) -> str:
        runs.append(account)
        if is_locked:
            assert current_lease().name == f"sync:{account}"
        if task.request.retries:
            return f"{account}:{page}"
        if getattr(task, "autoretry_for", ()):
            raise OSError
        raise task.retry()

    def sync_bound(self: Any, account: str, page: int = 1) -> str:
        return sync(account, page)

    function: Callable[..., Any] = sync_bound if "bind" in pair else sync
    if is_locked:
        function = locked(hf, "sync:{account}")(function)
    if is_queued_once:
        base = task_options.get("base", app.Task)
        task_options["base"] = queued_once(hf, "sync:{account.value}", same_arguments=False, base=base)
    task = app.task(function, shared=False, lazy=False, **task_options)

    results = [task.apply_async((account, 1), **call_options) for account in Account]
    if is_queued_once:
        assert task.apply_async((), {"account": Account.ANN}, **call_options).id == results[0].id
    if is_locked:
        elsewhere = [hf.lock(f"sync:{account}").acquire().detach() for account in Account]
        assert [deliver(task), deliver(task)] == [2, 2]
        assert runs == []
        for lease in elsewhere:
            hf.attach(lease).release()
    assert deliver(task) == 2
    assert not any(result.ready() for result in results)
    assert [deliver(task), deliver(task)] == [2, 0]
    assert runs == ["ann", "bob", "ann", "bob"]
    if "ignore_result" not in pair:
        assert [result.result for result in results] == ["ann:1", "bob:1"]
    if is_queued_once:
        assert task.apply_async((Account.ANN, 1), **call_options).id != results[0].id
        assert deliver(task) == 1


def test_an_argument_that_does_not_fit_the_key_is_refused_if_the_task_could_be_dropped(app: Celery, hf: Client) -> None:
    @app.task(base=queued_once(hf, "sync:{account.value}"), shared=False)
    def sync(account: Account) -> None: ...

    with pytest.raises(Misuse, match="cannot be filled"):
        sync.delay("ann")
