"""The rule of admission: the admitted claims are always the first in the order of tokens."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

from holdfast.core.turnstile import admitted, blockers, check_capacity, next_token
from holdfast.errors import Misuse
from holdfast.model import Turnstile

QUEUES = st.lists(st.integers(0, 5), max_size=12)
CAPACITIES = st.integers(1, 8)
CLAIMS = st.lists(st.tuples(st.integers(0, 5), CAPACITIES), max_size=12)
"""The weights and capacities of claims, as in a semaphore whose size changes."""


@given(CLAIMS)
def test_a_claim_is_admitted_when_all_ahead_and_itself_fit(claims: list[tuple[int, int]]) -> None:
    weights = [weight for weight, _ in claims]
    fits = [sum(weights[: place + 1]) <= capacity for place, (_, capacity) in enumerate(claims)]
    assert admitted(claims) == next((place for place, one in enumerate(fits) if not one), len(claims))


@given(QUEUES, CAPACITIES)
def test_with_one_capacity_all_that_fit_are_admitted(weights: list[int], capacity: int) -> None:
    fits = [sum(weights[: place + 1]) <= capacity for place in range(len(weights))]
    assert admitted((weight, capacity) for weight in weights) == sum(fits)


@given(CLAIMS, st.data())
def test_an_admitted_claim_stays_admitted_when_others_leave(claims: list[tuple[int, int]], data: st.DataObject) -> None:
    if not claims:
        return
    before = admitted(claims)
    gone = data.draw(st.integers(0, len(claims) - 1))
    after = admitted(claims[:gone] + claims[gone + 1 :])
    assert after >= before - (gone < before)


@given(CLAIMS)
def test_holders_never_weigh_more_than_the_largest_capacity_among_them(claims: list[tuple[int, int]]) -> None:
    holders = claims[: admitted(claims)]
    assert sum(weight for weight, _ in holders) <= max((capacity for _, capacity in holders), default=0)


@given(QUEUES, st.integers(0, 5), CAPACITIES)
def test_a_waiter_cannot_fit_while_all_its_blockers_stand_and_needs_each_of_them(
    ahead: list[int], weight: int, capacity: int
) -> None:
    weight = min(weight, capacity)
    watched = [ahead[place] for place in blockers(ahead, weight, capacity)]
    fits = sum(ahead) + weight <= capacity
    assert (not watched) == fits
    if watched:
        assert sum(watched) + weight > capacity  # while they stay it cannot fit, whoever else goes
        assert sum(watched) - min(watched) + weight <= capacity  # and no fewer of them do


def test_a_mutex_watches_one_a_reader_the_nearest_writer_and_a_semaphore_as_many_as_it_has_permits() -> None:
    assert blockers([1, 1, 1], 1, 1) == [0]
    assert blockers([1, 1, 9, 1, 9], 1, 9) == [2]
    assert sorted(blockers([1] * 5, 1, 2)) == [0, 1]


def test_another_capacity_is_refused_except_for_a_semaphore() -> None:
    check_capacity(Turnstile("lock", "x", 1), 1)
    with pytest.raises(Misuse, match="in use with capacity 2"):
        check_capacity(Turnstile("lock", "x", 1), 2)
    check_capacity(Turnstile("semaphore", "x", 1), 2)


def test_a_token_is_above_the_last_and_the_clock() -> None:
    assert next_token(0, 1_000.9) == 1_000
    assert next_token(2_000, 1_000) == 2_001
