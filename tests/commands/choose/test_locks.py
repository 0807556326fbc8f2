"""`holdfast choose lock` recommends only what meets the answers, for every combination of answers."""

import itertools
from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from bench.availability.rehearsal import settings as production_settings
from holdfast._commands.choose.deployments import BY_KEY, DEPLOYMENTS, FAULTS
from holdfast._commands.choose.lock_figures import LockFigures, MeasuredLocks, shipped_lock_figures
from holdfast._commands.choose.lock_questions import QUESTIONS, LockAnswers
from holdfast._commands.choose.locking_modes import LockingMode, may_be_sticky
from holdfast._commands.choose.locks import LockAdvice, advise
from holdfast._commands.choose.question import with_defaults
from holdfast._commands.choose.shipped import FigureSource
from tests.support.seeds import scaled

RELEASE = shipped_lock_figures()
ONE = LockFigures(
    pair_s=2e-4, kept_pair_s=3e-6, handovers_per_s=1000, longest_wait_s=0.01, batched_per_s=100_000,
    batched_longest_wait_s=0.05,
)  # fmt: skip
"""As good on every deployment: only what they promise tells them apart."""
EQUAL = MeasuredLocks(dict.fromkeys(BY_KEY, ONE), FigureSource("a test", "no machine"), {})

GOES_ON_WITHOUT_A_NODE = {"etcd", "zookeeper", "quorum", "postgres-standby", "sentinel", "cluster"}
FAILS_OVER_TO_A_REPLICA = {"sentinel", "cluster"}
MAY_LOSE_A_NODE_AND_KEEP_ALL = GOES_ON_WITHOUT_A_NODE - FAILS_OVER_TO_A_REPLICA
KEEPS_ALL_WITHOUT_POWER = MAY_LOSE_A_NODE_AND_KEEP_ALL | {"redis-synced", "postgres"}
WITHOUT_STICKY_TOKENS = {"etcd", "zookeeper", "quorum"}
"""Told once more, by hand: the test does not ask the rules what they ask."""


def answered(machines: str, double: str, **given: Any) -> LockAnswers:
    """The rest by default."""
    return LockAnswers(**with_defaults(QUESTIONS, {"machines": machines, "double": double, **given}))


def all_answers() -> st.SearchStrategy[LockAnswers]:
    def one(name: str) -> st.SearchStrategy[Any]:
        question = next(question for question in QUESTIONS if question.name == name)
        if question.multiple:
            return st.frozensets(st.sampled_from(sorted(question.choices)))
        return st.sampled_from(sorted(question.choices))

    numbers: dict[str, st.SearchStrategy[Any]] = {
        "contenders": st.sampled_from([1, 2, 32, 999, 1000, 100_000]),
        "hold_ms": st.sampled_from([0.0, 1.0, 4.9, 5.0, 100.0, 1e6]),
        "takeover_s": st.sampled_from([0.0, 0.05, 0.5, 0.9, 1.0, 2.9, 3.0, 4.0, 5.0, 15.0, 60.0]),
        "latency_ms": st.sampled_from([0.0, 0.001, 0.01, 0.3, 1.0, 2.0, 5.0, 100.0]),
        "round_trip_ms": st.sampled_from([0.0, 0.5, 20.0]),
    }
    chosen = {asked.name: numbers[asked.name] if asked.name in numbers else one(asked.name) for asked in QUESTIONS}
    return st.builds(LockAnswers, **chosen)


@settings(max_examples=scaled(400), deadline=None)
@given(
    answers=all_answers(),
    figures=st.sampled_from([RELEASE, EQUAL, MeasuredLocks({}, FigureSource("a test", "none"), {})]),
)
def test_a_candidate_that_does_not_meet_a_requirement_is_never_recommended(
    answers: LockAnswers, figures: MeasuredLocks
) -> None:
    advice = advise(answers, figures)
    assert len(advice.choice.ranked) + len(advice.choice.refused) == len(DEPLOYMENTS)
    fenced = FAILS_OVER_TO_A_REPLICA if answers.double == "token" else set[str]()
    outlasts_a_node = GOES_ON_WITHOUT_A_NODE if answers.double == "waste" else MAY_LOSE_A_NODE_AND_KEEP_ALL | fenced
    for placed in advice.choice.ranked:
        key, one = placed.candidate.deployment.key, placed.candidate.deployment
        if answers.machines == "many":
            assert key != "sqlite"
        if answers.recipe != "lock" or answers.fair == "yes":
            assert key != "quorum"
        if "node" in answers.survive:
            assert key in outlasts_a_node
        if answers.site_loss == "continue":
            assert answers.sites == "3", "two data centres have no majority"
            assert key in outlasts_a_node
        if "power" in answers.survive and answers.double != "waste":
            assert key in KEEPS_ALL_WITHOUT_POWER | fenced
        if "restart" in answers.survive and answers.double != "waste":
            assert key in KEEPS_ALL_WITHOUT_POWER | fenced | {"sqlite"}
        if answers.contenders >= 1000:
            assert key not in ("etcd", "zookeeper")
        ttl_s = one.ttl_for(answers.takeover_s)
        noticed = (
            one.death_noticed_s
            if one.needs_death_detection(answers.takeover_s) or key == "sqlite"
            else one.claim_lasts_s(ttl_s)
        )
        assert noticed is not None
        assert noticed <= answers.takeover_s
        if answers.latency_ms and placed.candidate.pair_s is not None and not may_be_sticky(answers, one):
            assert placed.candidate.pair_s * 1e3 <= answers.latency_ms
    for refused in advice.choice.refused:
        assert refused.reasons
        assert all(refused.reasons)


@settings(max_examples=scaled(400), deadline=None)
@given(answers=all_answers(), figures=st.sampled_from([RELEASE, EQUAL]))
def test_there_is_a_way_to_take_it_and_it_meets_what_is_asked(answers: LockAnswers, figures: MeasuredLocks) -> None:
    advice = advise(answers, figures)
    if advice.choice.best is None:
        assert advice.mode is None
        return
    assert advice.mode is not None
    assert advice.mode.ranked
    lacks_tokens = answers.double == "token" and advice.choice.best.deployment.key in WITHOUT_STICKY_TOKENS
    for placed in advice.mode.ranked:
        way = placed.candidate.mode
        if answers.recipe != "lock" or lacks_tokens:
            assert way is LockingMode.QUEUE
        if answers.fair == "yes":
            assert way is not LockingMode.BATCH
        if answers.latency_ms:
            assert placed.candidate.pair_s is not None
            assert placed.candidate.pair_s * 1e3 <= answers.latency_ms


@settings(max_examples=scaled(150), deadline=None)
@given(answers=all_answers())
def test_the_runner_up_is_another_one_and_says_why_it_is_not_the_best(answers: LockAnswers) -> None:
    choice = advise(answers, RELEASE).choice
    if choice.runner_up is None:
        return
    assert choice.runner_up.candidate.deployment is not choice.ranked[0].candidate.deployment
    assert choice.runner_up.behind


@settings(max_examples=scaled(100), deadline=None)
@given(answers=all_answers(), fault=st.sampled_from(sorted(FAULTS)))
def test_to_ask_for_more_never_lets_in_what_was_ruled_out(answers: LockAnswers, fault: str) -> None:
    def left(asked: LockAnswers) -> set[str]:
        return {placed.candidate.deployment.key for placed in advise(asked, RELEASE).choice.ranked}

    less = left(answers)
    assert left(replace(answers, survive=answers.survive | {fault})) <= less
    assert left(replace(answers, machines="many", round_trip_ms=max(answers.round_trip_ms, 0.5))) <= less
    assert left(replace(answers, takeover_s=answers.takeover_s / 2)) <= less
    assert left(replace(answers, fair="yes")) <= less | ({"quorum"} & less)


RECOMMENDED: Mapping[str, LockAnswers] = {
    "sqlite": answered("one", "waste"),
    "redis": answered("many", "waste", running=frozenset({"redis"})),
    "redis-synced": answered("many", "cell", survive=frozenset({"restart"}), running=frozenset({"redis"})),
    "postgres": answered("many", "cell", survive=frozenset({"restart"}), running=frozenset({"postgres"})),
    "etcd": answered("many", "token", survive=frozenset({"node"}), running=frozenset({"etcd"})),
    "zookeeper": answered("many", "cell", survive=frozenset({"node"}), running=frozenset({"zookeeper"})),
    "quorum": answered("many", "token", survive=frozenset({"node"}), running=frozenset({"quorum"})),
    "postgres-standby": answered("many", "cell", survive=frozenset({"node"}), takeover_s=0.8),
    "sentinel": answered("many", "waste", survive=frozenset({"node"}), running=frozenset({"sentinel"})),
    "cluster": answered("many", "waste", survive=frozenset({"node"}), running=frozenset({"cluster"})),
}  # fmt: skip


@pytest.mark.parametrize("figures", [RELEASE, EQUAL], ids=["release", "equal"])
@pytest.mark.parametrize("key", [one.key for one in DEPLOYMENTS])
def test_each_deployment_is_the_best_for_somebody(key: str, figures: MeasuredLocks) -> None:
    best = advise(RECOMMENDED[key], figures).choice.best
    assert best is not None
    assert best.deployment.key == key


@pytest.mark.parametrize(
    ("way", "answers"),
    [
        (LockingMode.QUEUE, answered("one", "waste", contenders=8)),
        (LockingMode.QUEUE, answered("many", "token", contenders=1, running=frozenset({"etcd"}))),
        (LockingMode.STICKY, answered("one", "token", contenders=1)),
        (LockingMode.QUEUE, answered("one", "waste", recipe="semaphore", contenders=1)),
        (LockingMode.QUEUE, answered("one", "waste", contenders=8, hold_ms=1, fair="yes")),
        (LockingMode.STICKY, answered("one", "waste", contenders=1)),
        (LockingMode.STICKY, answered("one", "cell", contenders=8, again="same")),
        (LockingMode.BATCH, answered("one", "waste", contenders=8, hold_ms=0.1)),
    ],
    ids=lambda one: one.name if isinstance(one, LockingMode) else "",
)
def test_each_way_of_taking_is_the_best_for_somebody(way: LockingMode, answers: LockAnswers) -> None:
    found = advise(answers, RELEASE).mode
    assert found is not None
    assert found.best is not None
    assert found.best.mode is way


@pytest.mark.parametrize("key", sorted(BY_KEY.keys() - {"sqlite"}))
def test_a_sticky_lock_is_advised_for_fencing_only_where_it_has_tokens(key: str) -> None:
    answers = answered("many", "token", contenders=1, survive=frozenset(), running=frozenset({key}))
    advice = advise(answers, EQUAL)
    assert advice.choice.best is not None
    assert advice.choice.best.deployment.key == key
    assert advice.mode is not None
    assert advice.mode.best is not None
    has_tokens = key not in WITHOUT_STICKY_TOKENS
    assert (advice.mode.best.mode is LockingMode.STICKY) is has_tokens
    assert any("read lease.token while you hold" in warning for warning in advice.warnings) is has_tokens


def test_a_batch_is_for_what_is_held_for_less_than_it() -> None:
    for hold_ms, refused in ((4.9, False), (5.0, True)):
        way = advise(answered("one", "waste", contenders=8, hold_ms=hold_ms), RELEASE).mode
        assert way is not None
        assert (LockingMode.BATCH in {one.candidate.mode for one in way.refused}) is refused


def test_an_engine_that_runs_already_comes_first_unless_speed_is_asked_for() -> None:
    for key in ("redis", "postgres", "etcd", "zookeeper", "quorum", "sentinel", "cluster", "postgres-standby"):
        best = advise(answered("many", "waste", running=frozenset({key})), RELEASE).choice.best
        assert best is not None
        assert best.deployment.key == key


def test_the_sentinels_of_the_guide_are_recommended_for_a_fenced_database_but_not_for_cells() -> None:
    def advice_for(double: str) -> LockAdvice:
        return advise(answered("many", double, survive=frozenset(FAULTS), running=frozenset({"sentinel"})), RELEASE)

    fenced = advice_for("token")
    assert fenced.choice.best is not None
    assert fenced.choice.best.deployment.key == "sentinel"
    assert fenced.choice.best.deployment.url.endswith(f"?{production_settings.read().url_options}")
    assert any("a failover can lose the newest locks" in warning for warning in fenced.warnings)
    for double in ("cell", "unguarded"):
        assert "sentinel" in {refused.candidate.deployment.key for refused in advice_for(double).choice.refused}


def test_a_redis_that_runs_is_a_setting_away_from_one_that_keeps_all() -> None:
    answers = answered("many", "cell", survive=frozenset({"restart"}), running=frozenset({"redis"}))
    best = advise(answers, RELEASE).choice.best
    assert best is not None
    assert (best.deployment.key, best.setup_steps) == ("redis-synced", 1)


def test_speed_goes_by_turns_where_many_want_it_and_by_the_free_lock_where_nobody_else_does() -> None:
    slow_and_shared = replace(ONE, pair_s=1.0, handovers_per_s=50_000)
    quick_and_alone = replace(ONE, pair_s=1e-6, handovers_per_s=1)
    figures = MeasuredLocks({**EQUAL.figures, "redis": slow_and_shared, "etcd": quick_and_alone}, EQUAL.source, {})
    fast = answered("many", "waste", prefer="fast", round_trip_ms=0.0, hold_ms=0.0)
    found = [advise(replace(fast, contenders=count), figures).choice.best for count in (8, 1)]
    assert [best and best.deployment.key for best in found] == ["redis", "etcd"]


def test_how_long_it_is_held_can_make_speed_equal() -> None:
    figures = MeasuredLocks({**EQUAL.figures, "etcd": replace(ONE, handovers_per_s=20_000)}, EQUAL.source, {})
    fast = answered("many", "waste", prefer="fast", round_trip_ms=0.0)
    short, long = (advise(replace(fast, hold_ms=ms), figures).choice.best for ms in (0.0, 1000.0))
    assert short is not None
    assert long is not None
    assert (short.deployment.key, long.deployment.key != "etcd") == ("etcd", True)


def test_the_network_counts_once_for_each_round_trip() -> None:
    near, far = (advise(answered("many", "waste", round_trip_ms=ms), EQUAL).choice for ms in (0.0, 10.0))
    for choice, ms in ((near, 0.0), (far, 10.0)):
        for placed in choice.ranked:
            trips = placed.candidate.deployment.round_trips
            assert placed.candidate.pair_s == pytest.approx(ONE.pair_s + trips * ms / 1e3)


def test_figures_measured_here_count_instead_of_the_releases_and_have_the_network_in_them() -> None:
    here = MeasuredLocks(EQUAL.figures, EQUAL.source, {"redis": replace(ONE, pair_s=0.5)}, FigureSource("now", "here"))
    choice = advise(answered("many", "waste", round_trip_ms=10.0), here).choice
    found = {placed.candidate.deployment.key: placed.candidate.pair_s for placed in choice.ranked}
    assert found["redis"] == 0.5
    assert found["postgres"] == pytest.approx(ONE.pair_s + 0.02)


@pytest.mark.parametrize("one", DEPLOYMENTS, ids=lambda one: one.key)
def test_the_lease_that_is_advised_ends_in_time_and_is_no_shorter_than_it_must_be(one: Any) -> None:
    for takeover_s in (one.fastest_takeover_s, 1.0, 3.0, 4.125, 7.0, 15.0, 22.0, 60.0):
        if takeover_s < one.fastest_takeover_s:
            continue
        ttl_s = one.ttl_for(takeover_s)
        assert one.shortest_ttl_s <= ttl_s <= 15
        if not one.needs_death_detection(takeover_s) and one.servers:
            assert one.claim_lasts_s(ttl_s) <= takeover_s
            assert ttl_s == 15 or one.claim_lasts_s(ttl_s + 0.25) > takeover_s


@pytest.mark.parametrize(
    ("double", "says"),
    [
        ("cell", "get write access with cell.open(lease)"),
        ("token", "send lease.token"),
        ("unguarded", "no lock makes unchecked writes safe"),
    ],
)
def test_what_a_lease_alone_does_not_do_is_said(double: str, says: str) -> None:
    assert any(says in line for line in advise(answered("one", double), RELEASE).warnings)
    assert not any(says in line for line in advise(answered("one", "waste"), RELEASE).warnings)


def test_the_nearest_deployment_is_named_if_all_are_ruled_out() -> None:
    advice = advise(answered("one", "cell", survive=frozenset(FAULTS), takeover_s=0.05), RELEASE)
    assert advice.choice.best is None
    assert len(advice.choice.refused[0].reasons) == 1


def test_all_combinations_of_what_matters_most_have_an_answer_or_a_reason() -> None:
    subsets = [frozenset(some) for n in range(4) for some in itertools.combinations(FAULTS, n)]
    for machines, double, survive in itertools.product(("one", "many"), ("waste", "cell", "token"), subsets):
        best = advise(answered(machines, double, survive=survive), RELEASE).choice.best
        assert best is not None, (machines, double, survive)


@pytest.mark.parametrize("sites", ["1", "2"])
def test_without_a_third_site_nothing_goes_on_by_itself_and_the_ways_out_are_named(sites: str) -> None:
    advice = advise(answered("many", "token", sites=sites, site_loss="continue"), RELEASE)
    assert advice.choice.best is None
    third, others = advice.warnings
    assert "--sites 3" in third
    assert "synchronous standby" in others
    assert "a separate engine in each data centre" in others


@pytest.mark.parametrize(
    ("sites", "site_loss", "said"), [("2", "stop", "are really down"), ("3", "continue", "no data centre has a")]
)
def test_advice_for_several_sites_says_what_to_do_about_them(sites: str, site_loss: str, said: str) -> None:
    advice = advise(answered("many", "token", sites=sites, site_loss=site_loss, survive=frozenset({"node"})), RELEASE)
    assert advice.choice.best is not None
    assert advice.choice.best.deployment.key == "postgres-standby"
    assert said in advice.warnings[-1]
