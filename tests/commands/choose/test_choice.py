"""The rules and criteria of `holdfast choose`: each rejected choice has a reason, and there are no weights."""

from collections.abc import Iterator
from typing import NamedTuple

import pytest

from holdfast._commands.choose.choice import Criterion, choose
from holdfast._commands.choose.question import Question, with_defaults
from holdfast.errors import Misuse


class Thing(NamedTuple):
    name: str
    cost: float | None = 1.0
    speed: float | None = 1.0


COST = Criterion[Thing]("cost", lambda one: one.cost, lambda cost: f"{cost:g} €")
SPEED = Criterion[Thing]("speed", lambda one: one.speed, lambda speed: f"{speed:g}/s", more=True, tolerance=1.5)


def names(things: list[Thing], *criteria: Criterion[Thing]) -> list[str]:
    return [placed.candidate.name for placed in choose(things, lambda one: (), criteria).ranked]


def test_the_first_criterion_counts_more_than_all_others() -> None:
    assert names([Thing("dear", 2, 1000), Thing("cheap", 1, 1)], COST, SPEED) == ["cheap", "dear"]


def test_figures_within_the_tolerance_are_equal_and_the_next_criterion_decides() -> None:
    things = [Thing("a", 3, 100), Thing("b", 2, 70), Thing("c", 1, 60)]
    assert names(things, SPEED, COST) == ["b", "a", "c"]


def test_candidates_that_are_equal_in_all_criteria_stay_in_the_order_of_the_list() -> None:
    things = [Thing("second", 1, 10), Thing("first", 1, 14)]
    choice = choose(things, lambda one: (), [COST, SPEED])
    assert [placed.candidate.name for placed in choice.ranked] == ["second", "first"]
    assert choice.runner_up is not None
    assert choice.runner_up.behind == "equal in all criteria to the winner, which won only by being listed first"


def test_a_candidate_without_a_figure_ranks_last() -> None:
    assert names([Thing("unknown", 1, None), Thing("slow", 1, 1)], SPEED) == ["slow", "unknown"]
    assert names([Thing("unknown", None), Thing("dear", 10**6)], COST) == ["dear", "unknown"]
    assert names([Thing("a", None), Thing("b", None, 9)], COST, SPEED) == ["b", "a"]


def test_the_rest_is_ranked_among_itself_by_all_criteria() -> None:
    things = [Thing("slow", 2, 1), Thing("dear", 3, 9), Thing("best", 1, 1), Thing("quick", 2, 9)]
    assert names(things, COST, SPEED) == ["best", "quick", "slow", "dear"]


def test_each_but_the_best_says_which_criterion_put_it_behind() -> None:
    choice = choose([Thing("a", 1, 10), Thing("b", 1, 2), Thing("c", 5, 99)], lambda one: (), [COST, SPEED])
    assert [placed.behind for placed in choice.ranked] == ["", "speed: 2/s against 10/s", "cost: 5 € against 1 €"]


def test_a_rule_rules_out_with_every_reason_and_the_nearest_comes_first() -> None:
    def rules(one: Thing) -> Iterator[str]:
        if one.cost and one.cost > 1:
            yield "too dear"
        if one.speed and one.speed < 5:
            yield "too slow"

    choice = choose([Thing("neither", 2, 1), Thing("dear", 2, 9), Thing("good", 1, 9)], rules, [COST])
    assert [placed.candidate.name for placed in choice.ranked] == ["good"]
    assert [(one.candidate.name, one.reasons) for one in choice.refused] == [
        ("dear", ("too dear",)),
        ("neither", ("too dear", "too slow")),
    ]
    assert choice.runner_up is None
    assert choose([Thing("dear", 2)], rules, [COST]).best is None


FAULTS = Question("faults", "Which?", {"a": "one", "b": "other"}, frozenset[str](), multiple=True)
SIDE = Question("which_side", "Where?", {"left": "there", "right": "here"})
COUNT = Question("count", "How many?", default=3, whole=True, least=1, most=10)


def test_an_answer_is_one_of_those_that_are_known() -> None:
    assert SIDE.parse("left") == "left"
    assert FAULTS.parse("b, a") == {"a", "b"}
    assert FAULTS.parse("nothing") == frozenset()
    assert COUNT.parse("10") == 10
    assert [FAULTS.format(FAULTS.parse(text)) for text in ("b,a", "nothing")] == ["a,b", "nothing"]


@pytest.mark.parametrize(
    ("question", "text", "says"),
    [
        (SIDE, "up", "'up' is not one of the valid answers; choose from: left, right"),
        (SIDE, "", "'' is not one of the valid answers; choose from: left, right"),
        (SIDE, "nothing", "'nothing' is not one of the valid answers; choose from: left, right"),
        (FAULTS, "a,c", "'c' is not one of the valid answers; choose from: a, b, nothing"),
        (COUNT, "0", "from 1 to 10, not 0"),
        (COUNT, "2.5", "a whole number, not '2.5'"),
        (Question("s", "?", default=0.0), "nan", "from 0 to 1e+09, not nan"),
        (Question("s", "?", default=0.0), "-1", "from 0 to"),
        (Question("s", "?", default=0.0), "soon", "a number, not 'soon'"),
    ],
)
def test_an_invalid_answer_is_refused_with_the_valid_ones(question: Question, text: str, says: str) -> None:
    with pytest.raises(Misuse, match=says.replace("+", r"\+")):
        question.parse(text)


def test_a_question_without_a_default_is_asked_for_by_its_flag() -> None:
    with pytest.raises(
        Misuse,
        match=r"^a required flag is missing: add --which-side left\|right \(Where\?\); all other flags have defaults",
    ):
        with_defaults([FAULTS, SIDE, COUNT], {"faults": frozenset({"a"})})
    assert with_defaults([FAULTS, SIDE, COUNT], {"which_side": "left"}) == {
        "faults": frozenset(), "which_side": "left", "count": 3,
    }  # fmt: skip
