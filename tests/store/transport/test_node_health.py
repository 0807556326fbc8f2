"""The health of nodes as a client sees it: which nodes it asks, which it avoids, and how often it tries again."""

import math

import pytest

from holdfast.errors import Misuse
from holdfast.store.data.requests import RequestOrigin, Round, WriteRecords
from holdfast.store.transport.node_health import (
    FAILURES,
    LEAST_TRY_S,
    MAX_RETRY_BUDGET,
    MOST_REST_S,
    MOST_TRY_S,
    RETRIES,
    NodeHealth,
)
from holdfast.store.transport.round_progress import RoundProgress

FIVE = ("a", "b", "c", "d", "e")


class Clock:
    def __init__(self) -> None:
        self.now_s = 1000.0

    def now(self) -> float:
        return self.now_s


@pytest.fixture
def clock() -> Clock:
    return Clock()


@pytest.fixture
def health(clock: Clock) -> NodeHealth:
    return NodeHealth(FIVE, now=clock.now, random=lambda: 1.0)


def test_a_node_that_refuses_a_connection_is_spared_at_once_and_tried_by_one_request_later(
    health: NodeHealth, clock: Clock
) -> None:
    health.failed("a")
    assert health.is_away("a")
    assert health.order(FIVE) == ["b", "c", "d", "e", "a"]
    clock.now_s += 0.11
    assert not health.is_away("a"), "its rest is over: this one may try"
    assert health.is_away("a"), "and no other does before that one was answered"
    health.answered("a", 0.001)
    assert not health.is_away("a")
    assert health.order(FIVE) == ["b", "c", "d", "e", "a"], "nobody knows yet what it missed: it is read last"
    clock.now_s += 3.1
    assert list(health.order(FIVE)) == list(FIVE)


def test_a_node_that_stays_away_is_tried_ever_more_seldom_up_to_a_bound(health: NodeHealth, clock: Clock) -> None:
    rests = []
    for _ in range(10):
        health.failed("a")
        failed_at = clock.now_s
        while health.is_away("a"):
            clock.now_s += 0.01
        rests.append(clock.now_s - failed_at)
    assert rests == sorted(rests)
    assert rests[0] == pytest.approx(0.1, abs=0.02)
    assert rests[-1] == pytest.approx(MOST_REST_S, abs=0.02)


def test_one_answer_that_is_late_is_no_reason_to_spare_a_node_but_some_in_a_row_are(health: NodeHealth) -> None:
    for _ in range(FAILURES - 1):
        health.timed_out("a")
    assert not health.is_away("a")
    health.answered("a", 0.001)
    for _ in range(FAILURES - 1):
        health.timed_out("a")
    assert not health.is_away("a"), "they were not in a row"
    health.timed_out("a")
    assert health.is_away("a")


def test_an_answer_that_comes_too_late_shows_that_the_node_is_there(health: NodeHealth) -> None:
    usual_s = health.usual_s("a")
    for _ in range(FAILURES):
        health.timed_out("a")
    health.mark_alive("a")
    assert not health.is_away("a")
    assert health.usual_s("a") == usual_s, "and says nothing of how long it takes"


@pytest.mark.parametrize(("nodes", "share", "away"), [(5, 0.5, 2), (2, 0.5, 1), (1, 0.5, 0), (4, 1.0, 3), (4, 0.0, 0)])
def test_never_more_than_a_share_is_spared_and_never_the_last(
    clock: Clock, nodes: int, share: float, away: int
) -> None:
    names = FIVE[:nodes]
    health = NodeHealth(names, now=clock.now, random=lambda: 1.0, max_ejected=share)
    for name in names:
        health.failed(name)
    assert sum(health.is_away(name) for name in names) == away


def test_retries_are_a_share_of_requests_so_that_they_never_double_the_load(health: NodeHealth) -> None:
    saved = 0
    while health.may_retry():
        saved += 1
    assert saved == MAX_RETRY_BUDGET
    for _ in range(100):
        health.count_request()
    assert sum(health.may_retry() for _ in range(100)) == pytest.approx(100 * RETRIES, abs=1)


def test_how_long_to_wait_follows_what_a_node_takes_within_bounds(health: NodeHealth) -> None:
    for _ in range(100):
        health.answered("a", 0.02)
        health.answered("b", 0.0002)
        health.answered("c", 1.0)
    assert 0.02 < health.usual_s("a") < 0.03
    assert health.usual_s("b") < 0.004
    assert health.try_s(["b"]) == LEAST_TRY_S
    assert health.try_s(["b", "c"]) == MOST_TRY_S
    assert list(health.quickest(["a", "b", "c"])) == ["b", "a", "c"]


def test_a_node_that_was_slow_is_asked_again_once_that_is_some_time_ago(health: NodeHealth, clock: Clock) -> None:
    health.answered("a", 1.0)
    health.answered("b", 0.0002)
    assert list(health.quickest(["a", "b"])) == ["b", "a"]
    clock.now_s += 2.0
    assert list(health.quickest(["a", "b"])) == ["a", "b"], "nothing is known against it any more"


def test_a_node_whose_probes_stay_out_is_asked_behind_the_others(health: NodeHealth, clock: Clock) -> None:
    for _ in range(20):
        for name in FIVE:
            health.probe_answered(name)
        clock.now_s += 1.0
    for _ in range(2):
        for name in FIVE[1:]:
            health.probe_answered(name)
        clock.now_s += 1.0
    assert health.is_suspect("a")
    assert not health.is_suspect("b")
    assert health.order(FIVE) == ["b", "c", "d", "e", "a"]
    health.probe_answered("a")
    assert list(health.order(FIVE)) == list(FIVE)


def test_a_node_that_is_being_filled_is_read_behind_the_others_and_soon_looked_at_again(
    health: NodeHealth, clock: Clock
) -> None:
    health.set_aside("a")
    assert health.order(FIVE) == ["b", "c", "d", "e", "a"]
    assert not health.is_away("a"), "it is written to all the same"
    clock.now_s += 1.0
    assert list(health.order(FIVE)) == list(FIVE)


def test_what_was_learned_of_nodes_that_stay_outlives_a_change_of_the_map(health: NodeHealth) -> None:
    health.failed("a")
    health.update(("a", "b", "f"))
    assert health.is_away("a")
    assert not health.is_away("f")
    health.failed("c")
    assert not health.is_away("c"), "it is no node any more"


@pytest.mark.parametrize("share", [-0.1, 1.1])
def test_a_share_beyond_all_nodes_is_refused(clock: Clock, share: float) -> None:
    with pytest.raises(Misuse, match="max_ejected"):
        NodeHealth(FIVE, now=clock.now, random=lambda: 0.5, max_ejected=share)


@pytest.mark.parametrize(("usual_s", "waits_s"), [(None, 0.25), (0.0002, 0.1), (0.1, 0.25)])
def test_a_write_waits_for_the_connection_to_a_node_that_hangs_as_long_as_its_speed_suggests_and_once(
    health: NodeHealth, clock: Clock, usual_s: float | None, waits_s: float
) -> None:
    for _ in range(0 if usual_s is None else 50):
        health.answered("a", usual_s or 0.0)
    write = [WriteRecords(RequestOrigin("s", 1), [])]

    def wait_s() -> float:
        progress, began = RoundProgress(Round({"a": write, "b": write}, bool, 0.05), health, math.inf), clock.now_s
        progress.connecting("a", write)
        progress.sent("b")
        progress.received("b", [])
        while not progress.is_over():
            clock.now_s += 0.001
        progress.finish(lambda _: 0.0)
        return clock.now_s - began

    assert wait_s() == pytest.approx(waits_s, abs=0.002)
    assert health.missed_s("a") == 0
    assert wait_s() == 0
