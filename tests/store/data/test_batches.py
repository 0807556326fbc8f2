"""Batches are bounded in number and in bytes."""

import pytest

from holdfast.store.data.batches import MOST_AT_ONCE, MOST_BYTES_AT_ONCE, ReplyTooLarge, batches


def test_a_batch_is_over_the_limit_only_if_it_has_one_item() -> None:
    half = MOST_BYTES_AT_ONCE // 2
    sizes = [1, 4 * half, half, half, 1]
    assert list(batches(sizes, int)) == [[1], [4 * half], [half, half], [1]]


def test_small_items_are_bounded_by_their_number() -> None:
    assert [len(batch) for batch in batches([1] * (MOST_AT_ONCE + 1), int)] == [MOST_AT_ONCE, 1]


@pytest.mark.parametrize("size", [MOST_BYTES_AT_ONCE + 1, 10**12])
@pytest.mark.parametrize("count", [2, 3, 1000])
def test_a_refused_batch_is_divided_into_smaller_ones_with_all_its_keys(size: int, count: int) -> None:
    parts = ReplyTooLarge(size).divide(range(count))
    assert [key for part in parts for key in part] == list(range(count))
    assert max(map(len, parts)) <= count // 2
