"""Silent connections and long outages: what waiters, calls and writes to cells do."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from holdfast._runtime.threads import drive
from holdfast.contract import Deliver
from holdfast.core import cell
from holdfast.core.locks import lease
from holdfast.core.locks.options import LockSpec
from holdfast.core.locks.waiting import Queue
from holdfast.errors import OutcomeUnknown, StaleToken, Unavailable
from holdfast.model import Change, Claim, Fence
from tests.support.scripted import LOCK, START_S, Runtime, done, reply_lost, request_lost, unavailable


class Faulty(Runtime):
    """Its silent connections cost each try all the time that it has; ``deaf``: signals cannot be had, for so long."""

    def __init__(self) -> None:
        super().__init__()
        self.deaf_until = 0.0

    def silence(self, do: Any) -> Any:
        self.pass_time(self.calls[-1].timeout_s)
        raise OutcomeUnknown("scripted: silence")

    async def listen(self, deliver: Deliver, resync: Callable[[], None], timeout_s: float) -> bool:
        if self.time < self.deaf_until:
            self.pass_time(0.01)
            raise Unavailable("scripted: no signals")
        return await super().listen(deliver, resync, timeout_s)


@pytest.fixture
def runtime() -> Iterator[Faulty]:
    made = Faulty()
    yield made
    made.close()


def opened(runtime: Runtime) -> cell.CellOpening:
    claim_state = lease.new_claim_state(runtime.session, LockSpec(LOCK))
    assert drive(lease.try_acquire(runtime.session, claim_state))
    opening = drive(cell.open_cell(runtime.session, "c", claim_state))
    runtime.calls.clear()
    return opening


# -- one dead connection


def test_a_dead_connection_costs_a_call_half_of_its_patience_and_not_the_call(runtime: Faulty) -> None:
    runtime.answers["ping"] = [runtime.silence, done]
    drive(runtime.session.call(runtime.engine.ping()))
    assert START_S + 2 < runtime.time < START_S + 3


def test_a_dead_connection_costs_no_release(runtime: Faulty) -> None:
    claim_state = lease.new_claim_state(runtime.session, LockSpec(LOCK))
    assert drive(lease.try_acquire(runtime.session, claim_state))
    runtime.answers["leave"] = [runtime.silence, done]
    drive(runtime.session.release(claim_state))
    assert not runtime.look().claims
    assert not runtime.session.registry.unreleased
    assert runtime.time < START_S + 3


def test_a_dead_connection_costs_no_lease(runtime: Faulty) -> None:
    claim_state = lease.new_claim_state(runtime.session, LockSpec(LOCK, ttl_s=3.0))
    assert drive(lease.try_acquire(runtime.session, claim_state))
    runtime.answers["renew"] = [runtime.silence, done]
    runtime.renewer_at(1.0, 2.5)
    runtime.pass_time(2.9)
    assert not claim_state.ended
    assert claim_state.validity.deadline > START_S + 5


# -- signals


def wait(runtime: Runtime, timeout_s: float | None = None) -> Any:
    """Wait behind another, who goes after 2 seconds."""
    runtime.ask(runtime.engine.enter(LOCK, Claim("other", 1, 60.0), False))
    runtime.at(2.0, lambda: runtime.ask(runtime.engine.leave(LOCK, "other", False)))
    claim_state = lease.new_claim_state(runtime.session, LockSpec(LOCK))
    drive(lease.acquire(runtime.session, claim_state, Queue(), timeout_s))
    return claim_state


def test_on_a_session_a_lost_claim_is_given_back_however_long_the_engine_was_away(runtime: Faulty) -> None:
    """The session may have outlived that, and would keep the claim for as long as its client lives."""
    runtime.session._claims_expire = False
    claim_state = lease.new_claim_state(runtime.session, LockSpec(LOCK))
    assert drive(lease.try_acquire(runtime.session, claim_state))
    runtime.down = True
    runtime.renewer_at(*range(5, 3600, 5))
    runtime.pass_time(3590.0)
    assert (claim_state.ended, [*runtime.session.registry.unreleased]) == ("lost", [claim_state.claim.id])
    runtime.down = False
    runtime.ops()
    runtime.pass_time(10.0)
    assert runtime.ops() == ["leave"]
    assert not runtime.session.registry.unreleased


def test_a_waiter_goes_on_asking_for_signals(runtime: Faulty) -> None:
    runtime.deaf_until = START_S + 1
    claim_state = wait(runtime)
    assert [claim.id for claim in runtime.look().claims] == [claim_state.claim.id]
    assert runtime.time < START_S + 4


def test_a_waiter_that_gets_no_signals_for_its_patience_leaves_with_one_clear_error(runtime: Faulty) -> None:
    runtime.deaf_until = START_S + 60
    runtime.ask(runtime.engine.enter(LOCK, Claim("other", 1, 60.0), False))
    with pytest.raises(
        Unavailable, match=r"the signals request to memory failed \(the client tried 1\d times in 5\.0 s\): scripted"
    ):
        drive(lease.acquire(runtime.session, lease.new_claim_state(runtime.session, LockSpec(LOCK)), Queue(), None))
    assert [claim.id for claim in runtime.look().claims] == ["other"]
    assert not runtime.session.registry.unreleased
    assert not runtime.session.claim_states


def test_asking_for_signals_ends_with_the_callers_time(runtime: Faulty) -> None:
    runtime.deaf_until = START_S + 60
    with pytest.raises(Unavailable, match="signals"):
        wait(runtime, timeout_s=0.5)
    assert runtime.time < START_S + 1


# -- puts whose outcome stays unknown


@pytest.mark.parametrize("landed", [True, False], ids=["landed", "lost"])
def test_a_put_that_may_have_landed_says_so_and_the_next_one_comes_after_it(runtime: Faulty, landed: bool) -> None:
    opening = opened(runtime)
    runtime.answers["put"] = [reply_lost if landed else request_lost, *[unavailable] * 30]
    with pytest.raises(OutcomeUnknown, match="may or may not"):
        drive(cell.put(runtime.session, opening, b"one", [Change("k", b"v", create=True)]))
    assert (drive(cell.read(runtime.session, "c", None)).value == b"one") is landed
    runtime.answers.clear()
    assert drive(cell.put(runtime.session, opening, b"two", [Change("k", b"w", create=True)])) == (False,)
    stands = drive(cell.read(runtime.session, "c", None))
    assert (stands.value, stands.version, stands.entries) == (b"two", 3, {"k": b"v"})
    assert (opening.value, opening.version) == (b"two", 3)


def test_a_put_that_surely_did_nothing_is_not_done_later(runtime: Faulty) -> None:
    opening = opened(runtime)
    runtime.down = True
    with pytest.raises(Unavailable):
        drive(cell.put(runtime.session, opening, b"one", [Change("k", b"v")]))
    runtime.down = False
    drive(cell.put(runtime.session, opening, b"two", []))
    assert drive(cell.read(runtime.session, "c", None)).entries == {}
    assert opening.version == 2


type Follow = Callable[[Runtime, cell.CellOpening], Any]


@pytest.mark.parametrize(
    "follow",
    [
        lambda runtime, opening: cell.put(runtime.session, opening, b"two", []),
        lambda runtime, opening: cell.read_own(runtime.session, opening, []),
    ],
    ids=["put", "read"],
)
def test_an_interrupted_put_is_no_refusal_of_what_follows(runtime: Faulty, follow: Follow) -> None:
    def interrupts(do: Any) -> Any:
        do()
        raise KeyboardInterrupt

    opening = opened(runtime)
    runtime.answers["put"] = [interrupts]
    with pytest.raises(KeyboardInterrupt):
        drive(cell.put(runtime.session, opening, b"one", []))
    drive(follow(runtime, opening))
    stands = drive(cell.read(runtime.session, "c", None))
    assert (opening.value, opening.version) == (stands.value, stands.version)


@pytest.mark.parametrize("landed", [True, False], ids=["landed", "lost"])
def test_a_put_refused_after_a_try_whose_answer_was_lost_does_not_say_that_it_changed_nothing(
    runtime: Faulty, landed: bool
) -> None:
    def overtaken(do: Any) -> Any:
        if landed:
            do()
        claim_state = next(iter(runtime.session.claim_states.values()))
        runtime.ask(runtime.engine.leave(LOCK, claim_state.claim.id, True))
        token = runtime.ask(runtime.engine.enter(LOCK, Claim("another", 1, 15.0), True)).token
        assert runtime.ask(runtime.engine.open("c", Fence(LOCK.address, token, "another", 1))).accepted
        raise OutcomeUnknown("scripted")

    opening = opened(runtime)
    runtime.answers["put"] = [overtaken]
    with pytest.raises(StaleToken, match="may have been applied anyway") as refused:
        drive(cell.put(runtime.session, opening, b"one", []))
    assert refused.value.maybe_written
    assert (drive(cell.read(runtime.session, "c", None)).value == b"one") is landed
    with pytest.raises(StaleToken) as refused:
        drive(cell.put(runtime.session, opening, b"two", []))
    assert not refused.value.maybe_written


def test_a_put_of_unknown_outcome_is_refused_once_another_has_opened_the_cell(runtime: Faulty) -> None:
    opening = opened(runtime)
    runtime.answers["put"] = [request_lost, *[unavailable] * 30]
    with pytest.raises(OutcomeUnknown):
        drive(cell.put(runtime.session, opening, b"late", []))
    runtime.answers.clear()
    drive(runtime.session.release(next(iter(runtime.session.claim_states.values()))))
    after = opened(runtime)
    for _ in range(2):
        with pytest.raises(StaleToken):
            drive(cell.put(runtime.session, opening, b"later still", []))
    drive(cell.put(runtime.session, after, b"right", []))
    assert drive(cell.read(runtime.session, "c", None)).value == b"right"
