"""A time limit that a signal handler raises as an ordinary `Exception` reaches the task, wherever it strikes."""

import os
import signal
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import holdfast
from holdfast._insides.interruptions import raise_interruption
from holdfast._transport import dialing
from holdfast._util.secret_url import hide_variables
from holdfast.errors import Unavailable

pytestmark = pytest.mark.skipif(os.name == "nt", reason="Windows has no SIGUSR1")


class Limit(Exception):
    def handle(self, *_: object) -> None:
        raise self


@pytest.fixture
def strike() -> Iterator[Callable[..., None]]:
    """A function that lets the limit strike when it is first called."""
    strikes = [signal.SIGUSR1]
    before = signal.signal(signal.SIGUSR1, Limit().handle)
    yield lambda *_, **__: signal.raise_signal(strikes.pop()) if strikes else None
    signal.signal(signal.SIGUSR1, before)


def wrapped(function: Callable[[], object]) -> None:
    try:
        function()
    except Exception as error:
        raise Unavailable("no connection") from error


def test_a_limit_is_not_taken_for_an_error_that_was_raised_in_its_place(strike: Callable[[], None]) -> None:
    with pytest.raises(Unavailable) as caught:
        wrapped(lambda: wrapped(strike))
    with pytest.raises(Limit):
        raise_interruption(caught.value)


def test_a_limit_is_still_known_after_a_function_has_hidden_its_variables(strike: Callable[[], None]) -> None:
    with pytest.raises(Limit) as caught:
        hide_variables(wrapped)(strike)
    assert "wrapped" not in [entry.name for entry in caught.traceback]
    with pytest.raises(Limit):
        raise_interruption(caught.value)


def test_an_error_during_the_clean_up_after_a_limit_stays_an_error(strike: Callable[[], None]) -> None:
    try:
        strike()
    except Limit:
        with pytest.raises(Unavailable) as caught:
            wrapped(lambda: 1 / 0)
        raise_interruption(caught.value)
    else:
        pytest.fail("the limit did not strike")


def test_a_limit_is_found_behind_an_error_that_does_not_name_it_as_its_cause(strike: Callable[[], None]) -> None:
    def connect() -> None:
        try:
            strike()
        except Exception:
            raise OSError("no connection") from None

    with pytest.raises(Unavailable) as caught:
        wrapped(connect)
    with pytest.raises(Limit):
        raise_interruption(caught.value)


def test_a_limit_ends_a_celery_task_that_is_being_sent_again(strike: Callable[..., None]) -> None:
    from celery import Celery

    from holdfast.integrations.celery.lock_attempts import _run_later

    with Celery(broker="memory://", set_as_current=False) as app:

        def limited() -> None: ...

        task: Any = app.task(limited)
        task._get_current_object().apply_async = strike
        with pytest.raises(Limit):
            _run_later(task, Unavailable("no connection"))


def test_a_limit_ends_an_acquire_that_is_connecting(
    strike: Callable[[], None], redis_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    connect = dialing.connect
    monkeypatch.setattr(dialing, "connect", lambda *where: strike() or connect(*where))
    with holdfast.connect(redis_url) as hf:
        with pytest.raises(Limit):
            hf.lock("x").acquire()
        hf.lock("x").acquire(timeout_s=60).release()


def test_a_limit_ends_an_acquire_that_is_calling_a_hook(strike: Callable[..., None], sqlite_url: str) -> None:
    with holdfast.connect(sqlite_url, hooks=[strike]) as hf:
        with pytest.raises(Limit):
            hf.lock("x").acquire()
        hf.lock("x").acquire(timeout_s=60).release()
