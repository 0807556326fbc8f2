"""Who gets a slot when, and which renewals share a call."""

from functools import partial

import pytest

from holdfast.core.renewal import pacer, queue
from holdfast.model import NEVER_S
from tests.support.scripted import START_S
from tests.support.stage import since_start


def slots_of(stage, at_once, *requests):
    """Start requests, each with its duration and its timeout. A task's result is when its request began."""
    slots = pacer.Pacer(stage, stage.session.patience, at_once)

    async def send(takes_s, give_up_at):
        began = since_start(stage.time)
        has_retries = give_up_at > stage.time
        await stage.sleep(takes_s)
        return began if has_retries else (began, "once")

    return slots, [
        stage.start(slots.run(object(), stage.time + timeout_s, partial(send, takes_s)))
        for takes_s, timeout_s in requests
    ]


QUICK = (0.25, NEVER_S)
HANGS = (99, NEVER_S)


@pytest.mark.parametrize(
    ("at_once", "requests", "began"),
    [
        pytest.param(2, [QUICK] * 5, [0, 0, 0.25, 0.25, 0.5], id="in order"),
        pytest.param(
            1, [QUICK] * 30, [slot / 4 for slot in range(30)], id="past the patience while others are answered"
        ),
        pytest.param(1, [HANGS, QUICK, QUICK, QUICK], [0, 1, 1.25, 1.5], id="a slot that hangs lapses"),
        pytest.param(1, [HANGS] * 6, [0, 1, 2, 4, 5, (5, "once")], id="a silent engine"),
        pytest.param(
            1,
            [*[QUICK] * 8, (0, 0.375), QUICK],
            [*(slot / 4 for slot in range(8)), (1.375, "once"), 2],
            id="a second past the timeout",
        ),
        pytest.param(1, [HANGS, HANGS, (0, 1.5)], [0, 1, (1.5, "once")], id="not past the timeout in silence"),
    ],
)
def test_each_request_begins_at_its_slot(stage, at_once, requests, began):
    slots, tasks = slots_of(stage, at_once, *requests)
    assert slots.is_full
    stage.until(200)
    assert [task.result for task in tasks] == began
    assert not slots.under_way


def test_a_slot_lapses_once_many_later_ones_were_answered(stage, monkeypatch):
    monkeypatch.setattr(pacer, "AT_ONCE", 2)
    _, tasks = slots_of(stage, 2, HANGS, *[QUICK] * 4)
    stage.until(2)
    assert [task.result for task in tasks[1:]] == [0, 0.25, 0.5, 0.5]


def test_closing_ends_each_wait_without_a_slot(stage):
    slots, tasks = slots_of(stage, 1, HANGS, QUICK)
    slots.close()
    assert stage.finish(tasks[1]).result == (0, "once")
    assert stage.outcome(slots.take("late", NEVER_S)) == (False, 0.25)


def test_a_slot_that_comes_with_a_cancellation_goes_to_the_next(stage):
    slots, _ = slots_of(stage, 1)
    assert slots.try_take("first")
    second, third = (stage.start(slots.take(key, NEVER_S)) for key in ("second", "third"))
    slots.give_back("first", answered=True)
    stage.cancel(second)
    assert stage.finish(third).outcome == (True, 0)


def renewals(left, *, answer_s=0.0, lag_s=0.0):
    """Return a queue that has learned how long replies take. Each of its leases is the time that it has left."""
    due = queue.RenewalQueue(5.0)
    for _ in range(60):
        due.over(queue.RenewalCall([], START_S - answer_s, START_S, lag_s), START_S, answered=True)
    due.over(queue.RenewalCall([], 0, START_S), START_S, answered=False)
    for left_s in left:
        due.add(left_s, START_S + left_s)
    return due


@pytest.mark.parametrize(
    ("left", "answer_s", "calls"),
    [
        ([4, 5, 6], 0, [([4, 5], 2), ([6], 3)]),
        ([8, 900], 0, [([8, 900], 4)]),
        ([60], 0, [([60], 5)]),
        ([0.01], 0, [([0.01], queue.LEAST_CALL_S)]),
        ([4], 0.75, [([4], 3)]),
        ([4], 3, [([4], 4)]),
    ],
)
def test_leases_that_are_alike_share_a_call_whose_timeout_leaves_time_for_a_retry(left, answer_s, calls):
    due = renewals(left, answer_s=answer_s)
    assert [(call.claims, since_start(call.until)) for call in iter(partial(due.next_call, START_S), None)] == calls


@pytest.mark.parametrize(
    ("left_s", "lag_s", "sizes"), [(4, 0.04, [250] * 4), (4, 0.06, [1000, 500]), (7, 0.06, [250] * 4)]
)
def test_calls_grow_only_if_the_client_is_too_busy_to_renew_all_in_time(left_s, lag_s, sizes):
    due = renewals([left_s] * 1500, answer_s=1, lag_s=lag_s)
    assert [len(call.claims) for call in iter(partial(due.next_call, START_S), None)] == sizes


def test_only_a_more_urgent_lease_passes_the_limit_of_calls():
    due = renewals([])
    for number in range(queue.CALLS + 1):
        due.add("usual", START_S + 8)
        assert bool(due.next_call(START_S)) is (number < queue.CALLS)
    due.add("urgent", START_S + 1)
    assert due.next_call(START_S).claims == ["urgent"]
    due.clear()
    assert (due.first, due.calls) == (None, set())


@pytest.mark.parametrize(
    ("left", "order"), [([1, 3], [1, 3]), ([1, 3, 4, 5], [3, 4, 5, 1]), ([1, 1.25, 1.5, 5], [1.5, 5, 1, 1.25])]
)
def test_in_a_backlog_up_to_half_of_the_leases_go_last_as_hopeless(monkeypatch, left, order):
    monkeypatch.setattr(queue, "AT_ONCE", 2)
    due = renewals(left, answer_s=1)
    assert [lease for call in iter(partial(due.next_call, START_S), None) for lease in call.claims] == order
