"""How each waiting strategy sends requests, and handles late, repeated and missing signals."""

from collections.abc import Callable, Iterator
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast import model
from holdfast._runtime.threads import drive
from holdfast.core.claim_state import ClaimState, trusted_s
from holdfast.core.locks import lease
from holdfast.core.locks.options import QUEUE, LockSpec
from holdfast.core.locks.waiting import Adaptive, Backoff, Poll, Spin
from holdfast.errors import AcquireTimeout, Misuse, Unavailable
from holdfast.model import Claim, ClaimStatus, Signal, State
from tests.support.scripted import LOCK, START_S, Runtime, done, request_lost, says

HOLDER = Claim("holder", 1, 600.0)


@pytest.fixture
def runtime() -> Iterator[Runtime]:
    """Another holds the lock."""
    made = Runtime()
    made.ask(made.engine.enter(LOCK, HOLDER, False))
    yield made
    made.close()


def new(runtime: Runtime, **options: Any) -> ClaimState:
    return lease.new_claim_state(runtime.session, LockSpec(LOCK, **options))


def take(runtime: Runtime, claim_state: ClaimState, strategy: Any = QUEUE, timeout_s: float | None = None) -> None:
    drive(lease.acquire(runtime.session, claim_state, strategy, timeout_s))


def goes(runtime: Runtime, claim_id: str = HOLDER.id) -> Callable[[], object]:
    return lambda: runtime.ask(runtime.engine.leave(LOCK, claim_id, False))


def queue(runtime: Runtime) -> list[str]:
    return [claim.id for claim in runtime.look().claims]


# -- Queue


def test_a_waiter_sends_only_its_enter_and_sleeps_until_its_signal(runtime: Runtime) -> None:
    drive(runtime.session.listen())
    claim_state = new(runtime)
    runtime.at(3.0, goes(runtime))
    take(runtime, claim_state)
    assert runtime.ops() == ["enter"]
    assert runtime.time == START_S + 3
    assert runtime.kinds() == ["waiting", "held"]
    assert runtime.events[-1].elapsed_s == 3.0


def test_a_waiter_that_has_just_subscribed_checks_for_a_missed_signal(runtime: Runtime) -> None:
    """It is admitted between its enter and its first listening, so no signal comes."""
    claim_state = new(runtime)

    def enter(do: Any) -> Any:
        status = do()
        goes(runtime)()
        return status

    runtime.answers["enter"] = [enter]
    take(runtime, claim_state)
    assert runtime.ops() == ["enter", "renew"]


def test_a_signal_with_less_than_a_third_of_the_lease_left_is_checked_by_a_renewal(runtime: Runtime) -> None:
    drive(runtime.session.listen())
    claim_state = new(runtime)
    runtime.at(10.0, goes(runtime))
    take(runtime, claim_state)
    assert runtime.ops() == ["enter", "renew"]
    assert claim_state.validity.deadline == START_S + 10 + trusted_s(15.0)


def test_the_renewer_keeps_a_waiters_place_and_passes_on_the_reply(runtime: Runtime) -> None:
    runtime.hears = False  # every signal of the engine is lost
    claim_state = new(runtime)
    runtime.renewer_at(5, 10, 15, 20)
    runtime.at(12.0, goes(runtime))
    take(runtime, claim_state)
    assert runtime.time == START_S + 15
    assert queue(runtime) == [claim_state.claim.id]


def test_missed_signals_cause_no_renewal_of_a_claim_that_is_still_entering(runtime: Runtime) -> None:
    """The renewal could overtake the `enter`, and its reply would end a lease that the engine has granted."""
    claim_state = new(runtime)
    claim_state.observer = Mock()
    goes(runtime)()
    due: list[float] = []

    def slow(do: Any) -> Any:
        runtime.session.resync()
        due.append(claim_state.agenda.renew_at)
        return do()

    runtime.answers["enter"] = [slow]
    take(runtime, claim_state)
    assert due == [model.NEVER_S]


def test_a_reply_from_before_signals_were_missed_does_not_postpone_the_check(runtime: Runtime) -> None:
    """The lock is free, and its signal lost, while the answer to a renewal is on its way."""
    drive(runtime.session.listen())
    claim_state = new(runtime)

    def slow(do: Any) -> Any:
        status = do()
        runtime.hears = False
        goes(runtime)()
        runtime.pass_time(0.1)
        runtime.session.resync()
        return status

    runtime.answers["renew"] = [slow]
    runtime.renewer_at(5.0, 5.2)
    take(runtime, claim_state)
    assert runtime.time == START_S + 5.2


def test_a_place_that_was_lost_is_taken_again_at_the_end_of_the_queue(runtime: Runtime) -> None:
    claim_state = new(runtime)
    runtime.at(1.0, goes(runtime, claim_state.claim.id))
    runtime.at(2.0, lambda: runtime.ask(runtime.engine.enter(LOCK, Claim("other", 1, 600.0), False)))
    runtime.renewer_at(5.0)
    runtime.at(6.0, goes(runtime))
    runtime.at(7.0, lambda: waits.append(queue(runtime)))
    runtime.at(8.0, goes(runtime, "other"))
    waits: list[list[str]] = []
    take(runtime, claim_state)
    assert waits == [["other", claim_state.claim.id]]
    assert runtime.time == START_S + 8


def test_a_waiter_that_queues_again_while_replies_are_handled_is_not_taken_for_unanswered(
    runtime: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Its thread makes a new claim as soon as it hears that the old one is gone, while the renewer still works."""
    claim_state = new(runtime)
    drive(runtime.session.enter(claim_state, nowait=False))
    evicted = claim_state.claim.id
    goes(runtime, evicted)()
    again = lambda signal: drive(runtime.session.enter(claim_state, nowait=False))  # noqa: E731
    monkeypatch.setattr(claim_state.mailbox, "post", again)
    runtime.renewer_at(5.0)
    runtime.pass_time(5.0)
    assert claim_state.claim.id != evicted
    assert queue(runtime) == [HOLDER.id, claim_state.claim.id]
    assert not claim_state.unsure
    assert not claim_state.footprint.outcome_unknown


def test_a_repeated_signal_of_an_eviction_does_not_end_the_waiters_new_place(runtime: Runtime) -> None:
    claim_state = new(runtime)
    evicted = claim_state.claim.id
    runtime.at(1.0, goes(runtime, evicted))
    runtime.renewer_at(5.0)
    runtime.at(6.0, lambda: runtime.ask(runtime.engine.leave(LOCK, evicted, True)))
    runtime.at(7.0, lambda: waits.append(queue(runtime)))
    runtime.at(8.0, goes(runtime))
    waits: list[list[str]] = []
    take(runtime, claim_state)
    assert waits == [["holder", claim_state.claim.id]]
    assert claim_state.claim.id != evicted


def test_a_late_signal_to_a_place_that_was_lost_admits_nobody(runtime: Runtime) -> None:
    """A waiter is paused past its lease; the signal of the place that it lost is read after it has queued again."""
    claim_state = new(runtime)
    admitted = Signal(model.ADMITTED, claim_state.claim.id)
    runtime.at(1.0, goes(runtime, claim_state.claim.id))
    runtime.renewer_at(5.0)
    runtime.at(5.5, lambda: runtime.session.deliver(admitted))
    runtime.at(9.0, goes(runtime))
    take(runtime, claim_state)
    assert runtime.time == START_S + 9, "as long as the other holds it, it is not ours"


def test_a_doubled_signal_before_an_expiry_admits_nobody_after_it(runtime: Runtime) -> None:
    claim_state = new(runtime, ttl_s=3.0)
    for _ in range(2):
        runtime.at(4.0, lambda: claim_state.mailbox.post(Signal(model.ADMITTED, claim_state.claim.id)))
    runtime.at(4.0, lambda: runtime.pass_time(1.0))
    runtime.at(6.0, goes(runtime))
    take(runtime, claim_state)
    assert runtime.time == START_S + 6


@pytest.mark.parametrize("repeat", [request_lost, done], ids=["by the client", "unseen, by the engine"])
def test_a_signal_to_the_place_of_a_repeated_try_admits_nobody_to_a_later_place(runtime: Runtime, repeat: Any) -> None:
    """The first try queued, was admitted and expired unseen; its signal is read in the place that the next one took."""
    runtime.session.listening = True
    drive(runtime.session.listen())
    claim_state = new(runtime, ttl_s=3.0)

    def unheard(do: Any) -> Any:
        do()
        goes(runtime)()  # it is admitted, and told so
        runtime.pass_time(4.0)
        assert runtime.ask(runtime.engine.enter(LOCK, Claim("newcomer", 1, 60.0), True)).state is State.ADMITTED
        return repeat(do)

    runtime.answers["enter"] = [unheard]
    runtime.renewer_at(5.0, 6.0, 7.0, 8.0)
    runtime.at(9.0, goes(runtime, "newcomer"))
    take(runtime, claim_state)
    assert runtime.time == START_S + 9, "as long as the newcomer holds it, it is not ours"


def test_a_claim_that_goes_between_its_signal_and_its_holders_waking_enters_again(runtime: Runtime) -> None:
    """Evicted in that moment, and the renewer hears of it first."""
    claim_state = new(runtime)
    told: list[str] = []
    claim_state.on_lost.append(lambda: told.append("lost"))

    def evicted() -> None:
        goes(runtime)()
        runtime.ask(runtime.engine.leave(LOCK, claim_state.claim.id, True))
        runtime.session.registry.lose(claim_state, "evicted")

    runtime.at(1.0, evicted)
    take(runtime, claim_state)
    assert (claim_state.ended, told) == ("", [])
    assert runtime.ops().count("enter") == 2
    assert [claim.id for claim in runtime.look().admitted] == [claim_state.claim.id]


def test_an_answer_from_before_its_admission_takes_no_token_from_a_holder(runtime: Runtime) -> None:
    """On a quorum who waits has no token; the renewer hears such an answer late, with those to its other claims."""
    claim_state = new(runtime)
    asked = runtime.time
    runtime.at(3.0, goes(runtime))
    take(runtime, claim_state)
    token, deadline = claim_state.token, claim_state.validity.deadline
    assert token
    runtime.session.registry.handle_reply(claim_state, ClaimStatus(State.WAITING, check_in_s=1.0), asked)
    assert claim_state.token == token
    assert claim_state.validity.deadline <= deadline


def test_a_waiter_leaves_at_its_timeout(runtime: Runtime) -> None:
    with pytest.raises(AcquireTimeout):
        take(runtime, new(runtime), timeout_s=2.0)
    assert runtime.time == START_S + 2
    assert runtime.ops() == ["enter", "renew", "leave"]
    assert queue(runtime) == [HOLDER.id]
    assert runtime.kinds() == ["waiting", "gave_up"]
    assert not runtime.session.claim_states


def test_a_timeout_without_an_engine_leaves_the_rest_to_the_renewer(runtime: Runtime) -> None:
    claim_state = new(runtime)
    runtime.at(1.0, lambda: setattr(runtime, "down", True))
    with pytest.raises(AcquireTimeout):
        take(runtime, claim_state, timeout_s=2.0)
    assert runtime.time < START_S + 2.5, "it does not wait for the engine once more"
    runtime.down = False
    drive(runtime.session.renewer._round())
    assert queue(runtime) == [HOLDER.id]


def test_a_waiter_outlasts_its_timeout_by_no_more_than_one_try(runtime: Runtime) -> None:
    """Its place is lost, and the engine with it."""
    claim_state = new(runtime)

    def lost() -> None:
        runtime.session.registry.lose(claim_state, "gone")
        runtime.down = True

    runtime.at(1.0, lost)
    with pytest.raises(Unavailable):
        take(runtime, claim_state, timeout_s=2.0)
    assert runtime.time <= START_S + 2.0


def test_a_timeout_of_zero_takes_a_free_lock(runtime: Runtime) -> None:
    goes(runtime)()
    take(runtime, new(runtime), timeout_s=0.0)
    assert runtime.time == START_S


def test_a_signal_of_another_kind_makes_a_waiter_look(runtime: Runtime) -> None:
    claim_state = new(runtime)
    runtime.at(1.0, lambda: claim_state.mailbox.post(Signal(model.GONE, claim_state.claim.id)))
    runtime.at(2.0, goes(runtime))
    take(runtime, claim_state)
    assert runtime.ops() == ["enter", "renew", "renew"]
    assert queue(runtime) == [claim_state.claim.id]


# -- the ones that ask again and again


@pytest.mark.parametrize(
    ("strategy", "pauses"),
    [
        (Spin(), [0.0] * 6),
        (Poll(0.25), [0.25] * 6),
        (Backoff(0.1, 0.5), [0.05, 0.1, 0.2, 0.25, 0.25, 0.25]),
    ],
)
def test_retrying_strategies_pause_as_documented(runtime: Runtime, strategy: Any, pauses: list[float]) -> None:
    runtime.answers["enter"] = [says(ClaimStatus(State.BUSY))] * 6 + [done]
    goes(runtime)()
    take(runtime, new(runtime), strategy)
    assert runtime.slept == pauses
    assert runtime.ops() == ["enter"] * 7


def test_the_pauses_of_a_backoff_stay_within_their_bounds() -> None:
    strategy = Backoff(0.1, 0.5)
    for attempt in range(2000):
        assert strategy.pause_s(attempt, 0.0) == 0
        assert strategy.pause_s(attempt, 1.0) <= 0.5


@pytest.mark.parametrize("strategy", [Spin(), Poll(0.3), Backoff(0.3, 0.3)])
def test_retrying_strategies_never_queue_and_end_at_their_timeout(runtime: Runtime, strategy: Any) -> None:
    if isinstance(strategy, Spin):  # each of its calls takes time
        runtime.answers["enter"] = [lambda do: runtime.pass_time(0.1) or do()] * 20
    with pytest.raises(AcquireTimeout):
        take(runtime, new(runtime), strategy, timeout_s=1.0)
    assert START_S + 1 <= runtime.time <= START_S + 1.1
    assert queue(runtime) == [HOLDER.id]
    assert "leave" not in runtime.ops(), "who never was in the queue need not leave it"


@pytest.mark.parametrize("strategy", [Spin(), Poll(0.3), Adaptive()])
def test_a_late_copy_of_a_refused_enter_leaves_no_orphan(runtime: Runtime, strategy: Any) -> None:
    """The first try is on its way for long; the engine refuses the second, and the waiter gives up."""
    claim_state = new(runtime)
    late = runtime.engine.enter(LOCK, claim_state.claim, True)
    slow = [lambda do: runtime.pass_time(0.5) or do()] * 9  # each of its calls takes time
    runtime.answers["enter"] = [request_lost, *slow]
    with pytest.raises(AcquireTimeout):
        take(runtime, claim_state, strategy, timeout_s=1.0)
    goes(runtime)()
    assert runtime.ask(late).state is State.TOMBSTONED
    assert queue(runtime) == []


def test_a_late_copy_of_a_try_that_was_refused_leaves_no_orphan(runtime: Runtime) -> None:
    claim_state = new(runtime)
    late = runtime.engine.enter(LOCK, claim_state.claim, True)
    runtime.answers["enter"] = [request_lost]
    assert not drive(lease.try_acquire(runtime.session, claim_state))
    goes(runtime)()
    assert runtime.ask(late).state is State.TOMBSTONED
    assert queue(runtime) == []


def test_a_lease_that_a_late_copy_took_counts_from_the_first_try(runtime: Runtime) -> None:
    """It comes between two asks, so the engine's lease began before the one that finds it."""
    claim_state = new(runtime, ttl_s=1.0)
    late = runtime.engine.enter(LOCK, claim_state.claim, True)
    runtime.answers["enter"] = [request_lost]
    runtime.at(0.1, goes(runtime))
    runtime.at(0.2, lambda: runtime.ask(late))
    take(runtime, claim_state, Poll(0.5))
    (claim,) = runtime.look().claims
    assert claim_state.validity.deadline <= runtime.time + claim.remaining_s


# -- the one that asks a few times, and queues


def test_an_adaptive_waiter_asks_a_few_times_and_then_waits_as_one_that_queues(runtime: Runtime) -> None:
    drive(runtime.session.listen())
    claim_state = new(runtime)
    runtime.at(3.0, goes(runtime))
    take(runtime, claim_state, Adaptive(most_asks=4))
    assert runtime.ops() == ["enter"] * 5
    assert runtime.slept == [0.0] * 4
    assert runtime.time == START_S + 3
    assert runtime.kinds() == ["waiting", "held"]
    assert queue(runtime) == [claim_state.claim.id]


def test_an_adaptive_waiter_takes_what_becomes_free_while_it_asks(runtime: Runtime) -> None:
    claim_state = new(runtime)
    runtime.answers["enter"] = [says(ClaimStatus(State.BUSY))] * 2 + [lambda do: goes(runtime)() and do()]
    take(runtime, claim_state, Adaptive(most_asks=4))
    assert runtime.ops() == ["enter"] * 3
    assert runtime.kinds() == ["held"]


def test_an_adaptive_waiter_stops_asking_when_its_time_for_it_is_over(runtime: Runtime) -> None:
    runtime.answers["enter"] = [lambda do: runtime.pass_time(0.4) or do()] * 100
    runtime.at(5.0, goes(runtime))
    take(runtime, new(runtime), Adaptive(spin_s=1.0, most_asks=1000))
    assert runtime.ops() == ["enter"] * 4 + ["renew"], (
        "three in a second, then it queues; what was said before is asked"
    )


def test_an_adaptive_waiter_without_time_asks_once_and_is_never_in_the_queue(runtime: Runtime) -> None:
    with pytest.raises(AcquireTimeout):
        take(runtime, new(runtime), Adaptive(), timeout_s=0.0)
    assert runtime.ops() == ["enter"]
    assert queue(runtime) == [HOLDER.id]


def test_an_adaptive_waiter_leaves_at_its_timeout(runtime: Runtime) -> None:
    with pytest.raises(AcquireTimeout):
        take(runtime, new(runtime), Adaptive(), timeout_s=2.0)
    assert runtime.time == START_S + 2
    assert runtime.ops()[-1] == "leave"
    assert queue(runtime) == [HOLDER.id]
    assert not runtime.session.claim_states


def test_an_adaptive_waiter_never_goes_before_one_that_queues(runtime: Runtime) -> None:
    runtime.ask(runtime.engine.enter(LOCK, Claim("queued", 1, 600.0), False))
    claim_state = new(runtime)
    runtime.answers["enter"] = [lambda do: goes(runtime)() and do()]  # the lock falls to the other while we ask
    runtime.at(4.0, goes(runtime, "queued"))
    take(runtime, claim_state, Adaptive())
    assert runtime.time == START_S + 4


@pytest.mark.parametrize(
    "wrong",
    [
        lambda: Poll(0),
        lambda: Poll(-1.0),
        lambda: Backoff(0, 1),
        lambda: Backoff(2, 1),
        lambda: Adaptive(0),
        lambda: Adaptive(-1.0),
        lambda: Adaptive(float("nan")),
        lambda: Adaptive(2.0),
        lambda: Adaptive(most_asks=0),
        lambda: Adaptive(most_asks=1.5),  # type: ignore[arg-type]
    ],
)
def test_a_strategy_with_a_bad_pause_is_refused(wrong: Callable[[], Any]) -> None:
    with pytest.raises(Misuse):
        wrong()
