"""Each test of `test_turns.py` fails if a bug is planted in the rule that it guards."""

import inspect
import itertools

import pytest

from holdfast.core import session
from holdfast.core.contention import local_waiting, sweeper
from holdfast.core.contention.answers import Answers
from holdfast.core.contention.local_queue import LocalQueue
from holdfast.core.contention.overload import Overload
from holdfast.core.locks import contended, lease, queueing, withdrawal
from holdfast.errors import HoldfastError
from tests.core.contention import test_turns
from tests.support.planting import rewrite

# By the beginning of a test's name: a function, a piece of its source, and what replaces that.
BUGS = {
    "waiters_are_served_in_order": (LocalQueue, "_has_turn_for", "len(turns) > min", "len(turns) >= min"),
    "the_lease_and_the_renewals": (LocalQueue, "remove", "if caller in self.turns:", "if False:"),
    "waiters_time_out_on_time": (withdrawal, "withdraw", "if not local_queue.callers and", "if False and"),
    "the_last_waiter_waits": (withdrawal, "_outwait_leaves", "+ GRACE_S", "+ 3 * GRACE_S"),
    "a_waiter_that_comes_in_an_outage": (LocalQueue, "counts_as_queued", "<= answers.answered_at", "< NEVER_S"),
    "a_turn_that_comes_in_an_outage": (contended, "_enter_until", " and has_grace:", ":"),
    "among_a_few_callers": (local_waiting, "_own_request_fails_at", "+ LEAST_TRY_S", "+ 99"),
    "a_waiter_learns_of_an_outage": (local_waiting, "_unanswered_since", " + _lasts_s(caller)", ""),
    "failed_renewals_of_the_claim_ahead": (Answers, "follow", "if claim_state.unsure:", "if False:"),
    "a_waiter_whose_turn_comes": (contended, "_wait_for_engine", "caller.was_inside and await", "False and await"),
    "newcomers_fail_fast": (sweeper, "_start_probe", "silent_since + REST_S", "silent_since + 99"),
    "short_timeouts_fail_fast": (sweeper, "_start_probe", "if has_newcomer and", "if not local_queue.asking and"),
    "a_caller_that_leaves": (sweeper, "check_taken", " and not is_abandoned", ""),
    "a_thread_that_stands_still": (local_waiting, "_wait_for_answer", "local_queue.give_turn(caller, now())", "pass"),
    "a_burst_that_would_take": (local_waiting, "_wait_for_answer", "first_began + BURST_S", "NEVER_S"),
    "a_waiter_does_not_time_out": (contended, "_enter_until", " and has_grace:", " and False:"),
    "a_waiter_times_out_only": (local_waiting, "_wait_for_answer", "answers.taken_at >= caller", "0 < caller"),
    "waiters_that_came_after": (sweeper, "check_taken", "if is_coming or", "if True or"),
    "a_burst_that_a_slow_engine": (local_waiting, "_wait_for_answer", "waiting >= waiting_before", "True"),
    "a_stream_that_a_slow_engine": (local_waiting, "_wait_for_answer", "waiting >= waiting_before or ", ""),
    "a_claim_that_others_must_see": (contended, "local_queue_of", "must_be_seen or may_be_queued", "must_be_seen"),
    "a_burst_for_a_large": (LocalQueue, "_has_turn_for", "if is_jammed", "if False"),
    "callers_of_a_first_burst": (contended, "_asks_singly", " or must_listen_first(session)", ""),
    "a_newcomer_does_not_overtake": (LocalQueue, "_has_turn_for", "if not caller.was_inside and", "if False and"),
    "one_slow_holder": (Overload, "note_turn", "began >= self._turn_grew_at and ", ""),
    "a_writer_that_waits_for": (LocalQueue, "next_inside", "oldest_timely is self._next_heavy or ", ""),
    "the_first_two_callers": (withdrawal, "withdraw", "if not isinstance(error, HoldfastError):", "if True:"),
    "a_waiter_queues_by_itself": (sweeper, "call", "\n    return False", "\n    return True"),
    "a_cancelled_sweeper": (sweeper, "_run", "await session.undo(claim_state, 0.0)", "pass"),
    "closing_ends_the_waits": (session.Session, "close", "self.local_queues.wake_all()", "pass"),
    "each_waiter_whose_claim": (LocalQueue, "remove", "self.asking.discard(caller)", "pass"),
    "a_waiter_asks_again": (
        contended,
        "_wait_for_engine",
        "has_lost_races_for_taken_lock(claim_state, error)",
        "False",
    ),
    "an_admission_is_checked": (queueing, "_wait_for_admission", "ADMITTED and trusts_signal", "ADMITTED"),
    "a_later_waiter_gets": (local_waiting, "leave", "local_queue.remove(caller, now)", "pass"),
    "readers_get_their_turns": (LocalQueue, "remove", "caller.weight > 1 or self._is_mixed", "False"),
    "only_under_overload": (Overload, "is_late", "left_s < LATE_TURNS * self._turn_s and ", ""),
    "a_waiter_is_taken_to_have": (Overload, "is_late", ">= CANCELLED_TURNS", ">= 1"),
    "timeouts_do_not_overload": (
        local_waiting,
        "leave",
        "len(session.registry.unreleased)",
        "len(session.registry.claim_states)",
    ),
    "a_timeout_shows_an_overload": (Overload, "note_timeout", "self.until = now + COOL_DOWN_S", "pass"),
    "the_metric_follows": (local_waiting, "_wait_inside", "local_queue.count_inside(-1)", "pass"),
    "the_turn_of_a_caller": (LocalQueue, "sweep", "self.remove(caller, now)", "pass"),
    "one_job_of_a_burst": (lease, "acquire", "is_job and await outwait_recovery_delay(session, claim_state)", "False"),
    "a_wait_for_an_own_lease": (
        local_waiting,
        "_wait_inside",
        "if now >= warn_at:",
        "if now >= warn_at and not (warn_at := NEVER_S):",
    ),
    "a_claim_that_expires": (session.Session, "is_usable", "claim.id in self.claim_states and ", ""),
    "a_slow_answer_wakes": (sweeper, "is_silent", "session.patience_s / 2", "SOON_S"),
    "callers_that_come_and_give_up": (
        LocalQueue,
        "remove",
        "self._late.pop(caller.claim_state, None)",
        "self.wake_all()",
    ),
    "a_claim_is_checked_if": (queueing, "wait_in_queue", "has_just_subscribed or not", "not"),
    "a_waiters_patience_counts": (local_waiting, "_unanswered_since", "if answers.has_lost_patience:", "if False:"),
    "a_request_that_was_cut_short": (contended, "_enter_until", " or is_answering:", ":"),
    "a_waiter_that_sleeps_past": (local_waiting, "is_cut_off", "if not is_outage:", "if True:"),
    "a_failed_request_ends": (Answers, "note_failure", "if not was_cut_short:", "if True:"),
}

TESTS = [name.removeprefix("test_") for name in vars(test_turns) if name.startswith("test_")]


def cases_of(test):
    """Return the arguments of each case of a parametrized test."""
    choices = []
    for mark in getattr(test, "pytestmark", []):
        names, rows = mark.args
        choices.append([{names: row} if isinstance(names, str) else dict(zip(names, row, strict=True)) for row in rows])
    return [{name: value for part in parts for name, value in part.items()} for parts in itertools.product(*choices)]


@pytest.mark.parametrize("name", TESTS)
def test_a_planted_bug_is_found(name, new_stage, caplog, monkeypatch):
    (bug,) = [bug for beginning, bug in BUGS.items() if name.startswith(beginning)]
    test = getattr(test_turns, f"test_{name}")
    rewrite(monkeypatch, *bug)
    monkeypatch.setattr(contended, "wait_in_queue", queueing.wait_in_queue)  # it is imported by name

    def fails(case):
        caplog.clear()
        offered = {"stage": new_stage(spare_tokens=""), "new_stage": new_stage, "caplog": caplog, **case}
        try:
            test(**{parameter: offered[parameter] for parameter in inspect.signature(test).parameters})
        except AssertionError, HoldfastError:
            return True
        return False

    assert any(map(fails, cases_of(test)))
