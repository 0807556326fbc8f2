"""A job is not skipped while its free lock is held back, and a caller that gives up is not told of a holder."""

import asyncio
import json
import pickle
from collections.abc import Callable, Iterator
from typing import Any

import pytest
from starlette.requests import Request

from holdfast import AcquireTimeout, testing
from holdfast.core.locks import options as lock_options
from holdfast.integrations.celery import locked
from holdfast.integrations.starlette import exception_handlers
from tests.core.test_continuity import forget, watched


@pytest.fixture
def paused() -> Iterator[Any]:
    with testing.client() as hf:
        watched(hf)
        forget(hf)
        yield hf


def until_commit(hf: Any) -> Any:
    from holdfast.integrations.django.transactions import LockUntilCommit

    return LockUntilCommit(hf, lock_options.mutex(hf.capabilities, "x", {"reentrant": True, "on_busy": "skip"}))


JOBS: dict[str, Callable[[Any], Any]] = {
    "celery": lambda hf: locked(hf, "x", on_busy="skip"),
    "celery with a timeout": lambda hf: locked(hf, "x", on_busy="skip", timeout_s=1),
    "once_per": lambda hf: hf.once_per("x", 3600, timeout_s=0),
    "once_per with a timeout": lambda hf: hf.once_per("x", 3600, timeout_s=1),
    "at most once per": lambda hf: hf.once_per("x", 3600, timeout_s=0, at_most_once=True),
    "once": lambda hf: hf.once("x", keep_s=60, timeout_s=60),
    "lock_until_commit": until_commit,
}


@pytest.mark.parametrize("job", JOBS)
def test_a_job_runs_after_the_pause(paused: Any, job: str) -> None:
    began = paused.clock.now()

    def work() -> float:
        return float(paused.clock.now())

    ran_at = JOBS[job](paused)(work)()
    assert ran_at is not None
    assert ran_at - began >= 15


def test_a_celery_task_is_still_skipped_if_a_lease_has_survived_the_loss() -> None:
    with testing.client() as hf:
        continuity = watched(hf)
        with hf.other().lock("x"):
            continuity.saw("promoted")
            began = hf.clock.now()
            assert locked(hf, "x", on_busy="skip")(lambda: "ran")() is None
            assert hf.clock.now() - began < 1


GIVING_UP: dict[str, Callable[[Any], Any]] = {
    "timeout": lambda hf: hf.lock("x").acquire(timeout_s=1),
    "raise": lambda hf: hf.lock("x", on_busy="raise")(lambda: None)(),
    "set": lambda hf: hf.locks(["x", "y"]).acquire(timeout_s=0),
    "once": lambda hf: hf.once("x", keep_s=60, timeout_s=0).call(lambda: None),
    "election": lambda hf: hf.election("x").campaign(timeout_s=1),
    "celery": lambda hf: locked(hf, "x")(lambda: None)(),
}


@pytest.mark.parametrize("way", GIVING_UP)
def test_a_caller_that_gives_up_learns_of_the_pause(paused: Any, way: str) -> None:
    with pytest.raises(AcquireTimeout, match="is held back for") as raised:
        GIVING_UP[way](paused)
    assert 13 < pickle.loads(pickle.dumps(raised.value)).held_back_s <= 15


def test_the_409_of_starlette_names_no_other_request(paused: Any) -> None:
    with pytest.raises(AcquireTimeout) as raised:
        paused.lock("x").acquire(timeout_s=0)
    response = asyncio.run(exception_handlers[AcquireTimeout](Request({"type": "http"}), raised.value))
    assert (response.status_code, response.headers["Retry-After"]) == (409, "1")
    assert "held back" in json.loads(response.body)["detail"]
