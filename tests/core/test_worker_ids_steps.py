"""The requests and the waits on the way to a worker id."""

import pytest

from holdfast import AcquireTimeout, Misuse, Unavailable, model
from holdfast.core import worker_ids
from holdfast.core.locks.lease import LeaseBase
from holdfast.model import Signal, Turnstile
from tests.support.recipes import late, then
from tests.support.scripted import unavailable
from tests.support.stage import TTL_S, Cancelled


def lock(number):
    return Turnstile("worker", f"w/{number}", 1)


def start(stage, count, timeout_s=0, name="w"):
    return stage.start(worker_ids.acquire(stage.session, LeaseBase, name, count, TTL_S, timeout_s))


@pytest.mark.parametrize(("taken", "looks"), [(0, 8), (8, 16), (16, 20)])
@pytest.mark.parametrize(("scope", "rest_s"), [("process", 0.002), ("fleet", 1)])
def test_only_the_smallest_free_number_is_asked_for_and_then_rests(new_stage, taken, looks, scope, rest_s):
    stage = new_stage(scope=scope)
    for number in range(taken):
        stage.rival(lock(number))
    assert stage.finish(start(stage, 20)).ended_at == rest_s
    assert len(stage.sent("look")) == looks
    assert [(call.args[0], call.args[1].ttl_s) for call in stage.sent("enter")] == [(lock(taken), TTL_S)]


def test_the_loser_of_a_race_takes_the_next_number(stage):
    stage.answers["look"] = [then(lambda: stage.rival(lock(0)))]
    assert stage.finish(start(stage, 2)).result.token == stage.queue(lock(1))[0].token


@pytest.mark.parametrize(("timeout_s", "next_try_at"), [(0, 1), (1.01, 1.01), (None, 1.05)])
def test_the_pause_after_a_lost_race_is_short_and_ends_at_the_timeout(stage, timeout_s, next_try_at):
    stage.answers["look"] = [then(lambda: stage.rival(lock(0)))]
    stage.answers["enter"] = [late(stage, 1)]
    assert stage.finish(start(stage, 2, timeout_s)).result.token == stage.queue(lock(1))[0].token
    assert stage.times("enter") == [0, pytest.approx(next_try_at)]


@pytest.mark.parametrize("timeout_s", [None, 20 * TTL_S])
def test_a_caller_with_time_left_outlasts_replies_that_come_after_the_lease(stage, timeout_s):
    stage.answers["enter"] = [late(stage, TTL_S + 1)] * 10
    assert stage.finish(start(stage, 2, timeout_s)).result.token == stage.queue(lock(0))[0].token


@pytest.mark.parametrize(("timeout_s", "tries"), [(0, 2), (5 * TTL_S, 6)])
def test_such_replies_until_the_timeout_are_an_outage_and_not_a_full_range(stage, timeout_s, tries):
    stage.answers["enter"] = [late(stage, TTL_S + 1)] * 99
    assert stage.finish(start(stage, 1, timeout_s)).outcome[0] is Unavailable
    assert len(stage.sent("enter")) == tries


def test_a_caller_outlasts_such_replies_also_after_another_has_given_up(stage):
    stage.latency_s = 0.01
    stage.answers["enter"] = [late(stage, TTL_S + 1)] * 10
    patient, hurried = start(stage, 2, None), start(stage, 2, 0)
    assert stage.finish(hurried).outcome[0] is Unavailable
    assert stage.finish(patient).result.token == stage.queue(lock(0))[0].token


def test_a_granted_number_that_cannot_be_renewed_is_an_outage(stage):
    stage.answers["enter"] = [late(stage, TTL_S * 0.75)] * 99
    stage.answers["renew"] = [unavailable] * 999
    assert stage.finish(start(stage, 1, None)).outcome[0] is Unavailable
    assert len(stage.sent("enter")) == 1


def test_an_engine_that_grants_nothing_ends_even_a_search_without_timeout(stage):
    stage.answers["enter"] = [unavailable] * 999
    assert stage.finish(start(stage, 1, None)).outcome == (Unavailable, stage.session.patience_s)


def test_a_full_range_is_tried_each_second_and_at_the_timeout(stage):
    stage.rival(lock(0))
    assert stage.finish(start(stage, 1, 2.5)).outcome == (AcquireTimeout, 2.5)
    assert stage.times("look") == [0, 1, 2, 2.5]


@pytest.mark.parametrize("error", [AcquireTimeout, Misuse, Cancelled])
def test_a_loss_a_close_or_an_interrupt_ends_the_rest_without_a_number(new_stage, error):
    stage = new_stage(scope="fleet")
    resting = start(stage, 1)
    if error is Cancelled:
        stage.cancel(resting)
    elif error is Misuse:
        stage.run(stage.session.close())
    else:
        stage.session.deliver(Signal(model.GONE, stage.queue(lock(0))[0].id))
    assert stage.finish(resting).outcome == (error, 0)
    assert not stage.session.claim_states


@pytest.mark.parametrize(("name", "count"), [("", 1), ("w", 0), ("w" * 510, 11)])
def test_wrong_options_are_refused_before_any_request(stage, name, count):
    assert start(stage, count, name=name).outcome == (Misuse, 0)
    assert not stage.calls


def test_a_lost_race_costs_only_a_few_more_looks(stage):
    stage.answers["look"] = [then(lambda: stage.rival(lock(0)))]
    stage.finish(start(stage, 1024))
    assert len(stage.sent("look")) == 2 * worker_ids.FIRST_LOOKS
