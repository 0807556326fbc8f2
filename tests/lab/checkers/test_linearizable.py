"""The checker of linearizability, with known histories, and compared to a search of all orders."""

import itertools
from collections.abc import Sequence
from random import Random

import pytest
from hypothesis import HealthCheck, example, given, settings
from hypothesis import strategies as st

from holdfast.lab.checkers import linearizable, order_search
from holdfast.lab.checkers.models import UNKNOWN, CellModel, HistoryOperation, Model, RegisterModel, State
from holdfast.lab.history import Event, by_time
from tests.support.histories import CellRun, changed, proof, story
from tests.support.seeds import scaled

GOOD = {
    "a put is refused because another process has written under the same opening": """
        1 a call open x 1 token=5 claim=c opening=1
        2 a done 1 value=null version=1
        3 b call open x 2 token=5 claim=c opening=1
        4 b done 2 value=null version=1
        5 b call put x 3 under=2 value=1 expects=1
        6 b done 3 version=2
        7 a call put x 4 under=1 value=1 expects=1
        8 a refused 4""",
    "a read during a write may find the old value": """
        1 a call write x 1 value=1
        2 b call read x 2
        3 b done 2 value=null
        4 a done 1""",
    "or the new one": """
        1 a call write x 1 value=1
        2 b call read x 2
        3 b done 2 value=1
        4 a done 1""",
    "two writes at once, in either order": """
        1 a call write x 1 value=1
        1 b call write x 2 value=2
        3 a done 1
        3 b done 2
        4 a call read x 3
        5 a done 3 value=1""",
    "a write that does not change what stands, and must come first": """
        1 a call write x 1 value=5
        2 a done 1
        3 a call write x 2 value=6
        3 b call write x 3 value=5
        4 a done 2
        5 b done 3
        6 a call read x 4
        7 a done 4 value=6""",
    "a write of unknown outcome takes effect long after": """
        1 a call write x 1 value=1
        2 a unknown 1
        3 b call read x 2
        4 b done 2 value=null
        5 b call read x 3
        6 b done 3 value=1""",
    "or never": """
        1 a call write x 1 value=1
        2 b call write x 2 value=2
        3 b done 2
        4 b call read x 3
        5 b done 3 value=2""",
    "one of two compare-and-sets wins": """
        1 a call write x 1 value=0
        2 a done 1
        3 a call cas x 2 expects=0 value=1
        3 b call cas x 3 expects=0 value=2
        4 a done 2 value=false
        5 b done 3 value=true""",
    "an answer may come long after the effect": """
        1 a call incr x 1
        2 b call incr x 2
        3 c call incr x 3
        4 b done 2 value=2
        5 a done 1 value=1
        6 c done 3 value=3""",
    "a surely failed write is not seen": """
        1 a call write x 1 value=1
        2 a failed 1
        3 b call read x 2
        4 b done 2 value=null""",
    "two raises of unknown outcome, called at different times, are seen at different times": """
        1 a call incr x 1
        2 b call incr x 2
        3 b done 2 value=2
        4 c call incr x 3
        5 b call incr x 4
        6 b done 4 value=4""",
    "writes of unknown outcome that differ take effect in any order": """
        1 a call write x 1 value=1
        2 b call write x 2 value=2
        3 c call read x 3
        4 c done 3 value=2
        5 c call read x 4
        6 c done 4 value=1""",
    "so do compare-and-sets that expect different things": """
        1 a call cas x 1 expects=2 value=9
        2 b call cas x 2 expects=1 value=9
        3 c call write x 3 value=1
        4 c done 3
        5 c call read x 4
        6 c done 4 value=9""",
    "and puts of one value under different openings": """
        1 a call open c 1 token=1
        2 a done 1 value=null
        3 a call put c 2 value=1 under=1
        4 b call open c 3 token=2
        5 b call put c 4 value=1 under=3
        6 c call read c 5
        7 c done 5 value=null token=2
        8 c call read c 6
        9 c done 6 value=1 token=2""",
    "a paused holder is refused by the cell": """
        1 a call open c 1 token=1
        2 a done 1 value=null version=1
        3 b call open c 2 token=2
        4 b done 2 value=null version=2
        5 a call put c 3 value=1 under=1
        6 a refused 3
        7 b call put c 4 value=2 under=2
        8 b done 4 version=3
        9 a call read c 5
        10 a done 5 value=2 version=3 token=2""",
    "a lease opens twice; the first opening is over": """
        1 a call open c 1 token=1
        2 a done 1 version=1
        3 a call open c 2 token=1
        4 a done 2 version=2
        5 a call put c 3 value=1 under=1
        6 a refused 3
        7 a call put c 4 value=2 under=2
        8 a done 4 version=3""",
    "a refused opening may have stood for a while": """
        1 a call open c 1 token=1
        2 a done 1 version=1
        3 b call open c 2 token=2
        4 a call put c 3 value=1 under=1
        5 a refused 3
        6 c call open c 4 token=3
        7 c done 4 version=3
        8 b refused 2""",
    "a put of unknown outcome is seen by the next to open": """
        1 a call open c 1 token=1
        2 a done 1 version=1
        3 a call put c 2 value=1 under=1
        4 b call open c 3 token=2
        5 b done 3 value=1 version=3""",
    "a put of unknown outcome lands late, yet before an opening that was open all the time": """
        1 a call open c 1 token=1
        2 a done 1
        3 b call open c 2 token=2
        4 a call put c 3 value=1 under=1
        5 a unknown 3
        6 a call put c 4 value=2 under=1
        7 a done 4
        8 b done 2 value=1""",
    "a server that lost its data, or a cell that was dropped, begins anew": """
        1 a call open c 1 token=1
        2 a done 1 version=1
        3 a call put c 2 value=1 under=1
        4 a done 2 version=2
        5 n call drop c 3
        6 n done 3
        7 a call put c 4 value=2 under=1
        8 a refused 4
        9 b call open c 5 token=2
        10 b done 5 value=null version=1""",
}

BAD = {
    "a put is accepted at another version than it expects": (
        "3",
        """
        1 a call open x 1 token=5
        2 a done 1 value=null version=1
        3 a call put x 2 under=1 value=1 expects=1
        4 a done 2 version=2
        5 a call put x 3 under=1 value=2 expects=1
        6 a done 3 version=3""",
    ),
    "a put is refused at the version that it expects": (
        "2",
        """
        1 a call open x 1 token=5
        2 a done 1 value=null version=1
        3 a call put x 2 under=1 value=1 expects=1
        4 a refused 2""",
    ),
    "stale read": (
        "2",
        """
        1 a call write x 1 value=1
        1.1 a done 1
        1.2 b call read x 2
        1.3 b done 2 value=null""",
    ),
    "new, then old (Lamport's regular register is not atomic)": (
        "3",
        """
        1 a call write x 1 value=1
        2 b call read x 2
        3 b done 2 value=1
        4 b call read x 3
        5 b done 3 value=null
        6 a done 1""",
    ),
    "lost update: both compare-and-sets win": (
        "3",
        """
        1 a call write x 1 value=0
        2 a done 1
        3 a call cas x 2 expects=0 value=1
        3 b call cas x 3 expects=0 value=2
        4 a done 2 value=true
        5 b done 3 value=true""",
    ),
    "lost update: two raise it to the same": (
        "2",
        """
        1 a call incr x 1
        1 b call incr x 2
        2 a done 1 value=1
        3 b done 2 value=1""",
    ),
    "reordered writes": (
        "3",
        """
        1 a call write x 1 value=1
        2 a done 1
        3 a call write x 2 value=2
        4 a done 2
        5 b call read x 3
        6 b done 3 value=1""",
    ),
    "two readers that see two writes in different orders": (
        "6",
        """
        1 a call write x 1 value=1
        1 b call write x 2 value=2
        2 c call read x 3
        3 c done 3 value=1
        4 c call read x 4
        5 c done 4 value=2
        6 d call read x 6
        7 d done 6 value=1
        8 a done 1
        9 b done 2""",
    ),
    "a value that nobody wrote": (
        "2",
        """
        1 a call write x 1 value=1
        2 b call read x 2
        3 b done 2 value=7
        4 a done 1""",
    ),
    "an unknown write is seen, gone, and seen again": (
        "4",
        """
        1 a call write x 1 value=1
        2 a unknown 1
        3 b call read x 2
        4 b done 2 value=1
        5 b call write x 3 value=2
        6 b done 3
        7 b call read x 4
        8 b done 4 value=1""",
    ),
    "a surely failed write is seen": (
        "2",
        """
        1 a call write x 1 value=1
        2 a failed 1
        3 b call read x 2
        4 b done 2 value=1""",
    ),
    "more raises than were ever called": (
        "3",
        """
        1 a call incr x 1
        1 b call incr x 2
        2 c call incr x 3
        3 c done 3 value=4""",
    ),
    "a raise of unknown outcome is seen before it was called": (
        "2",
        """
        1 a call incr x 1
        2 b call incr x 2
        3 b done 2 value=3
        4 a call incr x 3""",
    ),
    "a paused holder writes": (
        "3",
        """
        1 a call open c 1 token=1
        2 a done 1 version=1
        3 b call open c 2 token=2
        4 b done 2 version=2
        5 a call put c 3 value=1 under=1
        6 a done 3""",
    ),
    "an opening under an older token": (
        "2",
        """
        1 a call open c 1 token=2
        2 a done 1 version=1
        3 b call open c 2 token=1
        4 b done 2""",
    ),
    "a put that was refused is there": (
        "4",
        """
        1 a call open c 1 token=1
        2 a done 1 version=1
        3 b call open c 2 token=2
        4 b done 2 version=2
        5 a call put c 3 value=1 under=1
        6 a refused 3
        7 b call read c 4
        8 b done 4 value=1""",
    ),
    "a refusal without a reason": (
        "2",
        """
        1 a call open c 1 token=1
        2 a done 1 version=1
        3 a call put c 2 value=1 under=1
        4 a refused 2""",
    ),
    "a put lands twice, over a later one": (
        "4",
        """
        1 a call open c 1 token=1
        2 a done 1 version=1
        3 a call put c 2 value=1 under=1
        4 a done 2 version=2
        5 a call put c 3 value=2 under=1
        6 a done 3 version=3
        7 b call open c 4 token=2
        8 b done 4 value=1 version=5""",
    ),
    "an acknowledged put is gone": (
        "3",
        """
        1 a call open c 1 token=1
        2 a done 1 version=1
        3 a call put c 2 value=1 under=1
        4 a done 2 version=2
        5 b call open c 3 token=2
        6 b done 3 value=null version=3""",
    ),
}


@pytest.mark.parametrize("name", GOOD)
def test_what_can_be_put_in_an_order_is_right(name: str) -> None:
    verdict = linearizable.check(story(GOOD[name]))
    assert verdict.ok, verdict.violations
    assert verdict.checked


@pytest.mark.parametrize("name", BAD)
def test_what_cannot_be_is_named(name: str) -> None:
    culprit, text = BAD[name]
    verdict = linearizable.check(story(text))
    assert not verdict.ok
    said = proof(verdict)
    assert any(str(id) == culprit for what, id in said if what in ("done", "refused")), (said, verdict.violations)


def test_a_violation_says_what_stood_and_what_was_seen() -> None:
    verdict = linearizable.check(story(BAD["an acknowledged put is gone"][1]))
    assert verdict.violations[0].text == (
        "impossible result: b's open of 'c' was answered with value None, version 3. That cannot be explained: "
        "the key's state before it was value 1, version 2, opened 1 under token 1"
    )


def test_each_key_is_checked_for_itself() -> None:
    cell = [{**event, "id": f"c{event.get('id')}"} for event in story(GOOD["a paused holder is refused by the cell"])]
    for event in cell:
        if "under" in event:
            event["under"] = f"c{event['under']}"
    verdict = linearizable.check(by_time([*story(BAD["stale read"][1]), *cell]))
    assert verdict.counts.total() == 1
    assert "'x'" in verdict.violations[0].text
    assert {event["key"] for event in verdict.violations[0].events if "key" in event} == {"x"}


def brute(model: Model, operations: Sequence[HistoryOperation]) -> bool:
    """Every order of every subset of what may not have been done: right by being simple."""
    model.prepare(operations)
    ghosts = [HistoryOperation(one.call, one.end, UNKNOWN, "open", None, None, False, None, None, one.fence)
              for one in operations if one.op == "open" and one.outcome == "refused"]  # fmt: skip
    sure = [one for one in operations if one.outcome != UNKNOWN]
    maybe = [*(one for one in operations if one.outcome == UNKNOWN), *ghosts]

    def end(one: HistoryOperation) -> float:
        return one.end["at"] if one.end is not None and (one.outcome != UNKNOWN or one in ghosts) else float("inf")

    def explained(state: State, left: frozenset[HistoryOperation]) -> bool:
        if not left:
            return True
        first = min(map(end, left))
        for one in left:
            if (
                one.call["at"] <= first
                and (after := model.step(state, one)) is not None
                and explained(after, left - {one})
            ):
                return True
        return False

    return any(
        explained(model.initial(), frozenset([*sure, *some]))
        for count in range(len(maybe) + 1)
        for some in itertools.combinations(maybe, count)
    )


def register_history(random: Random) -> list[Event]:
    """Answers at random, so that about half of all cannot be put in an order."""
    events: list[Event] = []
    at, free, open_ = 0.0, list("abcde"), list[Event]()
    for number in range(random.randint(2, 7)):
        while free == [] or (open_ and random.random() < 0.5):
            at += random.choice([0.0, 1.0])
            call = open_.pop(random.randrange(len(open_)))
            free.append(call["who"])
            events.append(_answer(random, call, at))
        at += random.choice([0.0, 1.0])
        op = random.choice(["write", "read", "cas", "incr"])
        call = {"at": at, "what": "call", "who": free.pop(), "id": number, "op": op, "key": "x"}
        if op in ("write", "cas"):
            call |= {"value": random.randint(0, 2), "expects": random.choice([None, 0, 1])}
        events.append(call)
        open_.append(call)
    return events + [_answer(random, call, at + 1.0) for call in open_ if random.random() < 0.8]


def raises_history(random: Random) -> list[Event]:
    """Raises of one counter, most of unknown outcome, and answers that are near enough to be right at times."""
    events: list[Event] = []
    for number in range(random.randint(3, 8)):
        at = float(number)
        events.append({"at": at, "what": "call", "who": f"w{number}", "id": number, "op": "incr", "key": "x"})
        if random.random() < 0.4:
            late = random.choice([0.5, 0.5, 2.5])
            value = random.randint(1, number + 1)
            events.append({"at": at + late, "what": "done", "who": f"w{number}", "id": number, "value": value})
    return by_time(events)


def _answer(random: Random, call: Event, at: float) -> Event:
    what = random.choice(["done"] * 7 + ["unknown", "refused", "failed"])
    answer: Event = {"at": at, "what": what, "who": call["who"], "id": call["id"]}
    if what == "done" and call["op"] != "write":
        answer["value"] = random.random() < 0.5 if call["op"] == "cas" else random.choice([None, 0, 1, 2])
    return answer


def judged(model: Model, events: list[Event]) -> tuple[bool, bool]:
    """By the search, and by trying all orders."""
    [operations] = linearizable.by_key(events).values()
    found = linearizable.search(model, operations) is None
    return found, brute(type(model)(), operations)


@pytest.fixture(params=["seldom", "always"], autouse=True)
def pruned(request: pytest.FixtureRequest, monkeypatch: pytest.MonkeyPatch) -> None:
    """Small histories would never have so many configurations."""
    if request.param == "always":
        monkeypatch.setattr(order_search, "PRUNE_ABOVE", 0)


@given(st.integers(0, 1 << 32))
@settings(max_examples=scaled(200), deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_the_search_finds_an_order_exactly_where_there_is_one(seed: int) -> None:
    found, there_is = judged(RegisterModel(), register_history(Random(seed)))
    assert found == there_is


@given(st.integers(0, 1 << 32))
@settings(max_examples=scaled(150), deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_so_it_does_where_outcomes_are_unknown_and_alike(seed: int) -> None:
    found, there_is = judged(RegisterModel(), raises_history(Random(seed)))
    assert found == there_is


@given(st.integers(0, 1 << 32), st.booleans(), st.booleans())
@settings(max_examples=scaled(150), deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
@example(322, True, False)  # two ways to one state, of which one saw what a read saw
def test_so_it_does_of_cells_right_and_wrong(seed: int, versions: bool, wrong: bool) -> None:
    random = Random(seed)
    events = CellRun(random, operations=random.randint(3, 8), clients=5, faults=0.15, versions=versions).run()
    done = [event for event in events if event["what"] in ("done", "refused")]
    if wrong and done:
        event = random.choice(done)
        new = random.choice([{"what": "refused"}, {"value": "v1"}, {"value": None}, {"version": 2}])
        events = changed(events, event, **new)
    found, there_is = judged(CellModel(), events)
    assert found == there_is
    assert wrong or found


@given(st.integers(0, 1 << 32))
@settings(max_examples=scaled(12), deadline=None, suppress_health_check=[HealthCheck.function_scoped_fixture])
def test_what_clients_see_of_the_reference_engine_is_right_and_a_changed_answer_is_noticed(seed: int) -> None:
    random = Random(seed)
    events = CellRun(random, operations=200, clients=6, faults=0.08).run()
    assert linearizable.check(events).ok
    answers = [event for event in events if event["what"] == "done" and "token" in event]  # reads
    event = random.choice(answers)
    for wrong in ({"value": "never"}, {"version": event["version"] + 1000}, {"token": event["token"] + 1000}):
        assert not linearizable.check(changed(events, event, **wrong)).ok


@pytest.mark.parametrize("clients", [5, 10])
def test_a_thousand_operations_of_one_cell_take_less_than_a_second(clients: int) -> None:
    """Which is what 20,000 steps take at the most."""
    events = CellRun(Random(clients), operations=1000, clients=clients, faults=0.02).run()
    verdict = linearizable.check(events, most_steps=20_000)
    assert verdict.ok, verdict
    assert verdict.checked > 950


def test_hundreds_of_unknown_outcomes_leave_a_long_history_decided() -> None:
    """As of a counter in ten minutes of storm: each kill leaves a raise that was done, or may be at any time."""
    random = Random(1)
    events, value = list[Event](), 0
    for number in range(4000):
        call = {"at": float(number), "what": "call", "who": f"w{number % 5}", "id": number, "op": "incr", "key": "x"}
        events.append(call)
        unknown = random.random() < 0.1
        value += not unknown or random.random() < 0.5
        if not unknown:
            events.append({"at": number + 0.5, "what": "done", "who": call["who"], "id": number, "value": value})
    verdict = linearizable.check(events, most_steps=20_000)
    assert verdict.ok, verdict
    assert verdict.checked == 4000
    last = events[-1]
    for wrong in (last["value"] - 1, last["value"] + 400):
        assert not linearizable.check(changed(events, last, value=wrong), most_steps=20_000).ok
        assert linearizable.check(changed(events, last, value=wrong), most_steps=20_000).counts


def test_a_search_that_would_take_too_long_is_given_up_and_says_so() -> None:
    lines = [f"1 w{number} call write x {number} value={number}" for number in range(14)]
    lines += [f"2 w{number} done {number}" for number in range(14)]
    verdict = linearizable.check(story("\n".join(lines)), most_steps=10_000)
    assert not verdict.ok
    assert verdict.counts.total() == 0
    assert "'x': checking 14 operations would take more than 10,000 steps" in verdict.undecided[0]
