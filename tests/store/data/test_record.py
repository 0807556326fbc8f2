"""The rules by which a node accepts writes: the same record wins, in whatever order writes arrive."""

from itertools import permutations

import pytest
from hypothesis import example, given
from hypothesis import strategies as st

from holdfast.errors import Misuse
from holdfast.store.data.record import (
    ABSENT,
    FENCED,
    GRACE_MS,
    HEAD_BYTES,
    KEPT,
    MOST,
    NEWER,
    NONE,
    Record,
    WriteStamp,
    accept,
    promise,
    unpack,
)

numbers = st.one_of(st.integers(0, 3), st.integers(MOST - 1, MOST))
stamps = st.builds(WriteStamp, numbers, numbers, numbers)
values = st.one_of(st.none(), st.binary(max_size=80))
records = st.builds(Record, stamps, values, st.integers(0, MOST), st.one_of(st.just(NONE), stamps))


@given(records)
def test_a_record_comes_back_as_it_was_packed_and_its_head_tells_all_but_the_value(record: Record) -> None:
    data = record.pack()
    assert unpack(data) == record
    head = unpack(data[:HEAD_BYTES])
    assert head._replace(value=None) == record._replace(value=None)
    assert (head.value is None) == (record.value is None)


def test_a_record_of_another_release_is_not_guessed_at() -> None:
    with pytest.raises(Misuse, match="by a newer release"):
        unpack(b"\x09" + bytes(60))


@given(st.lists(records, min_size=2, max_size=4, unique_by=lambda record: record.stamp))
def test_without_fences_the_newest_stands_in_whatever_order_they_come(some: list[Record]) -> None:
    plain = [record._replace(fence=NONE, expires_ms=record.expires_ms and MOST) for record in some]
    ends: set[Record] = set()
    for order in permutations(plain):
        there = ABSENT
        for record in order:
            _, there = accept(there, record)
        ends.add(there)
    assert ends == {max([ABSENT, *plain], key=lambda record: record.stamp)}


@given(records, records)
def test_a_write_that_is_sent_again_changes_nothing_more(there: Record, new: Record) -> None:
    outcome, stands = accept(there, new)
    again, after = accept(stands, new)
    assert (again, after) == (outcome, stands)


@given(records, stamps)
@example(ABSENT, WriteStamp(0, 0, 1))
def test_a_promise_that_is_sent_again_changes_nothing_more(there: Record, fence: WriteStamp) -> None:
    outcome, stands = promise(there, fence)
    # A purge drops a bare fence that it finds unchanged, so that one must not confirm a promise again.
    assert promise(stands, fence) == (FENCED if stands.stamp == NONE else outcome, stands)


@given(records, st.lists(st.one_of(records, stamps), max_size=6))
def test_neither_stamp_nor_fence_of_a_node_ever_falls(there: Record, asked: list[Record | WriteStamp]) -> None:
    for one in asked:
        _, stands = accept(there, one) if isinstance(one, Record) else promise(there, one)
        assert stands.stamp >= there.stamp
        assert stands.fence >= there.fence
        there = stands


@given(records, stamps, records)
def test_once_a_fence_is_promised_nothing_older_is_taken(there: Record, fence: WriteStamp, new: Record) -> None:
    outcome, stands = promise(there, fence)
    if outcome == KEPT and new.stamp < fence and new.stamp != there.stamp:
        assert accept(stands, new) == (FENCED, stands)


@given(records, records)
def test_an_accepted_write_is_stored_and_a_refused_write_changes_nothing(there: Record, new: Record) -> None:
    outcome, stands = accept(there, new)
    match outcome:
        case "kept":
            assert stands.stamp == new.stamp
            assert stands.fence == max(there.fence, new.fence)
        case "newer":
            assert stands == there
            assert new.stamp >= there.fence, "what a fence refuses was not overtaken"
        case _:
            assert (outcome, stands) == (FENCED, there)


def test_a_promise_goes_above_all_that_stands() -> None:
    there = Record(WriteStamp(1, 5, 5), b"v", fence=WriteStamp(1, 7, 1))
    for low in (WriteStamp(1, 5, 9), WriteStamp(1, 6, 0), WriteStamp(0, 99, 0)):
        assert promise(there, low) == (FENCED, there)
    assert promise(there, WriteStamp(1, 7, 2)) == (KEPT, there._replace(fence=WriteStamp(1, 7, 2)))
    assert accept(there, Record(WriteStamp(1, 4, 0), b"w"))[0] == FENCED
    assert accept(there._replace(fence=NONE), Record(WriteStamp(1, 4, 0), b"w"))[0] == NEWER


def test_a_cache_keeps_ended_records_for_the_grace_by_the_senders_clock_and_live_records_for_ever() -> None:
    now_ms, stamp = 10 * GRACE_MS, WriteStamp(0, 1, 1)
    assert Record(stamp, b"v").cached_until_ms(now_ms, now_ms) == 0
    assert Record(stamp, None, now_ms).cached_until_ms(now_ms, 0) == now_ms + GRACE_MS
    assert Record(stamp, None, 7).cached_until_ms(now_ms, 7) == now_ms + GRACE_MS
    assert Record(stamp, b"v", now_ms + 5).cached_until_ms(now_ms, now_ms) == now_ms + 5 + GRACE_MS
    assert now_ms < Record(stamp, None, 7).cached_until_ms(now_ms, now_ms) < now_ms + 5000


def test_a_record_has_ended_if_it_is_a_bare_fence_or_its_time_is_over() -> None:
    stamp = WriteStamp(0, 1, 1)
    ended = [Record(stamp, None, 5), Record(stamp, b"v", 5), Record(NONE, None, 0, stamp)]
    assert all(record.has_ended(5) for record in ended)
    assert not any(one.has_ended(5) for one in (Record(stamp, None, 6), Record(stamp, b"v", 6), Record(stamp, b"")))
