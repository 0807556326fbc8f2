"""Which claims a waiting client watches on ZooKeeper."""

from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from holdfast.core.turnstile import admitted

pytest.importorskip("kazoo")

from holdfast.engines.zookeeper import listing
from holdfast.engines.zookeeper.queue import ClaimQueue, is_unordered


def listed(weights: list[int], capacity: int) -> list[str]:
    return named([(weight, capacity) for weight in weights])


def named(claims: list[tuple[int, int]]) -> list[str]:
    return [f"1c!{capacity}!{weight}!-!id{place}!{place:010d}" for place, (weight, capacity) in enumerate(claims)]


@given(st.lists(st.integers(0, 8), min_size=1, max_size=9), st.integers(1, 8))
def test_a_waiter_cannot_fit_while_those_that_it_watches_stand_and_needs_each_of_them(
    weights: list[int], capacity: int
) -> None:
    weights = [min(weight, capacity) for weight in weights]
    names = listed(weights, capacity)
    queue = ClaimQueue(names)
    for place, weight in enumerate(weights):
        watched = [names.index(name) for name in queue.blockers(names[place])]
        if place < admitted((one, capacity) for one in weights):
            assert watched == []
            continue
        assert all(one < place for one in watched)
        kept_out_by = sum(weights[one] for one in watched)
        assert kept_out_by + weight > capacity  # whoever else goes
        assert all(kept_out_by - weights[one] + weight <= capacity for one in watched)


@given(st.lists(st.tuples(st.integers(1, 4), st.integers(4, 8)), min_size=1, max_size=9))
def test_while_the_size_changes_a_waiter_stays_one_as_long_as_those_that_it_watches_stay(
    claims: list[tuple[int, int]],
) -> None:
    names = named(claims)
    queue = ClaimQueue(names)
    for name in names:
        watched = queue.blockers(name)
        assert bool(watched) == (not queue.is_admitted(name))
        if watched:  # even if all other claims leave
            left = [one for one in names if one in watched or one == name]
            assert not ClaimQueue(left).is_admitted(name)
            assert name not in watched


@given(st.lists(st.tuples(st.integers(1, 4), st.integers(4, 8)), min_size=2, max_size=9))
def test_a_claim_takes_the_place_of_its_predecessor(claims: list[tuple[int, int]]) -> None:
    names = named(claims)
    queue = ClaimQueue(names)
    for name in names:
        predecessor = queue.predecessor(name)
        if predecessor and queue.is_admitted(predecessor):
            assert ClaimQueue([one for one in names if one != predecessor]).is_admitted(name)


def test_a_lock_watches_one_readers_the_writer_and_a_semaphore_as_many_as_it_has_permits() -> None:
    for weights, capacity, watched in (([1, 1, 1], 1, [1]), ([9, 1, 1, 1], 9, [0]), ([1] * 5, 2, [3, 2])):
        names = listed(weights, capacity)
        assert sorted(ClaimQueue(names).blockers(names[-1])) == sorted(names[one] for one in watched)


def test_claims_that_clients_have_numbered_keep_their_order_beside_those_of_a_full_counter() -> None:
    sequences = [2**31 - 2, 2**31 - 1, 2**31, -(2**31) + 1, 2**31 + 2]
    names = [f"1c!1!1!-!id{place}!{sequence:010d}" for place, sequence in enumerate(sequences)]
    assert list(ClaimQueue(reversed(names)).names) == names
    assert [is_unordered(name) for name in names] == [False, True, False, True, False]


def test_listings_that_overlap_leave_each_others_pages_whole(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(listing, "PAGE", 2)
    state: Any = SimpleNamespace(
        sync=None, space="", addresses=[], checked=lambda reply, wrote: reply, turnstile_path=str
    )
    first = listing.list_page(state, "", "")
    next(first)
    first.send([None, ["lock:a", "lock:b", "lock:c"]])
    other = listing.list_page(state, "", "lock:b")
    next(other)
    for operation, names, expected in ((first, ["a", "b"], "lock:b"), (other, ["c"], "")):
        with pytest.raises(StopIteration) as over:
            operation.send([listed([1], 1) for _ in names])
        assert [one.turnstile.name for one in over.value.value.found] == names
        assert over.value.value.next == expected
