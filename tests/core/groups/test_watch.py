"""When a watch reads, which errors it outlasts, and that it ends at once."""

import pytest

from holdfast import HoldfastError, LeaseLost, Misuse, OutcomeUnknown, Unavailable, Unsupported, model
from holdfast.core.groups import group
from holdfast.core.groups.watch import BackgroundWatch
from holdfast.model import NEVER_S, UNBOUNDED, Signal, Turnstile
from tests.support.recipes import enter
from tests.support.stage import since_start

GROUP = Turnstile("group", "g", UNBOUNDED, announces=True)


def watch_of(stage, *states, end_s=NEVER_S, turnstile=GROUP):
    """Return a watch that reads ``states``, the last one for ever, and the list of the times of its reads."""
    reads = []

    async def read():
        state = states[min(len(reads), len(states) - 1)]
        reads.append(since_start(stage.time))
        if isinstance(state, type):
            raise state("scripted")
        return state, end_s

    return BackgroundWatch(stage.session, turnstile, read), reads


@pytest.mark.parametrize(("end_s", "at"), [(NEVER_S, 5.01), (2, 2.015), (0, 0.03)])
def test_a_watch_reads_again_just_after_the_first_lease_can_end(stage, end_s, at):
    watch, _ = watch_of(stage, None, None, "new", end_s=end_s)
    assert stage.outcome(watch.next_change()) == ((None,), 0)
    assert stage.outcome(watch.next_change()) == (("new",), at)


def test_a_burst_of_signals_causes_one_read(stage):
    watch, reads = watch_of(stage, "same")
    stage.run(watch.next_change())
    waiting = stage.start(watch.next_change(stage.time + 3))
    stage.until(1)
    for name in "abc":
        enter(stage, GROUP, name)
    assert stage.finish(waiting).outcome == (None, 3)
    assert reads == [0, 0, 1]


def test_a_signal_at_the_deadline_causes_one_last_read(stage):
    watch, reads = watch_of(stage, "same")
    stage.run(watch.next_change())
    waiting = stage.start(watch.next_change(stage.time + 1))
    stage.time += 1
    watch.mailbox.post(Signal(model.NUDGE))
    stage.finish(waiting)
    watch.mailbox.post(Signal(model.NUDGE))
    stage.run(watch.next_change(stage.time))
    assert reads == [0, 0, 1, 1]


@pytest.mark.parametrize(
    ("error", "first_fails_at", "later_fails_after"),
    [
        (Unavailable, 2, 2),
        (OutcomeUnknown, 2, 2),
        (HoldfastError, 0, 2),
        (Misuse, 0, 0),
        (Unsupported, 0, 0),
        (LeaseLost, 0, 0),
    ],
)
def test_only_an_error_that_may_pass_is_retried(stage, error, first_fails_at, later_fails_after):
    assert stage.outcome(watch_of(stage, error)[0].next_change(stage.time + 2)) == (error, first_fails_at)
    watch, _ = watch_of(stage, "state", error)
    stage.run(watch.next_change())
    assert stage.outcome(watch.next_change(stage.time + 2)) == (error, first_fails_at + later_fails_after)


def test_an_outage_is_logged_once_and_forgotten_when_it_ends(stage, caplog):
    watch, reads = watch_of(stage, "same", Unavailable, Unavailable, Unavailable, "same")
    stage.run(watch.next_change())
    assert stage.outcome(watch.next_change(stage.time + 3)) == (None, 3)
    assert reads == [0, 0, 0.75, 1.5, 2.25]
    assert len(caplog.records) == 1


@pytest.mark.parametrize("closes", [True, False])
def test_a_background_watch_rests_after_an_error_and_ends_at_once(stage, caplog, closes):
    watch, reads = watch_of(stage, "same", Misuse, "same")
    stage.run(watch.begin())
    stage.until(2)
    if closes:
        stage.run(stage.session.close())
    else:
        watch.end()
    stage.until(2)
    assert reads == [0, 0, 1]
    assert len(caplog.records) == 1
    assert not stage.running("health")
    assert not stage.session.turnstile_watchers


@pytest.mark.parametrize("announces", [True, False])
def test_a_failed_start_keeps_no_subscription_and_the_next_makes_one(stage, announces):
    watch, _ = watch_of(stage, Unavailable, "state", turnstile=Turnstile("group", "g", 1, announces))
    assert stage.outcome(watch.begin()) == (Unavailable, 0)
    assert not stage.session.turnstile_watchers
    stage.run(watch.begin())
    stage.until(6)
    assert len(stage.sent("watch")) == (2 if announces else 0)


def test_the_first_expiry_of_a_member_is_reported_when_it_happens(stage):
    enter(stage, GROUP, "short", ttl_s=1)
    enter(stage, GROUP, "long")
    enter(stage, GROUP, "a notice is no member", weight=1)
    watch = group.watch(stage.session, GROUP)
    stage.run(watch.next_change())
    (members,), at = stage.outcome(watch.next_change())
    assert ([member.id for member in members], at) == (["long"], 1.015)


@pytest.mark.parametrize(("session_ttl_s", "kind"), [(None, "SUSPECT"), (12, "GONE")])
def test_a_member_is_suspected_only_where_renewals_show(new_stage, session_ttl_s, kind):
    stage = new_stage(ttl_s=session_ttl_s)
    enter(stage, GROUP, "dead", ttl_s=12)
    events = group.MemberEvents(stage.session, GROUP, 8)
    assert stage.run(events.next_change(NEVER_S))[0].kind == "JOINED"
    assert stage.outcome(events.next_change(stage.time + 1)) == (None, 1)
    assert stage.run(events.next_change(NEVER_S))[0].kind == kind
    stage.run(events.stop())
    assert not stage.session.turnstile_watchers
