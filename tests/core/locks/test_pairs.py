"""A pair of an old and a new lock is held whole or not at all, whichever step fails."""

from functools import partial
from types import SimpleNamespace
from unittest.mock import Mock

import pytest

from holdfast.core.locks import both, options
from holdfast.core.locks import lease as leases
from holdfast.errors import AcquireTimeout, LeaseLost, Misuse, Unavailable
from tests.support.stage import Cancelled


class OldLock:
    """Each method takes its next scripted outcome, and otherwise succeeds."""

    knows_its_holder = True

    def __init__(self, stage, **outcomes):
        self.stage = stage
        self.calls = []
        for name in ("acquire", "renew", "release", "undo"):
            setattr(self, name, partial(self._call, name, iter(outcomes.get(name, ()))))

    async def _call(self, name, outcomes, *_):
        self.calls.append(name)
        await self.stage.sleep(0.25)
        if isinstance(outcome := next(outcomes, True), BaseException):
            raise outcome
        return outcome


def acquire(stage, old, timeout_s, **terms):
    async def take(left_s):
        lease = leases.hand_out(leases.LeaseBase(stage.session, stage.claim(**terms)))
        await leases.acquire(stage.session, lease._claim_state, options.QUEUE, left_s)
        return lease

    spec = options.mutex(stage.engine.capabilities, "x", {"timeout_s": 3})
    return stage.finish(
        stage.start(both.wait(SimpleNamespace(_client=stage, _spec=spec, acquire=take), old, timeout_s))
    )


@pytest.mark.parametrize(
    ("outcomes", "timeout_s", "calls", "error"),
    [
        ({}, 9, "acquire renew", None),
        ({"acquire": [False]}, 9, "acquire", AcquireTimeout),
        ({"renew": [False]}, 9, "acquire renew acquire", None),
        ({"renew": [False], "acquire": [True, False]}, 9, "acquire renew acquire undo acquire renew", None),
        ({"renew": [False], "acquire": [True, False]}, 1, "acquire renew acquire undo", AcquireTimeout),
        ({"acquire": [Cancelled()]}, 9, "acquire undo", Cancelled),
        ({"renew": [Unavailable("away")]}, 9, "acquire renew undo", Unavailable),
        ({"renew": [Unavailable("away")], "undo": [Cancelled()]}, 9, "acquire renew undo undo", Cancelled),
        ({"renew": [Cancelled()], "undo": [OSError()] * 2}, 9, "acquire renew undo undo undo", Cancelled),
    ],
)
def test_both_locks_are_held_or_neither(stage, outcomes, timeout_s, calls, error):
    old = OldLock(stage, **outcomes)
    task = acquire(stage, old, timeout_s)
    stage.until(9)
    assert old.calls == calls.split()
    assert (task.error and type(task.error)) is error
    assert len(stage.queue()) == len(stage.session.held_leases.by_key) == (error is None)


@pytest.mark.parametrize("is_taken", [True, False])
def test_the_new_locks_option_limits_the_wait_for_one_that_is_taken_or_keeps_ending(stage, is_taken):
    if is_taken:
        stage.rival()
    assert acquire(stage, OldLock(stage), None, max_hold_s=0.125).outcome == (AcquireTimeout, 3.25 if is_taken else 3)


@pytest.mark.parametrize("new_fails", [False, True])
@pytest.mark.parametrize(
    ("error", "knows_its_holder", "undos"),
    [(LeaseLost, True, 0), (Unavailable, True, 4), (Unavailable, False, 0), (Cancelled, False, 1)],
)
def test_a_failed_release_of_the_old_lock_is_repeated_for_a_while_if_that_is_safe(
    stage, monkeypatch, new_fails, error, knows_its_holder, undos
):
    monkeypatch.setattr(both, "RELEASE_OLD_FOR_S", 5)
    old = OldLock(stage, release=[error("old")], undo=[OSError()] * 9)
    old.knows_its_holder = knows_its_holder
    pair = both.PairedLease(stage.session, old, leases.LeaseBase(stage.session, stage.claim()))
    task = stage.finish(stage.start(both.release(pair, Mock(side_effect=Misuse("new") if new_fails else None))))
    stage.run(both.release(pair, Mock()))
    stage.until(20)
    assert old.calls == ["release"] + ["undo"] * undos
    if new_fails and error is not Cancelled:
        assert task.error.__notes__ == ["old"]
    else:
        assert isinstance(task.error, error)


def test_a_forked_child_leaves_the_old_lock_to_its_parent(stage):
    old = OldLock(stage)
    stage.session.abandon("forked")
    stage.run(both.release(both.PairedLease(stage.session, old, None), Mock()))
    assert not old.calls
