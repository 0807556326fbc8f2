"""No claim drops out of the renewer's care, whichever step of a round fails, and whenever the schedule is rebuilt."""

import contextlib
import itertools
from collections.abc import Iterator
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast._runtime.threads import drive
from holdfast.core.claim_state import ClaimState
from holdfast.core.locks import lease
from holdfast.core.locks.options import LockSpec
from holdfast.errors import HoldfastError
from holdfast.model import NEVER_S, Claim, State, Turnstile
from tests.support.scripted import Answer, Runtime, done, reply_lost, request_lost, unavailable

TTL_S = 15.0


@pytest.fixture
def runtime() -> Iterator[Runtime]:
    with contextlib.closing(Runtime()) as runtime:
        yield runtime


def acquire(runtime: Runtime, name: str, ttl_s: float = TTL_S) -> ClaimState:
    claim_state = lease.new_claim_state(runtime.session, LockSpec(Turnstile("lock", name, 1), ttl_s=ttl_s))
    assert drive(lease.try_acquire(runtime.session, claim_state))
    return claim_state


class Claims:
    """One claim of each kind that the renewer looks after: held, waiting, and released without an answer."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self.held = acquire(runtime, "held")
        self.waiting = self._wait_behind_a_rival()
        self.unreleased = self._release_in_vain()

    def _wait_behind_a_rival(self) -> ClaimState:
        runtime = self._runtime
        turnstile = Turnstile("lock", "taken", 1)
        runtime.ask(runtime.engine.enter(turnstile, Claim("rival", 1, 3600.0), False))
        claim_state = lease.new_claim_state(runtime.session, LockSpec(turnstile, ttl_s=TTL_S))
        assert drive(runtime.session.enter(claim_state, False)).state is State.WAITING
        return claim_state

    def _release_in_vain(self) -> ClaimState:
        runtime = self._runtime
        claim_state = acquire(runtime, "released", ttl_s=3600.0)
        runtime.down = True
        with contextlib.suppress(HoldfastError):
            drive(runtime.session.release(claim_state))
        runtime.down = False
        assert self._is_stored(claim_state)
        return claim_state

    def _is_stored(self, claim_state: ClaimState) -> bool:
        return claim_state.claim.id in {view.id for view in self._runtime.look(claim_state.turnstile).claims}

    def assert_looked_after(self) -> None:
        assert self._is_stored(self.held)
        assert not self.held.is_over(self._runtime.now())
        assert self._is_stored(self.waiting)
        assert not self._is_stored(self.unreleased)


def run_renewer(runtime: Runtime, for_s: float) -> None:
    """Do the rounds that the schedule asks for. As the real loop does, go on after a round that fails."""
    until = runtime.now() + for_s
    while (round_at := runtime.next_round_at()) < until:
        runtime.pass_time(max(0.01, round_at - runtime.now()))
        with contextlib.suppress(ZeroDivisionError):
            drive(runtime.session.renewer._round())
    runtime.pass_time(until - runtime.now())


def outdate_the_schedule(runtime: Runtime) -> None:
    """Fill the schedule with entries of ended claims, until the renewer begins a new schedule."""
    renewer = runtime.session.renewer
    before = renewer._timetable
    for number in range(5000):
        claim_state = acquire(runtime, f"brief {number}", ttl_s=7200.0 - number / 10)
        assert runtime.next_round_at() < NEVER_S
        drive(runtime.session.release(claim_state))
        if renewer._timetable is not before:
            return
    pytest.fail("the schedule was never rebuilt")


@pytest.mark.parametrize("after_s", [0.0, TTL_S], ids=["before the first renewal", "after some renewals"])
def test_a_rebuilt_schedule_keeps_every_claim(runtime: Runtime, after_s: float) -> None:
    claims = Claims(runtime)
    run_renewer(runtime, after_s)
    outdate_the_schedule(runtime)
    run_renewer(runtime, 3 * TTL_S)
    claims.assert_looked_after()


def raises_a_bug(do: object) -> Any:
    raise ZeroDivisionError


@pytest.mark.parametrize("failure", [unavailable, request_lost, reply_lost, raises_a_bug])
@pytest.mark.parametrize("op", ["renew", "leave"])
def test_every_claim_is_kept_whichever_request_fails(op: str, failure: Answer) -> None:
    for step in itertools.count():
        with contextlib.closing(Runtime()) as runtime:
            claims = Claims(runtime)
            runtime.answers[op] = [*[done] * step, failure]
            run_renewer(runtime, TTL_S)
            if runtime.answers[op]:
                break
            run_renewer(runtime, 2 * TTL_S)
            claims.assert_looked_after()
    assert step > 0


def test_others_can_remove_each_kind_of_claim_after_a_death_until_it_is_released(runtime: Runtime) -> None:
    noted: dict[str, Turnstile] = {}
    runtime.session.set_liveness(Mock(note=noted.__setitem__, forget=lambda claim_id: noted.pop(claim_id, None)))
    claims = Claims(runtime)
    assert set(noted) == {claims.held.claim.id, claims.waiting.claim.id, claims.unreleased.claim.id}
    drive(runtime.session.release(claims.held))
    assert set(noted) == {claims.waiting.claim.id, claims.unreleased.claim.id}
