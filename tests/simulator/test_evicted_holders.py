"""How long an evicted holder may take to notice, before it counts as a second holder."""

import pytest

from simulator.checks import evicted
from simulator.host import Host
from simulator.simulation import run
from tests.support.saved_plans import saved_plan

# h2 is evicted at 0.006 s, and its lease lasts 1 s. Its machine is suspended from 0.3 s to 2.7 s, before it can renew.
PLAN = saved_plan("evictions", 312073)
SECOND_HOLDER = ["admission: h1 acquired 'lock:x' while h2 held it: 2 of 1 permits in use"]


def test_a_holder_whose_clock_stops_after_its_eviction_may_notice_late(monkeypatch: pytest.MonkeyPatch) -> None:
    assert run(PLAN).violations == []

    monkeypatch.setattr(evicted, "with_slow_clocks", lambda *_: ())
    assert run(PLAN).violations == SECOND_HOLDER


def test_a_clock_that_has_stopped_does_not_excuse_a_holder_for_good(monkeypatch: pytest.MonkeyPatch) -> None:
    record = Host._record

    def notice_a_ttl_later(host: Host, at: float, what: str, **fields: object) -> None:
        is_evicted_lease = host.name == "h2" and what == "lost" and fields["why"] != "released"
        record(host, at + PLAN.ttl_s * is_evicted_lease, what, **fields)

    monkeypatch.setattr(Host, "_record", notice_a_ttl_later)
    assert SECOND_HOLDER[0] in run(PLAN).violations


@pytest.mark.parametrize(
    ("fault", "lost_at", "is_excused"),
    [
        pytest.param({"kind": "suspend"}, 12.9, True, id="it stopped for 2 s"),
        pytest.param({"kind": "suspend"}, 13.1, False, id="later than the stop explains"),
        pytest.param({"kind": "drift", "size": 0.9}, 11.05, True, id="it was a tenth slow"),
        pytest.param({"kind": "drift", "size": 0.9}, 11.1, False, id="later than the drift explains"),
        pytest.param({"kind": "drift", "size": 3.0}, 11.1, False, id="it was fast"),
        pytest.param({"kind": "suspend", "at": 11.1}, 12.5, False, id="it stopped after the TTL"),
        pytest.param({"kind": "suspend", "at": 7.0, "until": 9.9}, 11.1, False, id="it stopped before the eviction"),
        pytest.param({"kind": "suspend", "of": "h1"}, 12.9, False, id="another clock stopped"),
    ],
)
def test_an_evicted_holder_has_one_ttl_on_its_own_clock(fault: dict, lost_at: float, is_excused: bool) -> None:
    lease = {"who": "h0", "key": "lock:x", "id": "h0/1"}
    events = [
        {"at": 5.0, "what": "own", "claim": "a", **lease},
        {"at": 9.9, "what": "fault", "kind": "evict", "of": "lock:x", "until": 10.0, "claims": ["a"]},
        {"at": 10.5, "what": "fault", "of": "h0", "until": 12.5, **fault},
        {"at": lost_at, "what": "lost", **lease},
    ]
    assert [event["at"] for event in evicted.with_slow_clocks(events, ttl_s=1.0)] == [9.9] * is_excused
