"""The checker `agreement` reports the differences between a process and its engine that last, and no others."""

from collections.abc import Callable
from typing import Any

import pytest

from holdfast.lab import history
from holdfast.lab.checkers import Verdict, agreement
from holdfast.lab.history import Event
from tests.support.histories import LOCK, story

type Claims = list[dict[str, Any]]
type Changing = Claims | Callable[[float], Claims]

CALM_AT, AGREE_S, WAKE_S = 10.0, 4.0, 1.0


def claim(id: str, admitted: bool, **more: Any) -> dict[str, Any]:
    """A claim on "k" of the process that is named by the first letter of its id."""
    return {"key": "k", "id": id, "who": id[0], "token": 1, "admitted": admitted, **more}


HOLDS, WAITS = claim("a1", True), claim("b1", False)
ADMITTED = claim("b1", True)


def watched(
    stored: Changing, believed: Changing, before: str = "", *, for_s: float = 8, every_s: float = 0.25, **start: Any
) -> list[Event]:
    """The story ``before``, and then a calm in which a and b report, and an observer reads the queue of "k"."""
    events = story(f"{before}\n{CALM_AT} n calm".strip(), agree_s=AGREE_S, wake_s=WAKE_S, **start)[:-1]
    living = {"a", "b"} - {event["who"] for event in events if event["what"] == "killed"}
    for step in range(1, int(for_s / every_s) + 1):
        since_s = step * every_s
        in_engine, in_clients = (one(since_s) if callable(one) else one for one in (stored, believed))
        for who in sorted(living):
            own = [one for one in in_clients if one["who"] == who]
            events.append({"at": CALM_AT + since_s - 0.01, "what": "believes", "who": who, "claims": own})
        events.append({"at": CALM_AT + since_s, "what": "seen", "key": "k", "claims": in_engine})
    for event in events:
        history.check(event)
    return events


def judged(events: list[Event]) -> Verdict:
    return agreement.check(history.by_time(events))


DIFFERENCES: dict[str, tuple[str, Claims, Claims, str]] = {
    "a holder that the engine has forgotten": ("held in vain", [], [HOLDS], ""),
    "a holder that the engine lets wait": (
        "held in vain",
        [ADMITTED, claim("a1", False)],
        [ADMITTED, HOLDS],
        "",
    ),
    "a holder with an old token": ("another token", [claim("a1", True, token=2)], [HOLDS], ""),
    "a waiter that the engine has forgotten": ("not in the queue", [HOLDS], [HOLDS, WAITS], "1 b ask k 1"),
    "a caller without a claim": ("not in the queue", [HOLDS], [HOLDS], "1 b ask k 1"),
    "a waiter that sleeps on": ("overslept", [ADMITTED], [WAITS], ""),
    "a claim that its process has forgotten": ("unknown claim", [HOLDS], [], ""),
    "a claim of a dead process": ("unknown claim", [HOLDS], [], "1 a killed"),
    "a waiter that fits": ("not admitted", [WAITS], [WAITS], ""),
    "a member outside its group": ("not in its group", [HOLDS], [HOLDS], "1 a joined key=k\n1 b joined key=k"),
}


@pytest.mark.parametrize("name", DIFFERENCES)
def test_a_difference_that_lasts_is_reported_once_with_its_first_and_last_look(name: str) -> None:
    kind, stored, believed, before = DIFFERENCES[name]
    verdict = judged(watched(stored, believed, before))
    assert verdict.counts == {kind: 1}
    first, *_, last = verdict.violations[0].events
    assert (first["what"], last["what"]) == ("seen", "seen")
    assert last["at"] - first["at"] == (WAKE_S if kind == "overslept" else AGREE_S) + 0.25


@pytest.mark.parametrize("name", DIFFERENCES)
def test_a_difference_that_ends_within_the_bound_is_none(name: str) -> None:
    _, stored, believed, before = DIFFERENCES[name]
    agreed = [ADMITTED] if "killed" in before else [claim("a2", True), WAITS]
    if "joined" in before:
        agreed = [HOLDS, ADMITTED]
    verdict = judged(
        watched(
            lambda at: stored if at <= AGREE_S else agreed, lambda at: believed if at <= AGREE_S else agreed, before
        )
    )
    assert verdict.ok
    assert verdict.checked == 32


AGREEMENTS: dict[str, tuple[Claims, Claims, str, dict[str, Any]]] = {
    "a holder and a waiter": ([HOLDS, WAITS], [HOLDS, WAITS], "1 b ask k 1", {}),
    "a waiter that is too heavy": ([HOLDS, claim("b1", False, weight=2)], [HOLDS, WAITS], "", {"capacity": 2}),
    "a member that has left": ([], [], "1 a joined key=k\n2 a parted key=k", {}),
    "a member and a caller that are dead": ([], [], "1 a joined key=k\n1 a ask k 1\n2 a killed", {}),
    "a caller that gave up": ([], [], "1 a ask k 1\n2 a gave_up k 1", {}),
    "a claim on another key": ([], [claim("a1", True, key="other")], "", {}),
    "an engine that keeps no waiters": ([HOLDS], [HOLDS, WAITS], "1 b ask k 1", {"fair": False}),
    "a permit whose period is not over": ([HOLDS], [], "", {"agree_s_of": {"k": 20}}),
}


@pytest.mark.parametrize("name", AGREEMENTS)
def test_what_agrees_is_accepted(name: str) -> None:
    stored, believed, before, start = AGREEMENTS[name]
    assert judged(watched(stored, believed, before, **start)).ok


def test_a_second_permit_that_is_free_must_be_given() -> None:
    assert judged(watched([HOLDS, WAITS], [HOLDS, WAITS], capacity=2)).counts == {"not admitted": 1}


def test_reports_that_always_lag_behind_a_busy_lock_are_no_difference() -> None:
    assert judged(watched(lambda at: [claim(f"a{at}", True)], lambda at: [claim(f"a{at - 0.25}", True)])).ok


def test_a_waiter_may_miss_its_signal_in_the_faults_and_not_later() -> None:
    def wakes(at_s: float) -> Verdict:
        return judged(watched([ADMITTED], lambda at: [WAITS if at <= at_s else ADMITTED]))

    assert wakes(AGREE_S + WAKE_S).ok
    assert wakes(AGREE_S + WAKE_S).facts == {"longest_oversleep_s": WAKE_S}
    assert wakes(AGREE_S + WAKE_S + 0.25).counts == {"overslept": 1}


def test_time_in_which_a_process_does_not_run_is_not_held_against_it() -> None:
    events = watched([], [HOLDS], for_s=30)
    stood_still = [one for one in events if one["what"] != "believes" or not CALM_AT + 1 < one["at"] < CALM_AT + 29]
    assert judged(stood_still).ok


def test_a_slow_machine_needs_as_many_looks_as_a_quick_one() -> None:
    assert judged(watched([], [HOLDS], for_s=40, every_s=5)).ok
    assert judged(watched([], [HOLDS], for_s=50, every_s=5)).counts == {"held in vain": 1}


def test_a_waiter_on_a_slow_engine_has_time_for_its_requests() -> None:
    def each_read_takes(took_s: float) -> Verdict:
        events = watched([ADMITTED], [WAITS])
        return judged([one | {"since": one["at"] - took_s} if one["what"] == "seen" else one for one in events])

    assert each_read_takes(0.4).ok
    assert each_read_takes(0.2).counts == {"overslept": 1}


def test_nothing_must_agree_during_faults() -> None:
    events = watched([], [HOLDS])
    assert judged([event for event in events if event["what"] != "calm"]).checked == 0
    assert judged([*events, {"at": CALM_AT + 3, "what": "fault", "kind": "cut"}]).ok


ENDED = "5 a ended key=k claim=c since=1 until=4"


@pytest.mark.parametrize(
    ("text", "excused"),
    [
        (ENDED, False),
        (f"3 a paused\n4.9 a resumed\n{ENDED}", True),
        (f"3 a paused\n{ENDED}\n5.1 a resumed", True),
        (f"3 a stalled until=4.9\n{ENDED}", True),
        (f"3 b paused\n4.9 b resumed\n{ENDED}", False),
        (f"4.5 a stalled until=4.9\n{ENDED}", False),  # it had ended before
        (f"3 a paused\n4.1 a resumed\n{ENDED}", False),  # there was time to notice
        (f"3 n fault silence\n4.9 n healed silence\n{ENDED}", False),
        (f'4 n fault evict until=4.1 claims=["c"]\n{ENDED}', True),
        (f'4 n fault evict until=4.1 claims=[] waited=["c"]\n{ENDED}', False),
        (f"4 n fault flush until=4.1\n{ENDED}", True),
        (f"0.5 n fault flush until=0.6\n{ENDED}", False),
        (f"{ENDED}\n6 n fault flush until=6.1", False),
    ],
)
def test_an_ended_lease_is_excused_only_if_it_can_have_ended_at_the_return(text: str, excused: bool) -> None:
    verdict = judged(story(text))
    assert verdict.counts == ({} if excused else {"ended lease": 1})
    assert verdict.facts == ({"ended_leases_excused": 1} if excused else {})


def test_a_history_without_looks_has_nothing_to_check() -> None:
    verdict = judged(story(LOCK))
    assert (verdict.ok, verdict.checked) == (True, 0)


@pytest.mark.parametrize(
    ("fields", "trouble"),
    [
        ({"what": "seen", "claims": [7]}, "must be a JSON object"),
        ({"what": "seen", "claims": [{"id": "a"}]}, "must have the field 'admitted'"),
        ({"what": "seen", "claims": [claim("a1", True, weight="2")]}, "'weight' must be a whole number"),
        ({"what": "believes", "claims": [{"key": "k", "id": "a", "admitted": 1}]}, "must be true or false"),
        ({"what": "start", "version": 1, "workload": "w", "agree_s": "5"}, "'agree_s' must be"),
        ({"what": "start", "version": 1, "workload": "w", "agree_s_of": {"k": None}}, "'agree_s_of' must be"),
    ],
)
def test_a_malformed_event_is_refused_with_its_reason(fields: Event, trouble: str) -> None:
    with pytest.raises(ValueError, match=trouble):
        history.check({"at": 1, "who": "a", "key": "k", **fields})
