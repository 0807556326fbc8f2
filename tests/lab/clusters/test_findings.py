"""What a scenario reads from a history, and how it judges that."""

from typing import Any

import pytest

from holdfast.lab.clusters import aims
from holdfast.lab.clusters.asking import ARRIVED, GRANTED, HELD_BACK, LATE, RECORDED
from holdfast.lab.clusters.catalog import CLUSTERS, scenarios
from holdfast.lab.clusters.clients import TURN
from holdfast.lab.clusters.events import EVENTS
from holdfast.lab.clusters.findings import ClusterFindings, longest_pause_s
from holdfast.lab.history import Event, by_time


def held(who: str, key: str, since: float, until: float, why: str = "released") -> list[Event]:
    same = {"who": who, "key": key, "id": f"{who}@{since}"}
    return [{"at": since, "what": "own", **same}, {"at": until, "what": "lost", "why": why, **same}]


def measured(*holdings: list[Event], was_cut: bool = False) -> ClusterFindings:
    found = ClusterFindings("etcd", "kill", 15.0)
    found.measure(by_time(event for one in holdings for event in one), 1.0, 20.0, was_cut=was_cut)
    return found


def judged(event: str, **figures: Any) -> list[str]:
    return aims.failures(ClusterFindings("etcd", event, 15.0, **{"pause_s": 1.0, "away_s": 1.0, **figures}))


def test_newcomers_are_told_apart_from_other_second_holders() -> None:
    found = measured(held("near-0", "x", 0, 9), held("far-newcomer", "x", 2, 3), held("far-2", "x", 4, 5))
    assert (found.second_holders, found.second_holders_without_newcomers) == (2, 1)


@pytest.mark.parametrize(("recorded_at", "failures"), [(2, ["second holders: 1"]), (3.5, []), (4.5, []), (0.5, [])])
def test_a_newcomer_is_excused_only_if_it_came_before_the_record(recorded_at: float, failures: list[str]) -> None:
    notes: list[Event] = [{"at": at, "what": "note", "who": "far-newcomer", "text": ARRIVED} for at in (1.5, 3, 6)]
    notes.append({"at": recorded_at, "what": "note", "who": "far", "text": RECORDED})
    found = measured(notes, held("near-0", "x", 0, 9), held("far-newcomer", "x", 4, 5))
    found.event = "empty"
    found.pause_s = 1.0
    assert found.second_holders == 1
    assert aims.failures(found) == failures


@pytest.mark.parametrize(("was_cut", "expected"), [(False, (2, 6)), (True, (1, 3))])
def test_a_deposed_leader_counts_unless_it_was_cut_off(was_cut: bool, expected: tuple[int, int]) -> None:
    near, far = held("near-0", "seat-near-0", 0, 5, "told"), held("far-0", "seat-far-0", 0, 5, "told")
    found = measured(near, far, held("far-1", "seat-far-1", 0, 20), was_cut=was_cut)
    assert (found.deposed, found.leaders) == expected


def test_a_pause_counts_from_the_event_and_has_no_length_unless_it_ends() -> None:
    assert longest_pause_s([0, 13, 14, 16, 18, 20.5], 10, 20) == 3
    assert longest_pause_s([0, 13, 14], 10, 20) is None
    assert judged("kill", pause_s=None) == ["acquisitions did not go on"]


def test_a_leader_may_be_deposed_only_by_an_outage_of_over_two_thirds_of_a_lease() -> None:
    assert judged("kill", deposed=1, away_s=9.9) == ["deposed leaders: 1"]
    assert judged("kill", deposed=1, away_s=10.1) == []


def test_lost_data_excuses_only_newcomers_as_second_holders_and_only_without_recovery_s() -> None:
    assert judged("empty", second_holders=1, lost_writes=9, deposed=6) == []
    assert judged("empty", second_holders=1, second_holders_without_newcomers=1) == ["second holders: 1"]
    assert judged("recovery", second_holders=1) == ["newcomers as second holders: 1"]


@pytest.mark.parametrize("event", ["failover", "rolling", "restart", "crash"])
def test_an_event_that_loses_nothing_allows_a_second_more_than_the_servers_own_client(event: str) -> None:
    assert judged(event, pause_s=4.0, longest_wait_s=4.0, client_pause_s=3.0) == []
    assert judged(event, pause_s=4.5, client_pause_s=3.0) == ["seconds of needless wait: 1.5"]
    assert judged(event, longest_wait_s=5.0, client_pause_s=3.0) == ["seconds of needless wait: 2.0"]


def test_lost_data_excuses_a_wait_of_one_default_lease_and_no_late_refusal() -> None:
    assert judged("empty", pause_s=20.0, client_pause_s=4.0, held_back_s=16.0) == []
    assert judged("empty", held_back_s=17.5) == ["seconds held back: 17.5"]
    assert judged("empty", late_refusals=["idle, ttl_s=15"]) == ["late tries refused: 1"]


@pytest.mark.parametrize(
    ("cluster", "event", "delay_s", "failures"),
    [
        ("sentinel-strict", "kill", 1.5, []),
        ("sentinel-strict", "kill", 14.0, ["seconds of recovery delay despite a proof: 14.0"]),
        ("sentinel-strict", "lag-promoted", 14.0, []),
        ("sentinel-strict", "lag-promoted", 1.5, ["recovery delays skipped without a proof: 1"]),
        ("sentinel-strict", "kill-silent", 1.5, []),
        ("sentinel-strict", "kill-silent", 14.0, []),
        ("sentinel", "kill", 14.0, []),
    ],
)
def test_strict_clients_must_wait_exactly_where_nothing_is_proven(
    cluster: str, event: str, delay_s: float, failures: list[str]
) -> None:
    assert aims.failures(ClusterFindings(cluster, event, 15.0, pause_s=4.0 + delay_s, delay_s=delay_s)) == failures


def test_each_expected_outcome_names_a_scenario_that_exists() -> None:
    assert {*aims.PROVEN, *aims.UNPROVEN} <= set(CLUSTERS["sentinel-strict"].events)


def note(at: float, text: str, **fields: Any) -> Event:
    return {"at": at, "what": "note", "who": "far", "text": text, **fields}


def waited(*notes: Event, away: range = range(0), paused: range = range(0)) -> ClusterFindings:
    """Measure 40 s with a turn and a confirmed write in each second, except in those of ``paused`` and ``away``."""
    turns = [note(at, TURN) for at in range(40) if at not in paused]
    found = ClusterFindings("etcd", "kill", 15.0)
    found.measure_waits(by_time([*turns, *notes]), [at for at in range(40) if at not in away], (0.0, 40.0))
    return found


def test_a_client_is_held_back_only_while_the_deployment_is_there() -> None:
    assert waited(paused=range(1, 30), away=range(1, 20)).held_back_s == 10
    assert waited(paused=range(1, 30), away=range(23, 28)).held_back_s == 22
    found = waited(note(2, HELD_BACK, id="a"), note(25, GRANTED, id="a"), away=range(1, 5))
    assert (found.longest_wait_s, found.held_back_s) == (23, 20)


def test_a_recovery_delay_is_a_run_of_refusals_even_across_an_outage() -> None:
    refusals = [note(at, RECORDED) for at in (5.5, 6.5, 18.5, 30.5)]
    assert waited(*refusals, paused=range(1, 20), away=range(8, 15)).delay_s == 13
    assert waited(*refusals).delay_s == 0  # locks were granted in between
    assert waited(paused=range(1, 20)).delay_s == 0  # no answer is no refusal


def test_a_wait_without_an_end_counts_until_the_scenario_is_over() -> None:
    assert waited(note(2, HELD_BACK, id="a")).held_back_s == 38


def test_a_late_refusal_names_its_client_and_its_ttl() -> None:
    found = waited(
        note(30, LATE, since=29, ttl_s=15.0, is_granted=True), note(31, LATE, since=30, ttl_s=3600.0, is_granted=False)
    )
    assert (found.late_tries, found.late_refusals) == (2, ["far, ttl_s=3600"])


def test_a_late_try_without_an_answer_is_refused_unless_the_deployment_was_away() -> None:
    unanswered = note(30, LATE, since=20, ttl_s=15.0, is_granted=None)
    assert waited(unanswered).late_refusals == ["far, ttl_s=15"]
    assert waited(unanswered, away=range(22, 35)).late_refusals == []


def test_each_exception_names_scenarios_that_exist() -> None:
    for excuse in aims.EXCUSES:
        assert set(excuse.clusters) <= set(CLUSTERS)
        assert set(excuse.events) <= set(EVENTS)
        assert scenarios(excuse.clusters, excuse.events)
