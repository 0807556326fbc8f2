"""A hint is small, and does no harm if it is written to the node as it is."""

import pytest

from holdfast.store.data.hint import MOST_HINT_BYTES, hint_for
from holdfast.store.data.record import ABSENT, KEPT, Record, RecordKey, WriteStamp, accept

KEY = RecordKey(7, b"k")
NOW_MS = 1_800_000_000_000
OLDER = Record(WriteStamp(0, 5, 99), b"older")


@pytest.mark.parametrize("strict", [True, False])
@pytest.mark.parametrize("key", [KEY, RecordKey(7, bytes(60_000))], ids=["short", "long"])
@pytest.mark.parametrize("size", [None, 1, MOST_HINT_BYTES, 100_000])
@pytest.mark.parametrize("writer", [0, 70_000])
@pytest.mark.parametrize("stored", [ABSENT, OLDER])
def test_a_delivered_hint_never_keeps_the_write_itself_from_the_node(
    strict: bool, key: RecordKey, size: int | None, writer: int, stored: Record
) -> None:
    written = Record(WriteStamp(0, 6, writer), None if size is None else bytes(size), fence=WriteStamp(0, 7, 0))
    hinted_key, hint = hint_for(key, written, NOW_MS, strict=strict)
    assert len(hinted_key.key) + len(hint.value or b"") <= MOST_HINT_BYTES
    assert hinted_key.partition == key.partition
    _, delivered = accept(stored, hint)
    if strict:
        assert delivered in (stored, written)
    assert accept(delivered, written) == (KEPT, written)


def test_the_hint_for_a_large_value_of_a_cache_removes_the_older_value() -> None:
    _, hint = hint_for(KEY, Record(WriteStamp(0, 6, 70_000), bytes(1000)), NOW_MS, strict=False)
    assert accept(OLDER, hint)[1].value is None
