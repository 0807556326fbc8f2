"""Leases in a session: renewals, losses, moves to other processes, and cells."""

import itertools
import logging
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from holdfast import model
from holdfast._runtime.threads import drive
from holdfast.core import cell
from holdfast.core.claim_state import ClaimState, trusted_s
from holdfast.core.groups.group import group_turnstile, watch
from holdfast.core.locks import detaching, lease
from holdfast.core.locks.options import LockSpec
from holdfast.core.renewal import log_lines, releases
from holdfast.engines.memory import MemoryEngine
from holdfast.errors import LeaseLost, Misuse, StaleToken
from holdfast.model import Change, Claim, Turnstile
from holdfast.sync import Lease
from tests.support.scripted import LOCK, START_S, Box, Runtime, reply_lost, request_lost, unavailable

TTL_S = 15.0
TRUSTED_S = trusted_s(TTL_S)


@pytest.fixture
def runtime() -> Iterator[Runtime]:
    made = Runtime()
    yield made
    made.close()


def held(runtime: Runtime, turnstile: Turnstile = LOCK, **options: Any) -> tuple[ClaimState, Lease]:
    claim_state = lease.new_claim_state(runtime.session, LockSpec(turnstile, **options))
    handle = Lease(runtime.session, claim_state)
    assert drive(lease.try_acquire(runtime.session, claim_state))
    runtime.calls.clear()
    runtime.events.clear()
    return claim_state, handle


def rounds(runtime: Runtime, until_s: float) -> None:
    """A round of the renewer whenever it asks for one."""
    until = START_S + until_s
    while (at := max(runtime.next_round_at(), runtime.time + 0.001)) <= until:
        runtime.pass_time(at - runtime.time)
        drive(runtime.session.renewer._round())
    runtime.pass_time(until - runtime.time)


# -- renewals


def test_a_lease_is_renewed_at_a_third_of_its_length_from_when_it_was_asked_for(runtime: Runtime) -> None:
    claim_state, _ = held(runtime)
    rounds(runtime, 31)
    assert [round(sent.at - START_S, 1) for sent in runtime.calls] == [5.0, 10.0, 15.0, 20.0, 25.0, 30.0]
    assert {sent.op for sent in runtime.calls} == {"renew"}
    assert claim_state.validity.deadline == runtime.calls[-1].at + TRUSTED_S
    assert set(runtime.kinds()) == {"renewed"}


def test_a_release_raises_lease_lost_while_the_loss_is_still_being_logged(runtime: Runtime) -> None:
    """What is logged may be slow, and its holder is another thread."""
    _, handle = held(runtime)
    heard: list[BaseException] = []

    class Holder(logging.Handler):
        def emit(self, record: logging.LogRecord) -> None:
            with pytest.raises(LeaseLost) as lost:
                handle.release()
            heard.append(lost.value)

    log_lines.log.addHandler(holder := Holder())
    try:
        runtime.pass_time(TTL_S)
        drive(runtime.session.renewer._round())
    finally:
        log_lines.log.removeHandler(holder)
    assert len(heard) == 1


def test_a_waiters_failed_renewal_is_not_repeated_for_a_lease_without_renewals(runtime: Runtime) -> None:
    other = Claim("other", 1, TTL_S)
    runtime.ask(runtime.engine.enter(LOCK, other, False))
    claim_state = lease.new_claim_state(runtime.session, LockSpec(LOCK, renew=False))
    drive(runtime.session.enter(claim_state, nowait=False))

    def admitted_meanwhile(do: Any) -> Any:
        runtime.ask(runtime.engine.leave(LOCK, other.id, False))
        runtime.session.mark_held(claim_state)
        return request_lost(do)

    runtime.answers["renew"] = [admitted_meanwhile]
    rounds(runtime, TTL_S)
    assert (claim_state.admitted, claim_state.ended) == (True, "lost")


def test_many_leases_are_renewed_in_one_call(runtime: Runtime) -> None:
    """Taken within a twelfth of the lease's length of each other."""
    many = []
    for number in range(50):
        runtime.pass_time(0.02)
        many.append(held(runtime, Turnstile("lock", str(number), 1)))
    rounds(runtime, 30)
    assert len(runtime.ops()) <= 6
    assert all(handle.state == "HELD" for _, handle in many)


def test_clients_that_began_together_renew_apart_and_each_renews_its_leases_together(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    firsts: list[float] = []
    for draw in (0.0, 0.25, 0.5, 0.75, 1.0):
        monkeypatch.setattr(Runtime, "random", lambda self, draw=draw: draw)
        runtime = Runtime()
        for number in range(20):
            held(runtime, Turnstile("lock", str(number), 1))
        rounds(runtime, 31)
        times = [sent.at - START_S for sent in runtime.calls]
        firsts.append(times[0])
        assert all(0.9 * 5.0 <= after - before <= 1.1 * 5.0 for before, after in itertools.pairwise([0.0, *times]))
        assert len(times) == 31 // times[0], "all twenty in one call"
        runtime.close()
    assert firsts == [pytest.approx(at) for at in (4.5, 4.75, 5.0, 5.25, 5.5)]


def test_one_failed_renewal_makes_a_lease_unsure_and_the_next_one_sure_again(runtime: Runtime) -> None:
    _, handle = held(runtime)
    strict = Lease(runtime.session, handle._claim_state, "raise")
    runtime.answers["renew"] = [unavailable]
    runtime.pass_time(5.0)
    drive(runtime.session.renewer._round())
    assert handle.state == "UNSURE"
    assert handle.is_held
    handle.ensure_held()
    with pytest.raises(LeaseLost, match="may be lost soon"):
        strict.ensure_held()
    rounds(runtime, 7)
    assert handle.state == "HELD"
    strict.ensure_held()
    assert runtime.kinds() == ["unsure", "renewed"]


def test_a_lease_without_an_engine_is_tried_again_and_again_and_lost_once_at_its_deadline(runtime: Runtime) -> None:
    claim_state, handle = held(runtime)
    told: list[float] = []
    handle.on_lost(lambda: told.append(runtime.time))
    runtime.down = True
    rounds(runtime, TRUSTED_S - 0.01)
    assert handle.state == "UNSURE"
    assert len(runtime.ops()) >= 7
    rounds(runtime, 30)
    assert handle.state == "LOST"
    assert handle.remaining_s == 0
    assert [at - START_S for at in told] == [pytest.approx(TRUSTED_S, abs=0.1)]
    assert runtime.kinds() == ["unsure", "lost"]
    assert isinstance(claim_state.mailbox, Box)
    assert claim_state.mailbox.signals.pop().kind == model.LOST
    assert runtime.look().claims == ()


def test_a_lease_is_lost_at_its_deadline_even_before_the_renewer_says_so(runtime: Runtime) -> None:
    _, handle = held(runtime)
    runtime.pass_time(TRUSTED_S)
    assert handle.state == "LOST"
    assert not handle.is_held
    with pytest.raises(LeaseLost, match="it expired"):
        handle.ensure_held()


def test_no_renewal_may_take_the_time_that_the_first_lease_to_end_has_left(runtime: Runtime) -> None:
    held(runtime, Turnstile("lock", "long", 1), ttl_s=60.0)
    claim_state, _ = held(runtime, ttl_s=3.0)
    runtime.answers["renew"] = [unavailable] * 100
    rounds(runtime, 2.9)
    assert len(runtime.calls) > 3
    for sent in runtime.calls:
        assert 0.05 <= sent.timeout_s <= max(0.05, claim_state.validity.deadline - sent.at)


def test_the_engines_word_ends_a_lease_at_once(runtime: Runtime) -> None:
    claim_state, handle = held(runtime)
    other, _ = held(runtime, Turnstile("lock", "other", 1))
    runtime.ask(runtime.engine.leave(LOCK, claim_state.claim.id, True))
    rounds(runtime, 5.5)
    assert handle.state == "LOST"
    with pytest.raises(LeaseLost, match="memory no longer has a record of the lease"):
        drive(runtime.session.release(claim_state))
    assert not other.ended, "and no other"


def test_a_part_of_the_leases_that_could_not_be_renewed_is_unsure_and_the_rest_is_not(runtime: Runtime) -> None:
    claim_states = [held(runtime, Turnstile("lock", str(n), 1))[0] for n in range(4)]

    class Batches(MemoryEngine):
        def renew(self, items: Any) -> Any:
            for item in items:
                yield from super().renew([item])

    runtime.engine.__class__ = Batches
    runtime.answers["renew"] = [unavailable, lambda do: do(), unavailable]
    runtime.pass_time(5.0)
    drive(runtime.session.renewer._round())
    assert [claim_state.unsure for claim_state in claim_states] == [True, False, True, False]
    assert [claim_state.claim.id in runtime.session.claim_states for claim_state in claim_states] == [True] * 4


def test_max_hold_ends_a_lease_that_could_be_renewed_and_gives_it_back(runtime: Runtime) -> None:
    _, handle = held(runtime, max_hold_s=12.0)
    rounds(runtime, 12.5)
    assert handle.state == "LOST"
    assert not runtime.look().claims
    with pytest.raises(LeaseLost, match="max_hold_s=12"):
        handle.ensure_held()


def test_a_callback_for_the_loss_is_called_once_however_late_it_was_given(runtime: Runtime) -> None:
    claim_state, handle = held(runtime)
    told: list[str] = []
    handle.on_lost(lambda: told.append("early"))
    runtime.session.registry.lose(claim_state, "scripted")
    handle.on_lost(lambda: told.append("late"))
    runtime.session.registry.lose(claim_state, "again")
    assert told == ["early", "late"]


def test_waiting_for_a_loss_leaves_nothing_behind(runtime: Runtime) -> None:
    claim_state, _ = held(runtime)
    for _ in range(100):
        assert drive(lease.wait_lost(runtime.session, claim_state, 0.01)) is False
    assert claim_state.watchers == []
    runtime.at(1.0, lambda: runtime.session.registry.lose(claim_state, "scripted"))
    assert drive(lease.wait_lost(runtime.session, claim_state, None)) is True


def test_others_waiting_is_told_once(runtime: Runtime) -> None:
    claim_state, handle = held(runtime)
    drive(runtime.session.listen())
    for number in range(3):
        runtime.ask(runtime.engine.enter(LOCK, Claim(str(number), 1, 60.0), False))
    rounds(runtime, 11)
    assert handle.wanted
    assert claim_state.footprint.wanted
    assert runtime.kinds().count("wanted") == 1


# -- lost handles, closing


@pytest.mark.filterwarnings("ignore::ResourceWarning")
def test_a_lease_whose_handle_is_collected_is_given_back_in_the_next_round(runtime: Runtime) -> None:
    held(runtime)
    drive(runtime.session.renewer._release_orphans())
    drive(runtime.session.renewer._round())
    assert not runtime.look().claims


def test_a_kept_lease_whose_release_fails_does_not_make_the_renewer_spin(runtime: Runtime) -> None:
    claim_state, _ = held(runtime)
    claim_state.agenda.release_at = runtime.time
    runtime.pass_time(1.0)
    runtime.down = True
    drive(runtime.session.release(claim_state))
    drive(runtime.session.renewer._round())
    assert runtime.session.registry.unreleased
    assert runtime.next_round_at() > runtime.time


def test_closing_gives_up_on_an_engine_that_is_away(runtime: Runtime) -> None:
    held(runtime)
    runtime.down = True
    drive(runtime.session.close())
    assert runtime.time <= START_S + 1.1


def test_closing_gives_all_back_however_long_an_engine_that_answers_takes(
    runtime: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    def slowly(do: Callable[[], Any]) -> Any:
        runtime.pass_time(0.6)
        return do()

    monkeypatch.setattr(releases, "BATCH_SIZE", 1)
    locks = [Turnstile("lock", name, 1) for name in "abcd"]
    handles = [held(runtime, lock)[1] for lock in locks]
    runtime.answers["leave"] = [slowly] * len(handles)
    drive(runtime.session.close())
    assert not any(runtime.look(lock).claims for lock in locks)


def test_a_watch_that_could_not_begin_begins_later(runtime: Runtime) -> None:
    turnstile = group_turnstile(runtime.engine.capabilities, "g")
    members = watch(runtime.session, turnstile)
    listen, runtime.listen = runtime.listen, failing  # type: ignore[method-assign]
    with pytest.raises(ConnectionError):
        drive(members.look())
    runtime.listen = listen  # type: ignore[method-assign]
    assert drive(members.look()) == []
    runtime.at(1.0, lambda: runtime.ask(runtime.engine.enter(turnstile, Claim("a", 0, 60.0), False)))
    assert drive(runtime.session.runtime.wait_signal(members.mailbox, runtime.time + 2.0))
    assert runtime.time < START_S + 10


async def failing(*args: Any) -> bool:
    return unavailable(lambda: None)  # type: ignore[no-any-return]


# -- to another process and back


def attached(runtime: Runtime, text: str) -> ClaimState:
    detached = detaching.parse(runtime.session, text)
    drive(detaching.attach(runtime.session, detached))
    return detached.claim_state


def test_a_detached_lease_is_kept_by_nobody_until_it_is_attached(runtime: Runtime) -> None:
    claim_state, handle = held(runtime)
    text = handle.detach()
    assert handle.state == "RELEASED"
    assert not runtime.session.claim_states
    runtime.pass_time(10.0)
    again = attached(runtime, text)
    assert (again.token, again.claim.id) == (claim_state.token, claim_state.claim.id)
    assert again.validity.deadline == START_S + 10 + TRUSTED_S
    rounds(runtime, 60)
    drive(runtime.session.release(again))
    assert not runtime.look().claims


def test_a_detached_lease_that_ended_cannot_be_attached(runtime: Runtime) -> None:
    text = held(runtime)[1].detach()
    runtime.pass_time(15.0)
    with pytest.raises(LeaseLost):
        attached(runtime, text)
    assert not runtime.session.claim_states


def test_a_lost_lease_cannot_be_detached(runtime: Runtime) -> None:
    claim_state, handle = held(runtime)
    runtime.ask(runtime.engine.leave(LOCK, claim_state.claim.id, True))
    with pytest.raises(LeaseLost, match="no longer has a record"):
        handle.detach()
    assert handle.state == "LOST"
    with pytest.raises(LeaseLost):
        handle.detach()


def test_a_lease_that_could_not_be_detached_stays_ours_with_its_signals(runtime: Runtime) -> None:
    claim_state, handle = held(runtime)
    runtime.answers["renew"] = [reply_lost] + [unavailable] * 50
    with pytest.raises(ConnectionError):
        handle.detach()
    assert handle.state == "HELD"
    runtime.answers["renew"] = []
    rounds(runtime, 12)
    assert runtime.engine.queues[LOCK.address].claims[claim_state.claim.id].claim.inbox == runtime.inbox


def test_an_attached_lease_whose_release_is_interrupted_is_given_back(runtime: Runtime) -> None:
    claim_state = attached(runtime, held(runtime)[1].detach())

    def interrupts(do: Any) -> Any:
        raise KeyboardInterrupt

    runtime.answers["leave"] = [interrupts]
    with pytest.raises(KeyboardInterrupt):
        drive(runtime.session.release(claim_state))
    assert not runtime.look().claims


# -- cells


def test_an_open_that_is_sent_again_is_the_same_opening(runtime: Runtime) -> None:
    claim_state, _ = held(runtime)
    runtime.answers["open"] = [reply_lost, request_lost]
    opening = drive(cell.open_cell(runtime.session, "c", claim_state))
    assert opening.version == 1
    assert drive(cell.open_cell(runtime.session, "c", claim_state)).version == 2


def test_a_put_that_is_sent_again_lands_once(runtime: Runtime) -> None:
    claim_state, _ = held(runtime)
    opening = drive(cell.open_cell(runtime.session, "c", claim_state))
    runtime.answers["put"] = [reply_lost, reply_lost, unavailable]
    assert drive(cell.put(runtime.session, opening, b"one", [Change("k", b"v", create=True)])) == (True,)
    assert (opening.version, opening.value) == (2, b"one")
    assert drive(cell.put(runtime.session, opening, b"two", [Change("k", b"w", create=True)])) == (False,)
    assert drive(cell.read_own(runtime.session, opening, None)).entries == {"k": b"v"}


def test_an_earlier_holder_and_an_earlier_opening_are_refused(runtime: Runtime) -> None:
    first, _ = held(runtime)
    opening = drive(cell.open_cell(runtime.session, "c", first))
    reopened = drive(cell.open_cell(runtime.session, "c", first))
    with pytest.raises(StaleToken, match="opened again"):
        drive(cell.put(runtime.session, opening, b"x", []))
    drive(runtime.session.release(first))
    second, _ = held(runtime)
    drive(cell.open_cell(runtime.session, "c", second))
    for stale in (
        lambda: cell.put(runtime.session, reopened, b"x", []),
        lambda: cell.read_own(runtime.session, reopened, []),
    ):
        with pytest.raises(
            StaleToken, match=f"with fencing token {second.token}; this lease has the token {first.token}"
        ):
            drive(stale())
    assert drive(cell.read(runtime.session, "c", None)).value is None


def test_a_paused_holder_is_refused_even_if_nobody_told_it(runtime: Runtime) -> None:
    """It opens after the next holder did, its own clock standing still."""
    first, _ = held(runtime)
    runtime.ask(runtime.engine.leave(LOCK, first.claim.id, False))
    second, _ = held(runtime)
    drive(cell.open_cell(runtime.session, "c", second))
    with pytest.raises(StaleToken):
        drive(cell.open_cell(runtime.session, "c", first))


def test_a_cell_is_not_opened_under_a_lease_that_ended_or_is_shared(runtime: Runtime) -> None:
    claim_state, _ = held(runtime)
    drive(runtime.session.release(claim_state))
    with pytest.raises(LeaseLost):
        drive(cell.open_cell(runtime.session, "c", claim_state))
    shared, _ = held(runtime, Turnstile("semaphore", "s", 2))
    with pytest.raises(Misuse, match="exclusive"):
        drive(cell.open_cell(runtime.session, "c", shared))
    assert "open" not in runtime.ops()
