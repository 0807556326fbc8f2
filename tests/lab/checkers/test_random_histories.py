"""The checkers accept random correct histories, and notice random changes in them."""

import itertools
from random import Random

from hypothesis import given, settings
from hypothesis import strategies as st

from holdfast.lab.checkers import admission, check, fairness, orphans, progress, tokens, writes
from holdfast.lab.history import Event
from tests.support.histories import TurnstileRun, changed, without
from tests.support.seeds import scaled

runs = st.builds(
    lambda seed, capacity, kills: TurnstileRun(Random(seed), capacity=capacity, kills=kills).run(),
    st.integers(0, 1 << 32),
    st.sampled_from([1, 1, 3]),
    st.sampled_from([0.0, 0.05]),
)


@given(runs)
@settings(max_examples=scaled(60), deadline=None)
def test_whatever_keeps_the_rule_passes_all_checkers(events: list[Event]) -> None:
    for verdict in check(events):
        assert verdict.ok, verdict.violations
    seen = {verdict.name: verdict.checked for verdict in check(events)}
    assert seen["admission"] >= 5
    assert seen["orphans"] == 1


@given(runs, st.randoms(use_true_random=False))
@settings(max_examples=scaled(60), deadline=None)
def test_an_admission_moved_before_the_end_of_what_excludes_it_is_noticed(events: list[Event], random: Random) -> None:
    held = {event["id"]: event for event in events if event["what"] == "own"}
    weights = {event["id"]: event["weight"] for event in events if event["what"] == "ask"}
    capacity = events[0]["capacity"]["k"]
    pairs = [
        (ended, own)
        for ended, own in itertools.product([event for event in events if event["what"] == "lost"], held.values())
        if held[ended["id"]]["at"] < ended["at"] < own["at"] and weights[ended["id"]] + weights[own["id"]] > capacity
    ]
    if not pairs:
        return
    ended, own = random.choice(pairs)
    at = random.uniform(held[ended["id"]]["at"], ended["at"])
    if not held[ended["id"]]["at"] < at < ended["at"]:
        return
    verdict = admission.check(changed(events, own, at=at, weight=weights[own["id"]]))
    assert not verdict.ok
    assert any(event.get("id") == own["id"] for one in verdict.violations for event in one.events)


@given(runs, st.randoms(use_true_random=False))
@settings(max_examples=scaled(60), deadline=None)
def test_a_token_that_fell_is_noticed(events: list[Event], random: Random) -> None:
    owns = [event for event in events if event["what"] == "own"]
    own = random.choice(owns[1:])
    surely_before = [
        other["token"]
        for other in owns
        if other["at"] < next(event["at"] for event in events if event["what"] == "ask" and event["id"] == own["id"])
    ]
    if surely_before:
        assert not tokens.check(changed(events, own, token=random.randint(0, max(surely_before)))).ok


@given(runs, st.randoms(use_true_random=False))
@settings(max_examples=scaled(60), deadline=None)
def test_an_exclusive_wait_that_another_jumped_is_noticed(events: list[Event], random: Random) -> None:
    capacity = events[0]["capacity"]["k"]
    asks = {event["id"]: event for event in events if event["what"] == "ask"}
    owns = {event["id"]: event for event in events if event["what"] == "own"}
    jumps = [
        (queued, other)
        for queued, other in itertools.product([event for event in events if event["what"] == "queued"], owns.values())
        if queued["id"] in owns
        and asks[other["id"]]["at"] > queued["at"]
        and asks[other["id"]]["weight"] + asks[queued["id"]]["weight"] > capacity
        and asks[other["id"]]["at"] < owns[queued["id"]]["at"] < other["at"]
    ]
    if jumps:
        queued, other = random.choice(jumps)
        between = (asks[other["id"]]["at"] + owns[queued["id"]]["at"]) / 2
        verdict = fairness.check(changed(events, other, at=between))
        assert dict(verdict.counts).keys() == {"overtaken"}


@given(runs, st.randoms(use_true_random=False))
@settings(max_examples=scaled(60), deadline=None)
def test_a_claim_that_stayed_and_a_waiter_that_was_forgotten_are_noticed(events: list[Event], random: Random) -> None:
    owns = [event for event in events if event["what"] == "own"]
    final = next(event for event in events if event["what"] == "final")
    verdict = orphans.check(changed(events, final, value=[random.choice(owns)["token"]]))
    assert dict(verdict.counts) == {"orphan": 1}

    own = random.choice(owns)
    if any(event["what"] == "killed" and event["who"] == own["who"] for event in events):
        return
    forgotten = [event for event in events if event.get("id") == own["id"] and event["what"] != "ask"]
    later = [*without(events, *forgotten), {"at": events[-1]["at"] + progress.BOUND_S + 1, "what": "note", "text": ""}]
    verdict = progress.check(later)
    assert verdict.counts["no answer in time"] == 1
    assert verdict.violations[0].events[0]["id"] == own["id"]


@given(st.integers(0, 1 << 32))
@settings(max_examples=scaled(60), deadline=None)
def test_a_set_of_which_an_element_was_lost_or_came_from_nowhere_is_noticed(seed: int) -> None:
    random = Random(seed)
    events: list[Event] = []
    there: list[int] = []
    for number in range(30):
        at = float(number)
        events.append({"at": at, "what": "call", "who": "a", "id": number, "op": "add", "key": "s", "value": number})
        outcome = random.choice(["done", "done", "unknown", "refused", "failed"])
        if outcome == "done" or (outcome == "unknown" and random.random() < 0.5):
            there.append(number)
        if outcome != "unknown" or random.random() < 0.5:
            events.append({"at": at + 0.5, "what": outcome, "id": number})
    final: Event = {"at": 31.0, "what": "final", "key": "s", "of": "set", "value": there}
    events.append(final)
    assert writes.check(events).ok
    done = [event["id"] for event in events if event["what"] == "done"]
    never = [event["id"] for event in events if event["what"] in ("refused", "failed")]
    gone = random.choice(done or [None])
    for kind, value in (
        ("lost", [one for one in there if one != gone]),
        ("unexpected", [*there, *never[:1]]),
        ("unexpected", [*there, 99]),
        ("duplicate", [*there, *there[:1]]),
    ):
        if value != there:
            assert dict(writes.check(changed(events, final, value=value)).counts) == {kind: 1}
