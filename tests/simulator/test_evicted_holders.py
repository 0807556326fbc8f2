"""How long an evicted holder may take to notice, before it counts as a second holder."""

import pytest

from simulator.checks import evicted
from simulator.simulation import run
from tests.support.saved_plans import saved_plan

# h2 is evicted at 0.006 s, and its lease lasts 1 s. Its machine is suspended from 0.3 s to 2.7 s, before it can renew.
PLAN = saved_plan("evictions", 312073)
SECOND_HOLDER = ["admission: h1 acquired 'lock:x' while h2 held it: 2 of 1 permits in use"]


def test_a_holder_whose_clock_stops_after_its_eviction_may_notice_late(monkeypatch: pytest.MonkeyPatch) -> None:
    assert run(PLAN).violations == []

    monkeypatch.setattr(evicted, "with_wrong_clocks", lambda *_: ())
    assert run(PLAN).violations == SECOND_HOLDER


def test_a_clock_that_stops_after_the_time_to_notice_is_no_excuse(monkeypatch: pytest.MonkeyPatch) -> None:
    with_wrong_clocks = evicted.with_wrong_clocks
    monkeypatch.setattr(
        evicted, "with_wrong_clocks", lambda events, breaches, _: with_wrong_clocks(events, breaches, 0.2)
    )
    assert run(PLAN).violations == SECOND_HOLDER
