"""The exact moments at which stamps and watching end a claim."""

from typing import Any

import pytest

from holdfast.engines.common.queue_change import Tombstone
from holdfast.engines.common.queue_entry import QueueEntry, Renewal
from holdfast.engines.document.stamps import (
    HARMLESS_LAG_S,
    MOST_STAMPS,
    STRETCH,
    QueueState,
    judged,
    lacks_stamps,
    needs_reading,
    stamped,
)
from holdfast.engines.document.timing import EXACT, ROUGH, SKEW_S, Reading
from tests.support.document_rig import START, entry, near, queue_of

NOW = 100.0
BY_EXACT = Reading(EXACT, 5000, NOW, NOW)
BY_ROUGH = Reading(ROUGH, 5000, NOW, NOW, SKEW_S)
BY_MACHINE = Reading("machine", 5000, NOW, NOW)


def state_with(renewal: Renewal, **fields: Any) -> QueueState:
    return QueueState(queue_of(entry("A", renewal=renewal, **fields)))


def holder(state: QueueState) -> QueueEntry:
    assert state.queue
    return state.queue.claims["A"]


@pytest.mark.parametrize(
    ("reading", "renewal", "end"),
    [
        (BY_EXACT, Renewal(200), 200),
        (BY_EXACT, Renewal(200, ((ROUGH, 4996),)), 200),
        (BY_EXACT, Renewal(200, ((EXACT, 4996),), is_fresh=True), 106),
        (BY_EXACT, Renewal(105, ((EXACT, 4996),)), 105),
        (BY_EXACT, Renewal(200, ((EXACT, 5000.2),)), 110.2),
        (BY_EXACT, Renewal(200, ((EXACT, 5000.3),)), 200),
        (BY_ROUGH, Renewal(200, ((ROUGH, 4990), (ROUGH, 4996), (ROUGH, 4993), (ROUGH, 5026))), 106 + SKEW_S),
        (BY_ROUGH, Renewal(200, ((ROUGH, 5025),)), 135 + SKEW_S),
        (BY_ROUGH, Renewal(200, ((ROUGH, 4996),), is_fresh=True), 200),
    ],
)
def test_a_claim_ends_by_its_latest_credible_stamp_or_by_watching(
    reading: Reading, renewal: Renewal, end: float
) -> None:
    assert holder(judged(state_with(renewal), reading, 0, NOW)).ends_at == near(end)
    with_anchor = state_with(renewal, anchor=3, ends_at=0)
    assert holder(judged(with_anchor, reading, 0, NOW)).ends_at == near(end + 10 * (STRETCH - 1))


@pytest.mark.parametrize(("reading", "moved_s"), [(BY_EXACT, -3), (BY_ROUGH, 0)])
def test_dates_stay_when_an_exact_clock_moves(reading: Reading, moved_s: float) -> None:
    state = state_with(Renewal(200, settled_by=reading), ends_at=200)
    after = judged(state._replace(shift_s=4897, tombstones={"t": Tombstone(300, True)}), reading, 4900, NOW)
    assert holder(after).entered_at == START + moved_s
    assert after.tombstones["t"].until == 300 + moved_s
    assert (after.seen_at, after.shift_s) == (NOW, 4900)


@pytest.mark.parametrize(
    ("reading", "state", "is_needed"),
    [
        (BY_EXACT, state_with(Renewal(101), ends_at=NOW), True),
        (BY_MACHINE, state_with(Renewal(101), ends_at=NOW), False),
        (BY_EXACT, state_with(Renewal(102), ends_at=101), False),
        (BY_EXACT, state_with(Renewal(NOW), ends_at=99), False),
        (BY_EXACT, state_with(Renewal(99), ends_at=99, anchor=3), True),
        (BY_EXACT, state_with(Renewal(200, ((EXACT, 5001),))), True),
        (BY_EXACT, state_with(Renewal(200, ((EXACT, 5000),))), False),
        (BY_EXACT, state_with(Renewal(200, ((ROUGH, 5001),))), False),
        (BY_EXACT, QueueState(None, 1, {"t": Tombstone(NOW, True)}), True),
        (BY_EXACT, QueueState(None, 1, {"t": Tombstone(101, True)}), False),
        (BY_ROUGH, QueueState(None, 1, {"t": Tombstone(NOW, True)}), False),
    ],
)
def test_the_clock_is_read_again_only_if_a_decision_rests_on_it(
    reading: Reading, state: QueueState, is_needed: bool
) -> None:
    assert needs_reading(state, reading, NOW) == is_needed


FOREIGN = tuple((f"machine {number}", 1.0) for number in range(MOST_STAMPS))


@pytest.mark.parametrize(
    ("reading", "before", "after"),
    [
        (BY_ROUGH._replace(lag_s=HARMLESS_LAG_S), Renewal(), Renewal(110, ((ROUGH, 5000),), True)),
        (BY_ROUGH._replace(lag_s=30), Renewal(), Renewal(110, ((ROUGH, 5030), (ROUGH, 5000)), True)),
        (BY_EXACT, Renewal(105, ((EXACT, 4990),)), Renewal(105, ((EXACT, 4990),))),
        (BY_EXACT, Renewal(105, ((EXACT, 5001),)), Renewal(105, ((EXACT, 5000),))),
        (BY_ROUGH, Renewal(105, FOREIGN), Renewal(105, (*FOREIGN[:-1], (ROUGH, 5000)))),
    ],
)
def test_a_write_stamps_the_claims_that_have_no_usable_stamp(reading: Reading, before: Renewal, after: Renewal) -> None:
    state = state_with(before, ends_at=110)._replace(
        tombstones={"old": Tombstone(NOW, True), "new": Tombstone(101, True)}
    )
    assert lacks_stamps(state, reading, NOW) == (before != after)
    assert holder(stamped(state, reading, NOW)).renewal == after
    assert list(stamped(state, reading, NOW).tombstones) == ["new"]
