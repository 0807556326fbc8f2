"""`holdfast choose ring` recommends only what meets the answers, for every combination of answers."""

from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from holdfast import placement
from holdfast._commands.choose.algorithms import CANDIDATES, RingFigures, shipped_ring_figures
from holdfast._commands.choose.measure_rings import maker, measure
from holdfast._commands.choose.question import with_defaults
from holdfast._commands.choose.rings import OTHERS, QUESTIONS, RingAnswers, RingMeasured, advise
from holdfast._commands.choose.shipped import FigureSource
from holdfast.placement import Node
from tests.support.seeds import scaled

SIZES = (1, 3, 10, 100, 1000, 10_000, 100_000, 1_000_000)


def release(nodes: int) -> RingMeasured:
    size, found = shipped_ring_figures(nodes)
    return RingMeasured(size, found, FigureSource("a test", "no machine"))


def answered(nodes: int, **given: Any) -> RingAnswers:
    """The rest by default."""
    return RingAnswers(**with_defaults(QUESTIONS, {"nodes": nodes, **given}))


def best_of(answers: RingAnswers) -> str | None:
    best = advise(answers, release(answers.nodes)).choice.best
    return best.algorithm.key if best else None


def all_answers() -> st.SearchStrategy[RingAnswers]:
    numbers: dict[str, st.SearchStrategy[Any]] = {
        "nodes": st.sampled_from(SIZES),
        "replicas": st.sampled_from([1, 2, 3]),
        "lookup_ns": st.sampled_from([0.0, 35.0, 50.0, 100.0, 1000.0]),
        "memory_mb": st.sampled_from([0.0, 0.001, 0.1, 1.0, 100.0]),
        "excess": st.sampled_from([0.0, 1.0, 1.02, 1.1, 1.3, 2.0]),
    }
    chosen = {
        one.name: numbers[one.name] if one.name in numbers else st.sampled_from(sorted(one.choices))
        for one in QUESTIONS
    }
    return st.builds(RingAnswers, **chosen)


WEIGHTS = {"ring", "rendezvous", "maglev", "ketama-libmemcached", "ketama-twemproxy", "envoy-ring", "envoy-maglev"}
BY_NAMES = {"ring", "rendezvous", "multiprobe", "maglev"}
"""Told once more, by hand: the test does not ask the rules what they ask."""


@settings(max_examples=scaled(400), deadline=None)
@given(answers=all_answers())
def test_a_candidate_that_does_not_meet_a_requirement_is_never_recommended(answers: RingAnswers) -> None:
    advice = advise(answers, release(answers.nodes))
    for placed in advice.choice.ranked:
        key, figures = placed.candidate.algorithm.key, placed.candidate.figures
        if answers.agree in OTHERS:
            assert placed.candidate.algorithm.places_as == answers.agree
            continue
        assert figures is not None
        if answers.weights == "yes":
            assert key in WEIGHTS
        if answers.churn == "any":
            assert key != "jump"
        if answers.agree == "names":
            assert key in BY_NAMES
        if answers.holds == "data":
            assert key != "maglev"
            assert not (key == "anchor" and answers.zones == "yes" and answers.replicas > 1)
        if answers.ranges == "yes":
            assert key == "ring"
        lookup_ns = figures.batch_ns if answers.lookups == "batch" else figures.one_ns
        assert not answers.lookup_ns or lookup_ns <= answers.lookup_ns
        assert not answers.memory_mb or figures.bytes_per_node * answers.nodes <= answers.memory_mb * 1e6
        assert not answers.excess or (figures.excess is not None and figures.excess <= answers.excess)
    assert all(refused.reasons and all(refused.reasons) for refused in advice.choice.refused)
    if advice.choice.runner_up is not None:
        assert advice.choice.runner_up.candidate.algorithm is not advice.choice.ranked[0].candidate.algorithm
        assert advice.choice.runner_up.behind


RECOMMENDED = {
    "ring": answered(10),
    "rendezvous": answered(10, weights="yes", prefer="even"),
    "multiprobe": answered(1000, excess=1.1, lookup_ns=500),
    "maglev": answered(1000, holds="cache", prefer="fast"),
    "jump": answered(50, churn="end", agree="state", prefer="small"),
    "choose": answered(1000, agree="state", prefer="small"),
    "anchor": answered(1000, agree="state", prefer="fast"),
    "ketama-libmemcached": answered(5, weights="yes", agree="libmemcached"),
    "ketama-twemproxy": answered(5, agree="twemproxy"),
    "envoy-ring": answered(5, agree="envoy-ring"),
    "envoy-maglev": answered(5, agree="envoy-maglev"),
}


@pytest.mark.parametrize("key", [one.key for one in CANDIDATES])
def test_each_algorithm_is_the_best_for_somebody(key: str) -> None:
    assert best_of(RECOMMENDED[key]) == key


@pytest.mark.parametrize("nodes", SIZES)
def test_the_default_is_the_ring(nodes: int) -> None:
    assert best_of(answered(nodes)) == "ring"
    assert best_of(answered(nodes, ranges="yes", prefer="even")) == "ring"


def test_only_copies_that_spread_over_zones_keep_anchor_out() -> None:
    for zones, replicas, refused in (("yes", 2, True), ("yes", 1, False), ("no", 2, False)):
        answers = answered(100, agree="state", zones=zones, replicas=replicas)
        choice = advise(answers, release(100)).choice
        assert ("anchor" in {one.candidate.algorithm.key for one in choice.refused}) is refused


@pytest.mark.parametrize(("strays", "says"), [(0.85, "stay: 85% of what moved"), (0.001, "stay"), (0.0, "stay")])
def test_an_algorithm_that_is_refused_for_moving_keys_is_not_said_to_have_moved_none(strays: float, says: str) -> None:
    measured = RingMeasured(3, {"maglev": RingFigures(10, 10, 1, 1, 1, 1, 1, strays)}, FigureSource("a test", "none"))
    (refused,) = (one for one in advise(answered(3), measured).choice.refused if one.candidate.figures)
    assert refused.reasons == (f"moves keys between nodes that {says}",)


def test_nothing_left_is_no_answer() -> None:
    assert best_of(answered(1000, weights="yes", excess=1.01, lookup_ns=50)) is None


def test_a_batch_goes_by_the_figures_of_batches() -> None:
    quick_alone = RingFigures(10, 100, 100, 1, 1, 1, 1, 0)
    quick_in_batches = replace_figures(quick_alone, one_ns=100, batch_ns=10)
    measured = RingMeasured(3, {"ring": quick_alone, "rendezvous": quick_in_batches}, FigureSource("a test", "none"))
    for lookups, key in (("one", "ring"), ("batch", "rendezvous")):
        best = advise(answered(3, lookups=lookups, prefer="fast"), measured).choice.best
        assert best is not None
        assert best.algorithm.key == key


def replace_figures(figures: RingFigures, **changes: float) -> RingFigures:
    return figures._replace(**changes)


@pytest.mark.parametrize("one", CANDIDATES, ids=lambda one: one.key)
def test_the_code_that_is_advised_makes_what_was_measured(one: Any) -> None:
    names = ["a", "b", "c"]
    made = eval(one.code_for(3), {**vars(placement), "placement": placement, "nodes": names})
    assert isinstance(made, placement.Placement)
    assert made.fingerprint() == maker(one, dict.fromkeys(names, Node()))().fingerprint()


def test_measured_on_nodes_and_keys_of_ones_own() -> None:
    nodes = {"a": Node(2.0), "b": Node(), "c": Node(), "d": Node()}
    found = measure(nodes, [f"user:{number}" for number in range(3000)])
    assert set(found) == {"ring", "rendezvous", "maglev"}, "the others have no weights"
    for key, figures in found.items():
        assert min(figures.one_ns, figures.batch_ns, figures.bytes_per_node, figures.build_ms, figures.change_ms) > 0
        assert figures.excess is not None
        assert figures.moved is not None
        assert 1 <= figures.excess < 1.5
        assert figures.moved >= 1 if key == "maglev" else figures.moved == 1
        assert figures.strays == 0 or key == "maglev"


def test_measured_of_what_others_place_only_that() -> None:
    found = measure(dict.fromkeys(("a", "b"), Node()), range(500), places_as="twemproxy")
    assert set(found) == {"ketama-twemproxy"}
    assert set(measure({"alone": Node()}, range(10))) == {one.key for one in CANDIDATES if not one.places_as}


def test_the_nearest_number_of_nodes_is_taken() -> None:
    assert [shipped_ring_figures(nodes)[0] for nodes in SIZES] == [10, 10, 10, 100, 1000, 10_000, 100_000, 100_000]
    assert [shipped_ring_figures(nodes)[0] for nodes in (31, 32, 400)] == [10, 100, 1000]


def test_every_algorithm_of_the_release_has_figures_of_every_size() -> None:
    for nodes in SIZES:
        assert set(shipped_ring_figures(nodes)[1]) == {one.key for one in CANDIDATES if not one.places_as}


def test_more_is_asked_and_nothing_comes_in_that_was_ruled_out() -> None:
    def left(asked: RingAnswers) -> set[str]:
        return {placed.candidate.algorithm.key for placed in advise(asked, release(asked.nodes)).choice.ranked}

    easy = answered(100, holds="cache", churn="end", agree="state", replicas=2)
    changes: list[dict[str, Any]] = [
        {"weights": "yes"}, {"churn": "any"}, {"holds": "data"}, {"agree": "names"}, {"ranges": "yes"},
        {"lookup_ns": 50.0}, {"memory_mb": 0.02}, {"excess": 1.01},
    ]  # fmt: skip
    for change in changes:
        assert left(replace(easy, **change)) < left(easy), change
