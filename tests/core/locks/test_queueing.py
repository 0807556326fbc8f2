"""A waiter in the engine's queue: which deadline ends which step, and what it does while it sleeps."""

import pytest

from holdfast import model
from holdfast.contract import LostRacesUnwritten
from holdfast.core import claim_layers
from holdfast.core.locks import queueing
from holdfast.core.ownership.own_waits import OwnWaits
from holdfast.errors import AcquireTimeout, Unavailable
from holdfast.model import Signal
from tests.support.scripted import START_S, done, unavailable
from tests.support.stage import TTL_S, fails, named, since_start


def down_until(stage, seconds):
    """Return answers that fail until so many seconds after the start."""
    return [lambda do: unavailable(do) if stage.time < START_S + seconds else do()] * 99


def wait_in_queue(stage, claim_state, *, timeout_s, enter_s):
    return stage.start(queueing.wait_in_queue(stage.session, claim_state, START_S + timeout_s, START_S + enter_s))


@pytest.mark.parametrize("enter_s", [1, 11])
def test_a_queued_caller_times_out_at_its_own_deadline_whatever_time_it_had_to_enter(stage, enter_s):
    stage.rival()
    task = wait_in_queue(stage, stage.claim(), timeout_s=10, enter_s=enter_s)
    assert stage.finish(task).outcome == (AcquireTimeout, 10)


@pytest.mark.parametrize("failing", ["listen", "renew"])
def test_a_queued_caller_outlasts_an_outage_beyond_its_time_to_enter(stage, failing):
    stage.rival()
    stage.answers[failing] = down_until(stage, 2)
    task = wait_in_queue(stage, stage.claim(), timeout_s=10, enter_s=1)
    stage.until(6)
    stage.remove()
    assert stage.finish(task).outcome == (None, 6)


def test_a_caller_that_has_lost_its_place_may_enter_again_until_its_own_deadline(stage):
    stage.rival()
    claim_state = stage.claim()
    task = wait_in_queue(stage, claim_state, timeout_s=10, enter_s=1)
    stage.until(2)
    stage.answers["enter"] = down_until(stage, 5)
    stage.remove(claim_state.claim.id)
    stage.until(8)
    assert len(stage.sent("enter")) > 2, "no enter has met the outage"
    stage.remove()
    assert stage.finish(task).outcome == (None, 8)


def test_fail_fast_wakes_a_queued_caller_that_cannot_outlast_a_recovery_delay(stage):
    stage.session.outages.fail_fast_s = 1
    stage.continuity.lost("restart")
    assert stage.finish(stage.acquire(timeout_s=10)).outcome == (AcquireTimeout, 1)


def test_fail_fast_does_not_wake_a_caller_that_no_recovery_delay_holds_back(stage):
    stage.session.outages.fail_fast_s = 1
    stage.rival()
    stage.continuity.lost("restart")
    assert stage.finish(stage.acquire(timeout_s=10, heeds_delay=False)).outcome == (AcquireTimeout, 10)


def test_a_subscription_before_the_enter_ends_with_the_time_to_enter(stage):
    for name in range(queueing.MANY_CLAIMS):
        stage.hold(named(name))
    stage.down = True
    task = wait_in_queue(stage, stage.claim(), timeout_s=10, enter_s=1)
    assert stage.finish(task).outcome == (Unavailable, 1)


def test_a_signal_does_not_admit_a_waiter_whose_lease_is_nearly_over(stage):
    stage.run(stage.session.listen())
    stage.rival()
    stage.answers["renew"] = down_until(stage, 9)
    claim_state = stage.claim()
    task = wait_in_queue(stage, claim_state, timeout_s=60, enter_s=60)
    stage.until(8.5)
    stage.remove()
    assert stage.finish(task).error is None
    assert claim_state.validity.deadline - stage.now() > TTL_S / 3


def test_a_woken_waiter_waits_for_a_slow_reply_to_its_check(stage):
    stage.rival()
    task = stage.acquire()
    stage.hears = False
    stage.latency_s = 1
    stage.remove()
    task.claim_state.mailbox.post(Signal(model.NUDGE))
    assert stage.finish(task).outcome == (None, 1)


def test_a_waiter_whose_check_only_loses_races_enters_again_after_its_patience(stage):
    stage.run(stage.session.listen())
    stage.hears = False
    stage.rival()
    task = stage.acquire()
    stage.answers["renew"] = [fails(LostRacesUnwritten("raced"))] * 99
    stage.remove()
    task.claim_state.mailbox.post(Signal(model.NUDGE))
    assert stage.finish(task).outcome == (None, 5)


def test_a_waiter_for_a_rate_limit_outlasts_an_outage_of_its_whole_period(stage):
    stage.rival()
    permit = stage.claim(ttl_s=30)
    claim_layers.wait_with(permit, TTL_S)
    task = wait_in_queue(stage, permit, timeout_s=99, enter_s=99)
    stage.down = True
    permit.mailbox.post(Signal(model.NUDGE))
    assert stage.finish(task).outcome == (Unavailable, 30 + 5)


def test_a_waiter_asks_again_if_its_signals_have_only_just_begun_to_flow_again(stage):
    stage.run(stage.session.listen())
    stage.engine.inboxes.clear()
    stage.rival()

    def subscribe_after_the_release(do):
        stage.remove()
        return done(do)

    stage.answers["listen"] = [subscribe_after_the_release]
    assert stage.finish(stage.acquire()).outcome == (None, 0)


class Liveness:
    """Stands for ``liveness_dir`` in a process that may start no thread before ``threads_at``."""

    loop = None

    def __init__(self, stage, *, rival_dies_at=999, threads_at=999):
        self.stage = stage
        self.rival_dies_at = rival_dies_at
        self.threads_at = threads_at
        self.looks = []
        self.deadlines = set()
        stage.session.set_liveness(self)

    async def start(self, give_up_at):
        now = since_start(self.stage.time)
        self.looks.append(now)
        self.deadlines.add(since_start(give_up_at))
        if now >= self.rival_dies_at:
            self.stage.remove()
        if now >= self.threads_at:
            self.loop = object()

    def note(self, claim_id, turnstile):
        pass

    def forget(self, claim_id):
        pass


def test_a_waiter_without_threads_finds_a_dead_holder_by_itself(stage):
    liveness = Liveness(stage, rival_dies_at=0.5)
    stage.rival()
    assert stage.finish(stage.acquire(timeout_s=3)).outcome == (None, 0.6)
    assert liveness.looks == [0, 0.2, 0.4, 0.6]
    assert liveness.deadlines == {3}


@pytest.mark.parametrize(
    ("timeout_s", "threads_at", "looks"), [(0.5, 999, [0, 0.2, 0.4]), (0.2, 999, [0]), (3, 0.1, [0, 0.2]), (3, 0, [0])]
)
def test_a_waiter_looks_for_the_dead_only_until_its_timeout_or_until_a_thread_does(stage, timeout_s, threads_at, looks):
    liveness = Liveness(stage, threads_at=threads_at)
    stage.rival()
    assert stage.finish(stage.acquire(timeout_s=timeout_s)).outcome == (AcquireTimeout, timeout_s)
    assert liveness.looks == looks


def test_a_waiter_without_threads_is_warned_of_its_own_process_only_after_some_seconds(new_stage, caplog):
    earlier = new_stage()
    earlier.hold()
    stage = new_stage()
    earlier.now = stage.now = stage.now  # the clients of one process have the very same clock
    stage.engine.identity = earlier.engine.identity
    stage.session.own_waits = OwnWaits(stage.session)
    Liveness(stage)
    stage.rival()
    stage.acquire(timeout_s=60)
    stage.until(4.5)
    assert not caplog.messages
    stage.until(5.5)
    assert caplog.text.count("an earlier client") == 1
