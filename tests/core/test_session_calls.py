"""How `call`, `enter`, `release` and `undo` of a session handle each possible outcome of a request."""

from collections.abc import Callable, Iterator
from typing import Any

import pytest

from holdfast._runtime.threads import drive
from holdfast.core import batches
from holdfast.core.claim_state import ClaimState, trusted_s
from holdfast.core.groups import group
from holdfast.core.locks import lease
from holdfast.core.locks.options import LockSpec
from holdfast.core.renewal import releases
from holdfast.errors import LeaseLost, Misuse, Unavailable
from holdfast.model import Claim, State
from tests.support.scripted import LOCK, START_S, Runtime, done, reply_lost, request_lost, unavailable


@pytest.fixture
def runtime() -> Iterator[Runtime]:
    made = Runtime()
    yield made
    made.close()


def new(runtime: Runtime, **options: Any) -> ClaimState:
    return lease.new_claim_state(runtime.session, LockSpec(LOCK, **options))


def held(runtime: Runtime, **options: Any) -> ClaimState:
    claim_state = new(runtime, **options)
    assert drive(lease.try_acquire(runtime.session, claim_state))
    runtime.calls.clear()
    runtime.events.clear()
    return claim_state


def slow(runtime: Runtime, seconds: float, then: Callable[[Any], Any] = done) -> Callable[[Any], Any]:
    """The reply takes so long; the engine did it at once."""

    def answer(do: Any) -> Any:
        try:
            return then(do)
        finally:
            runtime.pass_time(seconds)

    return answer


# -- ask


def test_a_call_that_fails_is_sent_again_after_growing_pauses(runtime: Runtime) -> None:
    runtime.answers["ping"] = [unavailable, request_lost, reply_lost, unavailable]
    drive(runtime.session.call(runtime.engine.ping()))
    assert runtime.ops() == ["ping"] * 5
    assert runtime.slept == sorted(runtime.slept)
    assert runtime.slept[3] == 8 * runtime.slept[0]


def test_a_call_gives_up_when_its_patience_is_over_and_says_how_often_it_tried(runtime: Runtime) -> None:
    runtime.down = True
    with pytest.raises(
        Unavailable, match=r"the ping request to memory failed \(the client tried 1\d times in 5\.0 s\): scripted"
    ):
        drive(runtime.session.call(runtime.engine.ping()))
    assert START_S + 4 < runtime.time <= START_S + 5


def test_no_try_is_given_more_time_than_there_is_left(runtime: Runtime) -> None:
    runtime.answers["ping"] = [slow(runtime, 2.0, unavailable), slow(runtime, 2.0, unavailable), done]
    drive(runtime.session.call(runtime.engine.ping()))
    for sent in runtime.calls:
        assert 0.25 <= sent.timeout_s <= max(0.25, START_S + 5 - sent.at)


def test_a_call_is_tried_once_even_when_its_time_is_over_and_not_again(runtime: Runtime) -> None:
    runtime.down = True
    with pytest.raises(Unavailable, match="tried once"):
        drive(runtime.session.call(runtime.engine.ping(), give_up_at=START_S - 1))
    assert [sent.timeout_s for sent in runtime.calls] == [0.25]


@pytest.mark.parametrize(
    ("answer", "unknown"), [(unavailable, False), (request_lost, True), (reply_lost, True), (done, False)]
)
def test_an_enter_that_may_have_been_executed_is_noted_as_unknown(runtime: Runtime, answer: Any, unknown: bool) -> None:
    claim_state = new(runtime)
    runtime.answers["enter"] = [answer]
    drive(runtime.session.enter(claim_state, nowait=False))
    assert claim_state.footprint.outcome_unknown is unknown


def test_an_enter_that_the_engine_refuses_is_not_retried(runtime: Runtime) -> None:
    runtime.ask(runtime.engine.enter(LOCK, Claim("other", 1, 15.0), False))
    claim_state = runtime.session.new_claim_state(LOCK.__class__("lock", "x", 2), 1, 15.0)
    with pytest.raises(Misuse, match="capacity 1"):
        drive(runtime.session.enter(claim_state, nowait=False))
    assert runtime.ops() == ["enter"]
    assert not claim_state.footprint.outcome_unknown


# -- enter


def test_an_enter_that_is_sent_again_finds_the_claim_of_the_first_try(runtime: Runtime) -> None:
    claim_state = new(runtime)
    runtime.answers["enter"] = [reply_lost, reply_lost]
    status = drive(runtime.session.enter(claim_state, nowait=False))
    assert status.state is State.ADMITTED
    assert [claim.id for claim in runtime.look().claims] == [claim_state.claim.id]
    assert [claim.token for claim in runtime.look().claims] == [claim_state.token]


def test_a_deadline_counts_from_before_the_first_try_was_sent(runtime: Runtime) -> None:
    claim_state = new(runtime)
    runtime.answers["enter"] = [slow(runtime, 2.0, unavailable), slow(runtime, 1.0)]
    drive(runtime.session.enter(claim_state, nowait=False))
    assert runtime.time > START_S + 3
    assert claim_state.validity.deadline == START_S + trusted_s(15.0) < START_S + 15


def test_a_reply_that_leaves_too_little_of_the_lease_is_renewed_first(runtime: Runtime) -> None:
    claim_state = new(runtime)
    runtime.answers["enter"] = [slow(runtime, 10.5)]
    assert drive(runtime.session.enter(claim_state, nowait=False)).state is State.ADMITTED
    assert runtime.ops() == ["enter", "renew"]
    assert claim_state.validity.deadline == START_S + 10.5 + trusted_s(15.0)


def test_a_claim_that_enters_again_does_not_outlast_what_a_delayed_request_has_made(runtime: Runtime) -> None:
    claim_state = new(runtime)
    runtime.answers["enter"] = [request_lost, slow(runtime, 16.0)]
    assert drive(runtime.session.enter(claim_state, nowait=False)).state is State.GONE
    runtime.ask(runtime.engine.enter(LOCK, claim_state.claim, False))  # the request that seemed lost
    runtime.time += 5.0
    assert drive(runtime.session.enter(claim_state, nowait=False)).state is State.ADMITTED
    assert claim_state.validity.deadline < runtime.time + runtime.look().claims[0].remaining_s


def test_a_claim_that_expired_on_the_way_is_told_as_gone(runtime: Runtime) -> None:
    claim_state = new(runtime)
    runtime.answers["enter"] = [slow(runtime, 16.0)]
    assert drive(runtime.session.enter(claim_state, nowait=False)).state is State.GONE
    assert not runtime.look().claims
    assert drive(lease.try_acquire(runtime.session, claim_state))


def test_an_id_that_was_given_up_elsewhere_is_replaced(runtime: Runtime) -> None:
    claim_state = new(runtime)
    buried = claim_state.claim.id
    runtime.ask(runtime.engine.leave(LOCK, buried, True))
    assert drive(runtime.session.enter(claim_state, nowait=False)).state is State.ADMITTED
    assert claim_state.claim.id != buried
    assert [*runtime.session.claim_states] == [claim_state.claim.id] == [claim.id for claim in runtime.look().claims]


def test_a_claim_is_known_before_its_enter_is_sent_so_that_no_signal_comes_too_early(runtime: Runtime) -> None:
    claim_state = new(runtime)
    runtime.answers["enter"] = [lambda do: runtime.session.claim_states[claim_state.claim.id] is claim_state and do()]
    assert drive(runtime.session.enter(claim_state, nowait=False)).state is State.ADMITTED


def test_a_client_that_is_closed_while_a_call_is_under_way_takes_nothing(runtime: Runtime) -> None:
    def close(do: Any) -> Any:
        reply = do()
        drive(runtime.session.close())
        return reply

    runtime.answers["enter"] = [close]
    with pytest.raises(Misuse, match="closed"):
        drive(lease.acquire(runtime.session, new(runtime), LockSpec(LOCK).strategy, None))
    assert not runtime.look().claims
    assert not runtime.session.claim_states


# -- giving back: release, undo


def test_a_release_is_one_call_without_a_tombstone(runtime: Runtime) -> None:
    claim_state = held(runtime)
    drive(runtime.session.release(claim_state))
    assert runtime.ops() == ["leave"]
    assert not runtime.engine.tombstones
    assert runtime.kinds() == ["released"]
    drive(runtime.session.release(claim_state))
    assert runtime.ops() == []


def test_a_release_after_the_deadline_says_that_the_lease_was_lost_and_tells_who_asked(runtime: Runtime) -> None:
    claim_state = held(runtime, renew=False)
    told: list[str] = []
    claim_state.on_lost.append(lambda: told.append("lost"))
    runtime.pass_time(trusted_s(15.0))
    for _ in range(2):
        with pytest.raises(LeaseLost, match="it expired"):
            drive(runtime.session.release(claim_state))
    assert runtime.ops() == [], "what expires by itself needs no call"
    assert runtime.kinds() == ["lost"]
    assert told == ["lost"]


def test_a_release_that_finds_nothing_says_that_the_lease_was_lost_and_tells_who_asked(runtime: Runtime) -> None:
    claim_state = held(runtime)
    told: list[str] = []
    claim_state.on_lost.append(lambda: told.append("lost"))
    runtime.ask(runtime.engine.leave(LOCK, claim_state.claim.id, True))
    runtime.engine.tombstones.clear()
    with pytest.raises(LeaseLost, match="memory no longer had a record of the lease when it was released"):
        drive(runtime.session.release(claim_state))
    assert told == ["lost"]
    assert runtime.kinds() == ["lost"], "not as one that was released"


def test_a_release_whose_reply_was_lost_is_asked_again_and_no_loss(runtime: Runtime) -> None:
    claim_state = held(runtime)
    runtime.answers["leave"] = [reply_lost]
    drive(runtime.session.release(claim_state))
    assert runtime.ops() == ["leave", "leave"]
    assert not runtime.look().claims
    assert runtime.kinds() == ["released"]


def test_a_release_without_an_engine_returns_and_goes_on_in_the_background(runtime: Runtime) -> None:
    claim_state = held(runtime)
    runtime.down = True
    drive(runtime.session.release(claim_state))
    assert START_S + 4 < runtime.time <= START_S + 5.5
    assert runtime.look().claims
    runtime.down = False
    drive(runtime.session.renewer._round())
    assert not runtime.look().claims
    assert not runtime.session.registry.unreleased


def test_a_background_release_is_given_up_once_the_lease_has_expired(runtime: Runtime) -> None:
    claim_state = held(runtime, ttl_s=6.0)
    runtime.down = True
    drive(runtime.session.release(claim_state))
    runtime.ops()
    runtime.pass_time(6.0)
    drive(runtime.session.renewer._round())
    assert runtime.ops() == []
    assert not runtime.session.registry.unreleased
    assert not runtime.look().claims


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_giving_back_in_the_background_is_done_in_bounded_rounds(runtime: Runtime) -> None:
    many = [runtime.session.new_claim_state(LOCK.__class__("lock", str(n), 1), 1, 60.0) for n in range(600)]
    for claim_state in many:
        drive(lease.try_acquire(runtime.session, claim_state))
        runtime.session.renewer.orphan(claim_state)
    drive(runtime.session.renewer._release_orphans())
    runtime.ops()
    sizes = []
    while runtime.session.registry.unreleased:
        drive(runtime.session.renewer._round())
        sizes.append(len(runtime.ops()))
    assert sum(sizes) == 600
    assert max(sizes) <= releases.BATCH_SIZE


@pytest.mark.parametrize(("answer", "buries"), [(unavailable, False), (request_lost, True), (reply_lost, True)])
def test_only_where_an_outcome_is_unknown_a_tombstone_is_left(runtime: Runtime, answer: Any, buries: bool) -> None:
    claim_state = new(runtime)
    runtime.ask(runtime.engine.enter(LOCK, Claim("other", 1, 60.0), False))
    runtime.answers["enter"] = [answer]
    with pytest.raises(TimeoutError):
        drive(lease.acquire(runtime.session, claim_state, LockSpec(LOCK).strategy, 1.0))
    assert [claim.id for claim in runtime.look().claims] == ["other"]
    assert [key[1] for key in runtime.engine.tombstones] == [claim_state.claim.id] * buries


@pytest.mark.parametrize("arrives_first", [True, False])
@pytest.mark.parametrize("in_a_batch", [False, True])
def test_no_copy_of_an_interrupted_enter_gets_in_later(runtime: Runtime, arrives_first: bool, in_a_batch: bool) -> None:
    def interrupted(do: Any) -> Any:
        if arrives_first:
            do()
        raise KeyboardInterrupt

    claim_state = new(runtime)
    late = runtime.engine.enter(LOCK, claim_state.claim, False)
    runtime.answers["enter"] = [interrupted]
    session = runtime.session
    with pytest.raises(KeyboardInterrupt):
        drive(batches.enter_many(session, [claim_state]) if in_a_batch else lease.try_acquire(session, claim_state))
    if in_a_batch:
        drive(session.undo(claim_state))
    assert not runtime.look().claims
    assert runtime.ask(late).state is State.TOMBSTONED


def test_an_acquire_with_a_timeout_of_zero_sends_one_request(runtime: Runtime) -> None:
    runtime.ask(runtime.engine.enter(LOCK, Claim("other", 1, 60.0), False))
    with pytest.raises(TimeoutError):
        drive(lease.acquire(runtime.session, new(runtime), LockSpec(LOCK).strategy, 0.0))
    assert runtime.ops() == ["enter"]


def test_a_release_during_a_renewal_writes_a_tombstone(runtime: Runtime) -> None:
    """Or a node of a quorum, which the release reached before the renewal, would be asked to grant it again."""
    before, during = new(runtime), new(runtime)
    for claim_state in (before, during):
        drive(lease.try_acquire(runtime.session, claim_state))
        if claim_state is before:
            drive(runtime.session.release(claim_state))

    def released(do: Any) -> Any:
        drive(runtime.session.release(during))
        return do()

    runtime.answers["renew"] = [released]
    during.agenda.renew_at = runtime.now()
    drive(runtime.session.renewer._round())
    assert [key[1] for key in runtime.engine.tombstones] == [during.claim.id]
    assert not during.needs_tombstone
    assert not runtime.look().claims


def test_a_late_copy_of_an_enter_that_was_given_up_leaves_no_orphan(runtime: Runtime) -> None:
    claim_state = new(runtime)
    late = runtime.engine.enter(LOCK, claim_state.claim, False)
    runtime.answers["enter"] = [request_lost] * 100
    with pytest.raises(Unavailable):
        drive(lease.acquire(runtime.session, claim_state, LockSpec(LOCK).strategy, None))
    assert runtime.ask(late).state is State.TOMBSTONED
    assert not runtime.look().claims


def test_no_leave_is_sent_for_a_claim_that_never_reached_the_engine(runtime: Runtime) -> None:
    runtime.answers["enter"] = [unavailable] * 100
    with pytest.raises(Unavailable):
        drive(lease.acquire(runtime.session, new(runtime), LockSpec(LOCK).strategy, None))
    assert "leave" not in runtime.ops()
    assert not runtime.session.registry.unreleased


def test_a_join_that_fails_leaves_no_member(runtime: Runtime) -> None:
    turnstile = group.group_turnstile(runtime.engine.capabilities, "g")
    runtime.answers["enter"] = [reply_lost] * 100
    with pytest.raises(Unavailable):
        drive(group.join(runtime.session, group.new_member(runtime.session, turnstile, b"", 15.0)))
    assert not runtime.look(turnstile).claims
    assert not runtime.session.claim_states


def test_a_member_that_expired_on_the_way_joins_afresh(runtime: Runtime) -> None:
    turnstile = group.group_turnstile(runtime.engine.capabilities, "g")
    claim_state = group.new_member(runtime.session, turnstile, b"", 15.0)
    runtime.answers["enter"] = [slow(runtime, 16.0)]
    drive(group.join(runtime.session, claim_state))
    assert [claim.id for claim in runtime.look(turnstile).claims] == [claim_state.claim.id]


# -- interrupts, as a call meets them (all of them: test_interrupts.py)


class Interrupt(BaseException):
    pass


def interrupts(do: Any) -> Any:
    do()
    raise Interrupt


def test_an_interrupted_release_is_finished(runtime: Runtime) -> None:
    claim_state = held(runtime)
    runtime.answers["leave"] = [interrupts]
    with pytest.raises(Interrupt):
        drive(runtime.session.release(claim_state))
    assert runtime.kinds() == ["released"]
    assert not runtime.look().claims
    assert not runtime.session.registry.unreleased


def test_the_renewer_finishes_a_release_that_is_interrupted_twice(runtime: Runtime) -> None:
    claim_state = held(runtime)
    runtime.answers["leave"] = [unavailable, interrupts, interrupts]
    with pytest.raises(Interrupt):
        drive(runtime.session.release(claim_state))
    assert runtime.session.registry.unreleased[claim_state.claim.id].agenda.leave_at <= runtime.time
    drive(runtime.session.renewer._round())
    assert not runtime.session.registry.unreleased
