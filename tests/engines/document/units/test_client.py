"""Which requests an update of a queue costs, and what a client concludes from the copies that it gets."""

import dataclasses
from typing import Any
from unittest.mock import Mock, call

import pytest

from holdfast.engines.document.client import GAP_SHARE, MOST_WAY_S
from holdfast.engines.document.link_operations import LinkOperations
from holdfast.engines.document.names import LAYOUT_KEY
from holdfast.engines.document.timing import DRIFT_SHARE, EXACT, ROUGH
from holdfast.errors import HoldfastError, OutcomeUnknown, Unavailable
from holdfast.model import ADMITTED, MARK, Claim, Fence, Request, Signal, Turnstile
from tests.support.document_rig import KEY, LOCK, Rig, RigClient, has_rung, near

READ = "read queue"
WRITE = "write queue"


def start(clock: str | None = EXACT) -> tuple[Rig, RigClient, RigClient]:
    rig = Rig(clock)
    me = RigClient(rig)
    me.listen()
    return rig, me, RigClient(rig, "other")


@pytest.mark.parametrize(
    ("clock", "labels"),
    [(EXACT, [READ, WRITE, "time", "read holdfast", WRITE]), (ROUGH, [READ, "read holdfast", WRITE])],
)
def test_only_a_queues_first_token_is_raised_above_the_floor(clock: str, labels: list[str]) -> None:
    rig, me, _ = start(clock)
    used = dataclasses.replace(LOCK, name="used")
    me.enter("u", used)
    floor = 10**15
    rig.replace(LAYOUT_KEY, rig.document(LAYOUT_KEY).text.replace('"floor":0', f'"floor":{floor}'))
    assert me.enter("a").token == floor + 1
    assert rig.labels == labels
    assert me.enter("v", used).token < floor
    assert rig.labels == [WRITE]


def test_an_enter_gives_up_if_creating_the_queue_takes_all_its_time() -> None:
    rig, me, _ = start()
    rig.takes_s["write"] = 8
    with pytest.raises(Unavailable, match="creating"):
        me.enter("a")


@pytest.mark.parametrize(("age_s", "first"), [(0.5, WRITE), (1.5, READ)])
def test_a_queue_counts_as_missing_for_a_second_after_the_reply(age_s: float, first: str) -> None:
    rig, me, _ = start()
    rig.takes_s["read"] = 2
    me.call(rig.engine.look(LOCK))
    assert rig.labels == [READ]
    rig.now += age_s
    me.enter("a")
    assert rig.labels[0] == first


@pytest.mark.parametrize(
    ("facts", "age_s", "labels"),
    [
        ("", 5, [WRITE]),
        ("shared", 0, [WRITE]),
        ("shared", 0.1, [READ, WRITE]),
        ("shared polled", 0, [READ, WRITE]),
        ("shared followed", 5, [WRITE]),
        ("unanswered", 0, [READ, WRITE]),
        ("shared twice lucky", 0, ["Sleep", READ, WRITE]),
        ("shared twice", 0, [WRITE]),
        ("shared lucky", 0, [WRITE]),
        ("twice lucky", 0, [WRITE]),
        ("shared twice lucky followed", 0.1, [WRITE]),
    ],
)
def test_a_write_rests_on_the_cache_unless_that_is_probably_outdated_or_unfair(
    facts: str, age_s: float, labels: list[str]
) -> None:
    rig, me, other = start()
    rig.random = 0 if "lucky" in facts else GAP_SHARE
    me.client.observed.follower = Mock() if "followed" in facts else None
    if "shared" in facts:
        other.enter("o")
    rig.takes_s = {"read": 0.001, "write": 0.25}
    me.client._documents.requests.read_s = 0.001  # the reads of the start took no time, and have lowered the average
    me.enter("a")
    if "unanswered" in facts:
        rig.on(WRITE, OutcomeUnknown("reset"))
    if "twice" in facts or "unanswered" in facts:
        me.renew("a")
    if "polled" in facts:
        rig.run(me.link.look(LOCK))
    rig.now += age_s
    me.enter("b")
    assert rig.labels == labels
    assert all(0.501 < pause_s < 0.503 for pause_s in rig.pauses), "the gap lasts for two reads and two writes"


@pytest.mark.parametrize(
    ("operation", "id", "pause"), [("renew", "holder", []), ("leave", "waiter", []), ("renew", "waiter", ["Wait"])]
)
def test_releases_and_a_holders_renewals_are_retried_at_once(operation: str, id: str, pause: list[str]) -> None:
    rig, me, _ = start()
    me.enter("holder")
    me.enter("waiter")
    rig.on(WRITE, None)
    getattr(me, operation)(id)
    assert rig.labels == [WRITE, *pause, READ, WRITE]
    assert rig.steps[0].leaving == ((id,) if operation == "leave" else ())


def test_a_release_leaves_no_gap_and_wakes_the_next_waiter_even_if_it_fails() -> None:
    rig, me, other = start()
    other.enter("o")
    me.enter("a")
    me.renew("a")
    me.client.observed.waker = waker = Mock()
    rig.random = 0
    rig.on(WRITE, Unavailable("down"))
    with pytest.raises(Unavailable):
        me.leave("a")
    assert rig.labels == [WRITE]
    assert waker.mock_calls == [call.leave("a")]
    assert not me.client.observed.is_watched(LOCK)


@pytest.mark.parametrize("is_confirmed", [True, False])
def test_a_release_that_rides_gets_its_carriers_outcome(is_confirmed: bool) -> None:
    rig, me, _ = start()
    me.enter("a")
    carrier = me.link.call(rig.engine.enter(LOCK, me.claim("b"), False), 8)
    rider = me.link.call(rig.engine.leave(LOCK, "a", False), 8)
    between = me.link.call(rig.engine.enter(LOCK, me.claim("c"), False), 8)
    next(carrier)
    next(between)
    wait: Any = next(rider)
    if is_confirmed:
        rig.run(carrier)
        assert rig.steps[-1].leaving == ("a",)
        assert has_rung(wait.alarm)
        assert rig.run(rider, True)
        assert rig.steps == []
        return
    rig.on(WRITE, rig.then(reply=OutcomeUnknown("reset")))
    rig.on(READ, rig.do, Unavailable("down"))
    with pytest.raises(OutcomeUnknown):
        rig.run(carrier)
    rig.run(between, True)
    with pytest.raises(OutcomeUnknown, match="release"):
        rig.run(rider, True)


@pytest.mark.parametrize(("nowait", "labels"), [(True, [READ, WRITE]), (False, [READ])])
def test_only_a_client_that_will_not_wait_writes_just_to_leave_a_stamp(nowait: bool, labels: list[str]) -> None:
    rig, me, other = start(None)
    other.enter("a")
    rig.wall_shift_s += 60  # as on another machine
    for expected in (labels, [READ]):
        me.enter("a", nowait=nowait)
        assert rig.labels == expected


@pytest.mark.parametrize("way", ["read", "push", "wait"])
def test_a_waiter_is_admitted_by_any_newer_copy(way: str) -> None:
    rig, me, other = start()
    other.enter("o")
    old = rig.document()
    me.enter("a")
    other.leave("o")
    for pushed in (rig.document(), old):
        rig.now += 1
        if way == "wait":
            assert me.link.look_by(LOCK, rig.document)
        else:
            rig.run(me.link.look(LOCK, pushed if way == "push" else None))
            assert rig.labels == [READ] * (way == "read")
        assert me.client.observed.is_admitted(LOCK, "a")
    assert (me.signals, me.errors, rig.continuity.recovery_delay()) == ([Signal(ADMITTED, "a")], [], None)


def test_a_push_serves_a_client_without_a_copy() -> None:
    rig, me, other = start()
    other.enter("o")
    other.leave("o")
    me.client.receive(LOCK, rig.document())
    me.enter("a")
    assert rig.labels == [WRITE]


@pytest.mark.parametrize(
    ("change", "after_s", "is_loss"),
    [("back", 1, True), ("back", 0, False), ("gone", 9, True), ("gone", 10, False), ("none", 1, False)],
)
def test_a_queue_that_goes_back_or_vanishes_with_a_live_claim_is_a_loss(
    change: str, after_s: float, is_loss: bool
) -> None:
    rig, me, _ = start()
    me.enter("a")
    old = rig.document().text
    me.enter("b")
    if change != "none":
        rig.replace(KEY, old if change == "back" else None)
    rig.now += after_s
    rig.run(me.link.look(LOCK))
    me.enter("c", dataclasses.replace(LOCK, name="new"))
    assert bool(rig.continuity.recovery_delay()) == is_loss


def test_a_waiter_polls_no_faster_than_a_slow_backend_reads() -> None:
    rig, me, other = start()
    other.enter("o")
    rig.takes_s["read"] = 1
    me.enter("a")
    assert 0.25 <= me.client.observed.next_at() - rig.now < 0.26


def test_a_watch_begins_with_the_present_members() -> None:
    rig, me, other = start()
    other.enter("o")
    rig.run(me.link.watch(LOCK, 1))
    for changes in (0, 1):
        rig.run(me.link.look(LOCK))
        assert len(me.signals) == changes
        other.enter("p")


def test_a_listing_reads_no_marks_unless_it_wants_them() -> None:
    rig, me, _ = start()
    for kind, name in [("lock", "a"), (MARK, "b"), (MARK, "c"), (MARK, "d"), ("semaphore", "e")]:
        me.enter(name, Turnstile(kind, name, 1))
    for skips, expected in [(False, ["ab", "cd", "e", ""]), (True, ["a", "e", ""])]:
        after = ""
        for names in expected:
            found, after = rig.run(me.client.page("", after, 2, rig.until(), skips_marks=skips))
            assert "".join(listed.turnstile.name for listed in found) == names
            assert rig.labels == ["list queue", *[READ] * len(names)]
        assert after == ""


@pytest.mark.parametrize(("step_s", "count"), [(0, 0), (-5, 1)])
def test_a_listing_drops_a_claim_only_by_a_new_reading_of_the_clock(step_s: float, count: int) -> None:
    rig, me, other = start()
    other.enter("o")
    rig.now += 11
    me.call(rig.engine.ping())
    assert rig.labels == ["time", "read holdfast"]
    rig.server_shift_s += step_s
    assert len(me.call(rig.engine.page(""))[0]) == count


def test_a_listing_passes_a_queue_that_is_deleted_meanwhile() -> None:
    rig, me, _ = start()
    rig.on("list queue", [KEY])
    assert me.call(rig.engine.page(""))[0] == ()


@pytest.mark.parametrize(("inbox", "left_s"), [("other", 10), ("", 10.125)])
def test_a_look_shows_no_negative_age_and_more_than_a_ttl_only_for_a_detached_claim(inbox: str, left_s: float) -> None:
    rig, _, other = start()
    other.call(rig.engine.enter(LOCK, Claim("o", 1, 10.0, inbox), False))
    rig.server_shift_s -= 0.125
    (view,) = RigClient(rig).call(rig.engine.look(LOCK)).claims
    assert view.age_s == 0
    assert view.remaining_s == near(min(left_s, 10 * (1 + DRIFT_SHARE)))


def test_a_queue_is_forgotten_only_without_claims_and_then_is_not_cached() -> None:
    rig, me, _ = start()
    me.enter("a")
    assert not me.call(rig.engine.forget(LOCK))
    assert rig.labels == [READ]
    me.leave("a")
    assert me.call(rig.engine.forget(LOCK))
    me.enter("b")
    assert rig.labels[0] == READ


@pytest.mark.parametrize(
    "operation",
    [
        lambda engine: engine.forget(LOCK),
        lambda engine: engine.page(""),
        lambda engine: engine.look(LOCK),
        lambda engine: engine.drop("c"),
        lambda engine: engine.read("c", None),
        lambda engine: engine.open("c", Fence(LOCK.address, 1, "a", 1)),
        lambda engine: Request("watch", lambda client, until: client.watch(LOCK, until)),
    ],
)
def test_no_operation_touches_a_backend_with_another_layout(operation: Any) -> None:
    rig = Rig()
    rig.replace(LAYOUT_KEY, '{"layout":99,"id":"x"}')
    link = LinkOperations(rig.environment, "", "me", Mock())
    with pytest.raises(HoldfastError, match="99"):
        rig.run(link.call(operation(rig.engine), 8))
    assert rig.labels == ["read holdfast"]


def test_a_release_in_doubt_is_unknown_only_if_its_claim_is_gone() -> None:
    rig, me, _ = start()
    me.enter("a")
    assert not me.leave("never entered")
    rig.replace(KEY, rig.document().text)  # a new version that lists no new write
    assert me.leave("a")


@pytest.mark.parametrize(("write_s", "delay_s"), [(0.01, 0.02), (1, MOST_WAY_S)])
@pytest.mark.parametrize("is_followed", [False, True])
def test_a_release_makes_way_for_a_returning_holder_only_if_it_would_see_it(
    write_s: float, delay_s: float, is_followed: bool
) -> None:
    rig, me, other = start()
    me.client.observed.follower = Mock() if is_followed else None
    other.enter("o")
    other.enter("p")
    rig.takes_s["write"] = write_s
    me.enter("a")
    other.leave("o")
    other.enter("q")
    rig.run(me.link.look(LOCK))
    other.leave("q")
    other.leave("p")
    rig.run(me.link.look(LOCK))
    me.leave("a")
    assert sum(rig.pauses) == near(delay_s * is_followed)
