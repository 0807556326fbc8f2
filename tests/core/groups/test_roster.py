"""What a roster learns from its listings, and when it wants the next one."""

import bisect
import itertools
import statistics

import pytest

from holdfast.core.groups import roster
from holdfast.core.groups.failure_detector import FailureDetector, HeartbeatHistory
from holdfast.model import NEVER_S, ClaimView

START = 1000.0
SUSPECT_S = FailureDetector(4).silence_s(8)
"""The silence after which a new member with a lease of 12 s is suspected: about 6.2 s."""


def listing(**remaining):
    return [ClaimView(name, 1, 0, True, "", b"", 0, remaining_s) for name, remaining_s in remaining.items()]


@pytest.mark.parametrize(
    ("looks", "intervals"),
    [
        pytest.param([(3, 9), (6, 11)], [4, 5], id="a renewal counts when it happened"),
        pytest.param([(3, 9), (6, 11), (8, 9), (9, 12)], [4, 5, 4], id="and the next counts from it"),
        pytest.param([(2, 10), (3, 11)], [4], id="a small rise is no renewal"),
        pytest.param([(3, 9.5), (6, 11)], [4, 5], id="a late reply is ignored"),
        pytest.param([(3, 8.5), (6, 11)], [4, 5.5], id="a quick reply corrects the first"),
        pytest.param([(2, 10), (6, 12), (8, 10), (9, 12)], [4, 3], id="a gap teaches nothing"),
        pytest.param([(3, 9), (6, 6), (9, 12)], [4, SUSPECT_S], id="a long pause counts as barely tolerable"),
        pytest.param([(2, 12), (4, 10), (6, 12)], [4], id="a renewal without a rise is no part of the next"),
        pytest.param([(2, 12), (3, 9), (4, 12)], [4], id="a late reply teaches nothing"),
        pytest.param([(2, 12), (4, 10), (6, 12), (8, 10), (9, 12)], [4, 3], id="learning goes on after that"),
        pytest.param([(1, 18), (5, 14), (8, 18)], [6, 7], id="a longer lease starts anew"),
        pytest.param([(2, 10), (4, 13)], [4, 5], id="a slightly longer one does not"),
    ],
)
def test_the_intervals_of_heartbeats_are_read_from_the_rest_of_the_lease(looks, intervals):
    history = HeartbeatHistory(12, START)
    for at, remaining_s in looks:
        history.observe(remaining_s, START + at)
    mean_s = statistics.fmean(intervals)
    assert history.detector.mean_s == pytest.approx(mean_s)
    assert history.detector.deviation_s == pytest.approx(max(statistics.pstdev(intervals), mean_s / 10))
    assert history.silent_s == max(12, *(remaining_s for _, remaining_s in looks)) - looks[-1][1]
    assert history.detector.phi(history.silent_s + history.suspect_in_s) == pytest.approx(8)


@pytest.mark.parametrize("first_look_s", [0.01, 0.4, 1.0])
@pytest.mark.parametrize("first_intervals", [[], [7.2], [6, 6], [7.2, 7.2], [7.2, 9.6], [4, 4, 4, 9.6, 9.6]], ids=str)
def test_a_member_that_was_slow_at_first_is_later_suspected_as_soon_as_any_other(first_intervals, first_look_s):
    renewals = list(itertools.accumulate([0, *first_intervals, *[4] * 120]))
    members = roster.Roster(8, shows_renewals=True)
    at = first_look_s
    while at < renewals[-1] + SUSPECT_S + 0.5:
        silent_s = at - renewals[bisect.bisect(renewals, at) - 1]
        members.update(listing(a=12 - silent_s), START + at)
        if renewals[-10] < at < renewals[-1] + SUSPECT_S - 0.5:
            assert members.view.state_of("a") == "ALIVE"
        at += members.check_in_s
    assert members.view.state_of("a") == "SUSPECT"


@pytest.mark.parametrize(("at", "in_s"), [(1, 2), (5, SUSPECT_S - 5), (6.2, 0.25), (7, 2), (11, 1)])
def test_the_next_look_misses_no_heartbeat_suspicion_or_expiry(at, in_s):
    members = roster.Roster(8, shows_renewals=True)
    members.update(listing(a=12, b=60), START)
    members.update(listing(a=12 - at, b=60 - at), START + at)
    assert members.check_in_s == pytest.approx(in_s)
    is_suspect = at > SUSPECT_S
    assert (members.view.phi("a") > 8) is is_suspect
    assert members.view.state_of("a") == ("SUSPECT" if is_suspect else "ALIVE")
    assert (len(members.view.suspects), len(members.view.alive)) == (is_suspect, 2 - is_suspect)
    assert [event.kind for event in members.update(listing(a=12, b=60), START + at)] == ["ALIVE"] * is_suspect


@pytest.mark.parametrize(
    ("shows_renewals", "at", "kind"),
    [(True, 8.9, "LEFT"), (True, 9, "GONE"), (False, 9.9, "LEFT"), (False, 10, "GONE")],
)
def test_a_member_that_vanishes_near_its_deadline_has_expired(shows_renewals, at, kind):
    members = roster.Roster(8, shows_renewals)
    members.update(listing(a=10), START)
    assert members.check_in_s == pytest.approx(10 / 6 if shows_renewals else 10)
    assert [event.kind for event in members.update([], START + at)] == [kind]
    assert members.check_in_s == NEVER_S


@pytest.mark.parametrize("payload", [b"host", b"host" + roster.NODE + b"[5,null]"])
@pytest.mark.parametrize("node", [(1, None), (0.5, None), (1, "eu")])
def test_a_payload_comes_back_with_its_weight_and_zone(payload, node):
    stored = roster.stored_payload(payload, *node)
    assert roster.split_payload(stored) == (payload, node)
    assert (stored == b"host") is ((payload, node) == (b"host", (1, None)))


@pytest.mark.parametrize("payload", [b"[2,null]", roster.NODE + b'["2",null]', roster.NODE + b"[2,2]"])
def test_a_payload_that_only_resembles_a_node_stays_whole(payload):
    assert roster.split_payload(payload) == (payload, (1, None))
