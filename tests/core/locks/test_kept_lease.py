"""When a sticky lock reuses, renews and gives up its lease."""

import pytest

from holdfast.core import claim_layers
from holdfast.core.locks import contended, options, sticky
from holdfast.core.locks import lease as leases
from holdfast.core.locks.kept_lease import StickyUse
from holdfast.errors import AcquireTimeout, LeaseLost, Unavailable
from tests.support.scripted import START_S, Box
from tests.support.stage import TTL_S, Cancelled, fails, named


class Sticky:
    def __init__(self, stage):
        self.stage = stage
        self.kept = sticky.StickyLeases(stage.session)

    def spec(self, name="x", **settings):
        return options.mutex(self.stage.engine.capabilities, name, {"sticky": True, "ttl_s": TTL_S, **settings})

    def ask(self, name="x", *, timeout_s=None, waits=True, is_quick=True, **settings):
        async def acquire():
            spec = self.spec(name, **settings)
            use = StickyUse()
            is_reused = is_quick and self.kept.reuse(use, spec)
            return use if is_reused or await self.kept.acquire(use, spec, timeout_s, waits=waits) else None

        return self.stage.start(acquire())

    def use(self, name="x", **settings):
        return self.stage.finish(self.ask(name, **settings)).result

    def end(self, use):
        if claim_state := use.kept_lease.end_use(use):
            self.stage.release(claim_state)


@pytest.fixture
def lock(stage):
    return Sticky(stage)


BOTH_PATHS = pytest.mark.parametrize("is_quick", [True, False])


@BOTH_PATHS
def test_each_use_has_its_own_limit_users_callbacks_and_events(stage, lock, is_quick):
    for at in (0, 3):
        stage.until(at)
        use = lock.use(max_hold_s=2, is_quick=is_quick)
        held = use.claim_state
        assert held.users is use.users
        assert held.context is not None
        use.on_lost.append(pytest.fail)
        watcher = Box()
        use.watchers.append(watcher)
        lock.end(use)
        lock.end(use)
        use.on_lost.append(pytest.fail)
        assert held.users is not use.users
        assert (held.context, held.reporter, held.on_lost, len(watcher.signals)) == (None, None, [], 1)
        assert use.ended == use.released_copy().ended == "released"
    stage.until(5)
    use = lock.use(max_hold_s=2, is_quick=is_quick)
    stage.until(9)
    assert stage.events == [("held", 0), ("released", 0), ("held", 3), ("released", 3), ("held", 5), ("lost", 7)]
    assert (stage.times("enter"), stage.times("renew")) == ([0], [0, 4])
    assert not lock.kept._kept
    with pytest.raises(LeaseLost):
        lock.end(use)


@pytest.mark.parametrize(
    ("batch_s", "ended_at", "left_at"), [(None, 0, 1), (None, 2, 2), (5, 0, 6), (5, 2, 6), (5, 6, 6), (5, 7, 7)]
)
def test_a_wanted_lease_goes_when_its_batch_and_its_use_are_over(stage, lock, batch_s, ended_at, left_at):
    use = lock.use(batch_s=batch_s)
    for at in range(9):
        stage.until(at)
        if at == 1:
            stage.rival()
        if at == ended_at:
            lock.end(use)
            assert bool(stage.sent("leave")) is (ended_at == left_at)
    assert stage.times("leave") == [left_at]
    assert not lock.kept._kept


@BOTH_PATHS
@pytest.mark.parametrize(("at", "ops"), [(1.75, []), (2, ["leave", "enter"])])
def test_no_use_begins_after_the_batch_and_none_is_cut_short_by_its_end(stage, lock, is_quick, at, ops):
    lock.end(lock.use(batch_s=2))
    stage.rival()
    stage.until(1)
    stage.calls.clear()
    stage.time = START_S + at
    lock.ask(batch_s=2, is_quick=is_quick)
    stage.until(3)
    assert stage.ops() == ops


@BOTH_PATHS
@pytest.mark.parametrize(
    ("at", "before", "after"),
    [(0.5, [], []), (1, [], ["renew"]), (7.75, [], ["renew"]), (8, ["renew"], []), (13, ["renew", "enter"], [])],
)
def test_an_unrenewed_lease_is_refreshed_beside_its_use_or_near_its_end_before_it(
    stage, lock, is_quick, at, before, after
):
    lock.end(lock.use(renew=False))
    stage.calls.clear()
    stage.time += at
    use = lock.use(renew=False, is_quick=is_quick, timeout_s=2)
    assert [(call.op, call.give_up_at) for call in stage.calls] == [(op, at + 2) for op in before]
    lock.end(use)
    stage.until(at)
    assert stage.ops() == before + after


def test_a_renewal_before_a_use_begins_no_new_batch(stage, lock):
    lock.end(lock.use(renew=False, batch_s=10))
    stage.rival()
    stage.until(9)
    lock.end(lock.use(renew=False, batch_s=10))
    stage.until(15)
    assert stage.times("leave") == [10]


def test_other_options_get_a_new_lease_which_is_then_kept_like_the_first(stage, lock):
    for at, payload in enumerate((b"a", b"a", b"b", b"b")):
        stage.until(at)
        lock.end(lock.use(payload=payload))
    assert stage.times("enter") == stage.times("renew") == [0, 2]


def test_the_turn_passes_in_order_and_skips_those_that_have_given_up(stage, lock):
    first = lock.use()
    refused, hasty, cancelled, last = lock.ask(waits=False), lock.ask(timeout_s=1), lock.ask(), lock.ask()
    stage.until(2)
    lock.end(first)
    stage.cancel(cancelled)
    assert stage.finish(last).result.claim_state is first.claim_state
    assert (refused.outcome, hasty.outcome, last.ended_at) == ((None, 0), (AcquireTimeout, 1), 2)
    assert [stage.told(kind) for kind in ("refused", "waiting", "gave_up")] == [[0], [0] * 3, [1, 2]]


@pytest.mark.parametrize("has_passed", [False, True])
def test_after_a_loss_the_next_user_gets_a_new_lease_at_once(stage, lock, has_passed):
    first = lock.use()
    second, third = lock.ask(), lock.ask()
    if has_passed:
        lock.end(first)
    stage.registry.revoke(first.claim_state, "evicted")
    stage.until(0)
    assert second.result.token > first.token
    assert not third.done()


@pytest.mark.parametrize(("waits", "outcome"), [(True, (AcquireTimeout, 1)), (False, (None, 0))])
def test_a_failed_attempt_keeps_nothing(stage, lock, waits, outcome):
    stage.rival()
    assert stage.finish(lock.ask(timeout_s=1, waits=waits)).outcome == outcome
    assert not lock.kept._kept
    stage.assert_tidy()


def test_each_lease_beyond_the_limit_displaces_the_oldest_unused_one(stage, lock, monkeypatch):
    monkeypatch.setattr(sticky, "MOST_KEPT", 4)
    lock.use("a")
    for name in "bcdef":
        lock.end(lock.use(name))
    stage.until(0)
    assert [name for name in "abcdef" if stage.queue(named(name))] == [*"adef"]


def test_a_kept_lease_asks_whether_it_is_wanted_after_signals_were_lost(stage, lock):
    lock.end(lock.use())
    lock.end(lock.use("unrenewed", renew=False))
    stage.until(1)
    stage.hears = False
    stage.rival()
    stage.lose_signals()
    stage.until(2)
    assert stage.times("leave") == [1]
    assert len(stage.sent("renew")[-1].args) == 1


@pytest.mark.parametrize("trouble", ["extended", "expired"])
def test_a_spent_lease_is_not_kept(stage, lock, trouble):
    use = lock.use()
    if trouble == "extended":
        claim_layers.extend(use.claim_state, stage.time, stage.time + 60)
    else:
        stage.time += TTL_S
    assert use.kept_lease.end_use(use) is use.claim_state
    assert not lock.kept._kept


def test_the_renewer_may_release_the_kept_claim_only_while_it_is_unused_and_due(stage, lock):
    use = lock.use(batch_s=2)
    kept = use.kept_lease
    stage.until(1)
    stage.rival()
    lock.end(use)
    stage.until(2.5)
    assert not stage.sent("renew"), "it has asked whether a wanted lease is wanted"
    assert not kept.may_release(use.claim_state)
    use = lock.use(batch_s=2)
    stage.time += 0.25
    lock.end(use)
    use = lock.use(batch_s=2)
    stage.time += 1
    assert not kept.may_release(use.claim_state)
    kept.user = None
    assert kept.may_release(use.claim_state)


@pytest.mark.parametrize("is_used_again", [False, True])
def test_an_interrupted_release_is_finished_without_harm_to_the_next_user(stage, lock, monkeypatch, is_used_again):
    use = lock.use(batch_s=2)
    lease = sticky.StickyBase(stage.session, use)
    stage.rival()
    with monkeypatch.context() as patch:
        patch.setattr(type(use.kept_lease), "schedule_release", fails(Cancelled()))
        with pytest.raises(Cancelled):
            lease._end_use()
    assert lease._is_ending
    if is_used_again:
        lock.use(batch_s=2)
    with pytest.warns(ResourceWarning):
        stage.until(3)
    assert stage.times("leave") == ([] if is_used_again else [2])
    with pytest.raises(LeaseLost, match="already released"):
        leases.claim_state_of(stage.session, lease)


def test_a_use_whose_lease_object_is_collected_passes_its_turn_on(stage, lock):
    sticky.StickyBase(stage.session, lock.use())
    with pytest.warns(ResourceWarning, match="lock:x was never released;"):
        lock.use()
    assert stage.told("held") == [0, 0]
    assert not stage.sent("leave")


def test_a_use_that_fails_before_it_has_a_claim_frees_its_turn(stage, lock):
    stage.down = True
    assert stage.finish(lock.ask(timeout_s=1)).outcome == (Unavailable, 1)
    assert not lock.kept._kept


def test_a_long_use_that_needed_no_request_is_no_outage_for_those_behind(stage, lock):
    first = lock.use()
    second, patient, hasty = lock.ask(), lock.ask(), lock.ask(timeout_s=50)
    lock.end(first)
    stage.until(60)
    assert hasty.outcome == (AcquireTimeout, 50)
    lock.end(second.result)
    assert stage.finish(patient).error is None


def test_a_sticky_lock_probes_while_the_breaker_is_open(stage, lock):
    stage.session.outages.fail_fast_s = 0.5
    stage.run(stage.session.listen())
    stage.down = True
    for tenth in range(30):
        stage.until(tenth / 10)
        lock.ask(timeout_s=5)
    stage.down = False
    assert stage.finish(lock.ask(timeout_s=5)).error is None


@pytest.mark.parametrize("has_successor", [False, True])
def test_a_caller_is_served_although_its_queue_is_forgotten_just_before_it_joins(
    stage, lock, monkeypatch, has_successor
):
    def look_up_and_forget(session, claim_state):
        local_queue = contended.local_queue_of(session, claim_state)
        session.local_queues.forget_if_empty(local_queue, stage.time)
        if has_successor:
            contended.local_queue_of(session, claim_state)
        return local_queue

    first = lock.use()
    monkeypatch.setattr(sticky, "local_queue_of", look_up_and_forget)
    second = lock.ask()
    stage.until(1)
    lock.end(first)
    assert stage.finish(second).ended_at == 1
