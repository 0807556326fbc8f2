"""The renewer with many leases: the order of renewals, and their cost."""

import heapq
import itertools
import logging
import re
import sys
from collections.abc import Callable, Iterator
from types import FrameType
from typing import Any

import pytest

from holdfast._runtime.threads import drive
from holdfast.core.claim_state import ClaimState
from holdfast.core.locks import lease
from holdfast.core.locks.options import LockSpec
from holdfast.core.renewal import queue, releases, renewer, schedule
from holdfast.core.renewal.log_lines import ClaimWarnings
from holdfast.core.renewal.queue import AT_ONCE, UNANSWERED, RenewalQueue
from holdfast.core.renewal.schedule import RenewalSchedule
from holdfast.engines.memory import MemoryEngine
from holdfast.errors import Unavailable
from holdfast.model import NEVER_S, Turnstile
from tests.support.scripted import START_S, Box, Runtime, reply_lost, unavailable


class Small(MemoryEngine):
    """Renews each claim by a request of its own."""

    def renew(self, items: Any) -> Any:
        for item in items:
            yield from super().renew([item])


@pytest.fixture
def runtime() -> Iterator[Runtime]:
    made = Runtime()
    yield made
    made.close()


def take(runtime: Runtime, *names: str, **options: Any) -> list[ClaimState]:
    taken = []
    for name in names:
        claim_state = lease.new_claim_state(runtime.session, LockSpec(Turnstile("lock", name, 1), **options))
        assert drive(lease.try_acquire(runtime.session, claim_state))
        taken.append(claim_state)
    runtime.calls.clear()
    return taken


def numbered(count: int) -> list[str]:
    return [str(number) for number in range(count)]


# -- which renewals go out together


def test_the_most_urgent_renewal_goes_first_and_has_half_of_its_time() -> None:
    due: RenewalQueue[str] = RenewalQueue(patience_s=5.0)
    for name, deadline in (("long", 40.0), ("short", 1.0), ("middle", 4.0)):
        due.add(name, deadline)
    calls = [due.next_call(0.0) for _ in range(4)]
    assert [call and (call.claims, call.until) for call in calls] == [
        (["short"], 0.5), (["middle"], 2.0), (["long"], 5.0), None
    ]  # fmt: skip


def test_claims_with_about_the_same_time_share_calls_of_bounded_size() -> None:
    due: RenewalQueue[int] = RenewalQueue(patience_s=5.0)
    for number in range(2 * UNANSWERED):
        due.add(number, 30.0 + number / AT_ONCE)
    calls = []
    while call := due.next_call(0.0):
        calls.append(call)
    assert [len(call.claims) for call in calls] == [AT_ONCE] * (UNANSWERED // AT_ONCE)
    assert [claim for call in calls for claim in call.claims] == list(range(UNANSWERED))
    due.add(-1, 2.0)
    urgent = due.next_call(0.0)
    assert urgent is not None
    assert urgent.claims == [-1], "which waits for no call that may take longer than it has time"
    due.over(urgent, 0.5, answered=True)
    assert due.next_call(0.5) is None
    due.over(calls[0], 0.5, answered=True)
    following = due.next_call(0.5)
    assert following is not None
    assert len(following.claims) == AT_ONCE


def test_where_not_all_can_be_kept_those_are_given_up_that_would_end_before_their_answer() -> None:
    due: RenewalQueue[int] = RenewalQueue(patience_s=5.0)
    for _ in range(20):
        due.add(-1, 10.0)
        slow = due.next_call(0.0)
        assert slow is not None
        due.over(slow, 1.0, answered=True)
    for number in range(4 * AT_ONCE):
        due.add(number, 1.0 + 4 * number / AT_ONCE)
    first = due.next_call(1.0)
    assert first is not None
    assert first.claims[0] == pytest.approx(AT_ONCE / 2, abs=2), "which has two seconds left"
    due.over(first, 1.1, answered=True)
    asked = {*first.claims}
    while call := due.next_call(1.1):
        asked.update(call.claims)
        due.over(call, 1.1, answered=True)
    assert asked == set(range(4 * AT_ONCE)), "once there is room, they are tried all the same"


def test_the_first_due_renewal_can_be_read_while_another_thread_takes_it() -> None:
    class Taken(list[Any]):
        """Its only item is taken right after it was seen to be there."""

        def __bool__(self) -> bool:
            self.clear()
            return True

    due: RenewalQueue[str] = RenewalQueue(patience_s=5.0)
    due._due = Taken()
    due.add("x", 1.0)
    assert due.first in ("x", None)


def kept(leases: int, rate: float, stalls: tuple[float, float], turn_s: float = 0.0) -> int:
    """How many leases of 15 s last a minute on an engine that renews ``rate`` a second and once stands still.

    A call also takes three iterations of the client's loop.
    """
    due: RenewalQueue[int] = RenewalQueue(patience_s=5.0)
    deadlines = {claim: 10.0 + 5.0 * claim / leases for claim in range(leases)}
    events: list[tuple[float, int, Any]] = [(5.0 * claim / leases, claim, claim) for claim in range(leases)]
    order = itertools.count(leases)
    free_at = 0.0
    while events and events[0][0] < 60.0:
        now, _, what = heapq.heappop(events)
        if isinstance(what, int):
            due.add(what, deadlines[what])
        else:
            call, answered = what
            due.over(call, now, answered=answered)
            for claim in call.claims:
                if now < deadlines[claim]:
                    deadlines[claim] = call.sent + 14.8 if answered else deadlines[claim]
                    next_at = max(now, call.sent + 5.0) if answered else now + 0.7
                    heapq.heappush(events, (next_at, next(order), claim))
        while call := due.next_call(now):
            begins = max(free_at, now)
            free_at = begins + len(call.claims) / rate
            if begins < stalls[1] and free_at > stalls[0]:
                free_at += stalls[1] - max(begins, stalls[0])
            call.lag_s = turn_s / 2
            answered = (reply_at := free_at + 3 * turn_s) < call.until
            heapq.heappush(events, (reply_at if answered else max(now, call.until), next(order), (call, answered)))
    return sum(deadline > 60.0 for deadline in deadlines.values())


def test_an_engine_that_is_slow_or_stands_still_for_a_while_costs_no_more_leases_than_it_must(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(queue, "AT_ONCE", 25)
    monkeypatch.setattr(queue, "UNANSWERED", 100)
    never = (99.0, 99.0)
    assert kept(3000, rate=600, stalls=never) == 3000
    assert kept(3000, rate=600, stalls=(30.0, 34.0)) == 3000
    assert kept(3000, rate=300, stalls=(30.0, 36.0)) > 1200, "some ended while it stood still"
    assert kept(6000, rate=300, stalls=never) > 3500, "of 4,440 that it could renew"


def test_a_loop_whose_iterations_many_callers_make_long_costs_no_lease(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(queue, "AT_ONCE", 25)
    monkeypatch.setattr(queue, "UNANSWERED", 100)
    assert kept(700, rate=10_000, stalls=(99.0, 99.0), turn_s=0.7) == 700
    monkeypatch.setattr(queue, "HURRY", 1)
    assert kept(700, rate=10_000, stalls=(99.0, 99.0), turn_s=0.7) < 700


# -- what one lease costs the others


def test_leases_that_end_by_themselves_take_no_time_from_the_renewals_of_others(runtime: Runtime) -> None:
    (kept,) = take(runtime, "kept", ttl_s=6.0)
    for step in range(30):
        take(runtime, f"short {step}", ttl_s=1.0, renew=False)
        runtime.pass_time(0.09)
        drive(runtime.session.renewer._round())
        for sent in runtime.calls:
            assert sent.timeout_s >= 1.5, "about half of what the renewed lease has left"
    assert not kept.ended
    assert kept.validity.deadline > START_S + 7


def test_renewals_do_not_wait_for_the_end_of_a_round_whose_pauses_are_long(
    runtime: Runtime, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(schedule, "BATCH_SIZE", 10)
    monkeypatch.setattr(renewer, "BATCH_SIZE", 10)
    claim_states = take(runtime, *numbered(100))
    runtime.pass_time(5.0)
    sleep = runtime.sleep
    monkeypatch.setattr(runtime, "sleep", lambda delay_s: sleep(0.1))
    drive(runtime.session.renewer._round())
    assert runtime.calls[0].at == START_S + 5.0
    assert all(claim_state.validity.deadline > START_S + 19 for claim_state in claim_states)


@pytest.mark.parametrize(("admitted", "lag_s"), [(True, 0.5), (False, 0.0)])
def test_only_a_call_for_holders_notes_how_late_it_began(runtime: Runtime, admitted: bool, lag_s: float) -> None:
    (claim_state,) = take(runtime, "x")
    claim_state.validity.admitted_at = runtime.now() if admitted else NEVER_S
    call = queue.RenewalCall([claim_state], runtime.now(), runtime.now() + 5.0)
    runtime.pass_time(0.5)
    drive(runtime.session.renewer._send(call))
    assert call.lag_s == pytest.approx(lag_s)


def test_an_answer_counts_though_the_others_of_its_call_were_lost(runtime: Runtime) -> None:
    runtime.engine.__class__ = Small
    claim_states = take(runtime, *numbered(4))
    runtime.answers["renew"] = [lambda do: do(), reply_lost, unavailable, reply_lost]
    runtime.pass_time(5.0)
    drive(runtime.session.renewer._round())
    assert [claim_state.unsure for claim_state in claim_states] == [False, True, True, True]
    assert claim_states[0].validity.deadline > START_S + 19


def test_a_lease_that_was_renewed_after_it_was_lost_here_is_given_back(runtime: Runtime) -> None:
    (claim_state,) = take(runtime, "x")

    def late(do: Callable[[], Any]) -> Any:
        runtime.pass_time(claim_state.validity.deadline - runtime.time)
        drive(runtime.session.renewer._round())
        assert claim_state.ended == "lost"
        return do()

    runtime.answers["renew"] = [late]
    runtime.pass_time(5.0)
    drive(runtime.session.renewer._round())
    drive(runtime.session.renewer._round())
    assert "lock:x" not in runtime.engine.queues


def test_a_lock_that_was_given_up_just_before_its_caller_learned_of_it_is_given_back_at_once(runtime: Runtime) -> None:
    session = runtime.session
    claim_state = lease.new_claim_state(session, LockSpec(Turnstile("lock", "x", 1)))
    drive(session.enter(claim_state, nowait=True, give_up_at=NEVER_S))
    session.registry.drop(claim_state)
    session.mark_held(claim_state)
    assert (claim_state.ended, "lock:x" in runtime.engine.queues) == ("lost", True)
    drive(session.renewer._round())
    assert "lock:x" not in runtime.engine.queues


@pytest.mark.parametrize("others", [0, 1])
def test_no_renewal_is_sent_for_a_lease_that_was_released_before_the_call_began(
    runtime: Runtime, monkeypatch: pytest.MonkeyPatch, others: int
) -> None:
    """The release has left no tombstone, so on some engines the renewal could bring the claim back."""
    runtime.engine.__class__ = Small
    released, *held = take(runtime, *numbered(1 + others))
    calls: list[Any] = []
    monkeypatch.setattr(runtime, "spawn", lambda protocol, name: calls.append(protocol))
    runtime.pass_time(5.0)
    drive(runtime.session.renewer._round())
    drive(runtime.session.release(released))
    (call,) = calls
    drive(call)
    assert runtime.ops() == ["leave"] + ["renew"] * others
    assert all(claim_state.validity.deadline > START_S + 19 for claim_state in held)


def test_a_release_that_raises_is_tried_again_after_a_pause(
    runtime: Runtime, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    (claim_state,) = take(runtime, "x")
    with monkeypatch.context() as broken:
        broken.setattr(runtime.engine, "leave", None)
        runtime.session.registry.release_unused(claim_state)
        drive(runtime.session.renewer._round())
    messages = [record.getMessage() for record in caplog.records]
    assert messages == ["a background request to release leases failed, and will be retried"]
    assert runtime.next_round_at() > runtime.time
    runtime.pass_time(1.0)
    drive(runtime.session.renewer._round())
    assert "lock:x" not in runtime.engine.queues


def test_a_client_that_cannot_renew_what_it_has_in_time_takes_nothing_more_and_says_why(
    runtime: Runtime, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(queue, "AT_ONCE", 2)
    monkeypatch.setattr(queue, "UNANSWERED", 4)
    claim_states = take(runtime, *numbered(20), ttl_s=60.0)
    sent: list[Any] = []
    monkeypatch.setattr(runtime, "spawn", lambda protocol, name: sent.append(protocol))  # and none is answered yet
    runtime.pass_time(45.0)
    drive(runtime.session.renewer._round())
    assert len(sent) == 2
    runtime.calls.clear()
    with pytest.raises(Unavailable, match="renewals are late: this client cannot keep up with renewing the 20 locks"):
        take(runtime, "another")
    assert "enter" not in runtime.ops()
    assert len(caplog.records) == 1
    while sent:
        drive(sent.pop(0))
        drive(runtime.session.renewer._round())
    assert not any(claim_state.ended for claim_state in claim_states)
    take(runtime, "another")


# -- the log


def test_a_bad_round_is_one_line_in_the_log(runtime: Runtime, caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING, "holdfast")
    claim_states = take(runtime, *numbered(1200))
    runtime.down = True
    runtime.pass_time(5.0)
    drive(runtime.session.renewer._round())
    assert all(claim_state.unsure for claim_state in claim_states)
    assert [record.getMessage() for record in caplog.records] == [
        "renewal of lock:0, lock:1, lock:2 and 1,197 others failed, retrying: scripted"
    ]
    caplog.clear()
    runtime.pass_time(15.0)
    drive(runtime.session.renewer._round())
    assert {claim_state.ended for claim_state in claim_states} == {"lost"}
    (lost,) = [record.getMessage() for record in caplog.records]
    assert re.match(r"lost lock:\d+ \(token \d+\), lock:\d+ \(token ", lost)
    assert lost.endswith(" and 1,197 others: no renewal succeeded in time")


def test_each_reason_has_a_line_of_its_own_and_a_storm_of_reasons_has_not(caplog: pytest.LogCaptureFixture) -> None:
    now = 0.0
    notices = ClaimWarnings(lambda: now)
    for number in range(10):
        notices.add("lost %s: %s", f"lock:{number}", f"reason {number % 5}")
    notices.write()
    assert [record.getMessage() for record in caplog.records] == [
        "lost lock:0, lock:3, lock:4 and 3 others: reason 0", "lost lock:1, lock:6: reason 1",
        "lost lock:2, lock:7: reason 2",
    ]  # fmt: skip
    notices.add("lost %s: %s", "lock:x", "late")
    notices.write()
    assert len(caplog.records) == 3, "the next lines come a moment later"
    now = notices.due_at
    notices.write()
    assert len(caplog.records) == 4


@pytest.mark.filterwarnings("always::ResourceWarning")
def test_many_handles_that_were_thrown_away_are_one_warning(runtime: Runtime) -> None:
    for claim_state in take(runtime, *numbered(1200)):
        runtime.session.renewer.orphan(claim_state)
    with pytest.warns(ResourceWarning) as warned:
        drive(runtime.session.renewer._release_orphans())
    assert [str(one.message) for one in warned] == [
        (
            "a lease on lock:0 was never released, nor were those on lock:1, lock:2, lock:3 and 1,196 others; holdfast "
            "cleans up such leases at garbage collection, but your code should call release() or use a 'with' block"
        )
    ]


# -- what each step costs


def steps(action: Callable[[], object]) -> int:
    """How many lines of the core an action runs."""
    count = 0

    def trace(frame: FrameType, kind: str, _: object) -> Any:
        nonlocal count
        if "/core/" not in frame.f_code.co_filename:
            return None
        count += kind == "line"
        return trace

    before = sys.gettrace()
    sys.settrace(trace)
    try:
        action()
    finally:
        sys.settrace(before)
    return count


def cost(action: Callable[[Runtime], object], held: int) -> int:
    runtime = Runtime()
    try:
        take(runtime, *numbered(held))
        drive(runtime.session.renewer._round())
        return steps(lambda: action(runtime))
    finally:
        runtime.close()


def take_and_release(runtime: Runtime) -> None:
    for number in range(20):
        (claim_state,) = take(runtime, f"more {number}", ttl_s=15.0 - number / 2)  # each is due before all others
        drive(runtime.session.renewer._round())
        drive(runtime.session.release(claim_state))


def renew_one(runtime: Runtime) -> None:
    runtime.pass_time(1.0)
    take(runtime, "short", ttl_s=3.0)
    for _ in range(2):
        runtime.pass_time(max(0.0, runtime.next_round_at() - runtime.time))
        drive(runtime.session.renewer._round())


@pytest.mark.parametrize("action", [take_and_release, renew_one])
def test_a_step_for_one_lease_costs_no_more_where_many_are_held(action: Callable[[Runtime], object]) -> None:
    assert cost(action, 1000) < 1.5 * cost(action, 100)


def test_a_lock_that_is_taken_again_and_again_wakes_the_renewer_no_more_often_than_one_that_is_held(
    runtime: Runtime,
) -> None:
    box, rounds = runtime.session.renewer._mailbox, 0
    assert isinstance(box, Box)
    for _ in range(300):
        (claim_state,) = take(runtime, "x")
        drive(runtime.session.release(claim_state))
        runtime.pass_time(0.01)
        while box.signals or runtime.time >= runtime.session.renewer._wake_at:
            if box.signals:
                box.signals.popleft()
            drive(runtime.session.renewer._round())
            rounds += 1
    assert rounds <= 3


def renew_all(runtime: Runtime) -> None:
    runtime.pass_time(5.0)
    drive(runtime.session.renewer._round())
    assert runtime.ops()


def close(runtime: Runtime) -> None:
    drive(runtime.session.close())
    assert not runtime.engine.queues


@pytest.mark.parametrize("action", [renew_all, close])
def test_a_step_for_all_leases_costs_each_the_same_however_many_there_are(
    action: Callable[[Runtime], object], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(releases, "BATCH_SIZE", 20)
    assert cost(action, 1600) < 5 * cost(action, 400)


def test_the_agenda_keeps_little_of_what_has_ended(runtime: Runtime) -> None:
    take(runtime, "first", ttl_s=3600.0)
    for number in range(2000):
        (claim_state,) = take(runtime, str(number), ttl_s=3600.0 - number / 10)
        drive(runtime.session.renewer._round())
        drive(runtime.session.release(claim_state))
    assert len(runtime.session.renewer._timetable) < 1500


def test_a_claim_is_in_the_agenda_at_the_moment_that_was_last_said(runtime: Runtime) -> None:
    first, second = take(runtime, "a", "b")
    agenda = RenewalSchedule()
    for due in (START_S + 5.0, START_S + 3.0, START_S + 5.0, START_S + 7.0, START_S + 3.0):
        first.agenda.renew_at = due
        agenda.add([first, second])
    assert agenda.next_at == START_S + 3.0
    assert agenda.take(START_S + 2.9) == []
    assert agenda.take(START_S + 3.0) == [first]
    assert agenda.take(START_S + 4.9) == []
    assert agenda.take(START_S + 9.0) == [second]
    assert agenda.take(START_S + 99.0) == []
