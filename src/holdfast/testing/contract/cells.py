"""The contract of cells."""

import contextlib
import itertools
import string
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace

import pytest

from ...errors import Unavailable
from ...model import CellReply, CellSnapshot, Change, Fence
from .seats import Seat


def fence(token: int, claim: str = "", opening: int = 1, turnstile: str = "lock:m") -> Fence:
    return Fence(turnstile, token, claim or f"claim {token}", opening)


def _written(seat: Seat) -> CellSnapshot:
    """Write the cell "c" under the second opening of token 5, with the operation id "op". Return what it holds."""
    version = seat.open("c", fence(5, opening=2)).version
    assert seat.put("c", fence(5, opening=2), version, "op", b"v", [Change("k", b"1")]).accepted
    return CellSnapshot(b"v", version + 1, 5, "claim 5", {"k": b"1"})


_OUTDATED = (fence(4, opening=9), fence(5), fence(5, "other", 2), fence(5, "other", 3))
_LATER = (fence(5, opening=3), fence(6))


def test_a_new_cell_is_empty_and_keeps_what_is_put(seat: Seat) -> None:
    opened = seat.open("c", fence(5))
    assert (opened.accepted, opened.value) == (True, None)
    put = seat.put("c", fence(5), opened.version, "1", b"value")
    assert put.accepted
    assert put.version > opened.version
    assert seat.read("c").value == b"value"
    assert seat.open("c", fence(6)).value == b"value"


def test_an_older_token_is_refused_from_the_opening_on(seat: Seat) -> None:
    old = seat.open("c", fence(5))
    new = seat.open("c", fence(6))
    late = seat.put("c", fence(5), old.version, "1", b"late")
    assert (late.accepted, late.token) == (False, 6)
    assert not seat.open("c", fence(5, opening=2)).accepted
    assert seat.read("c").value is None
    assert seat.put("c", fence(6), new.version, "2", b"new").accepted


def test_an_equal_token_of_another_claim_is_refused(seat: Seat) -> None:
    seat.open("c", fence(5, "a"))
    assert not seat.open("c", fence(5, "b")).accepted
    assert not seat.open("c", fence(5, "b", 9)).accepted


def test_opening_again_refuses_the_earlier_opening(seat: Seat) -> None:
    first = seat.open("c", fence(5))
    second = seat.open("c", fence(5, opening=2))
    assert second.version > first.version
    assert not seat.put("c", fence(5), first.version, "1", b"first").accepted
    assert not seat.put("c", fence(5), second.version, "2", b"first").accepted
    assert seat.put("c", fence(5, opening=2), second.version, "3", b"second").accepted


def test_a_resent_open_answers_as_before_and_a_late_one_changes_nothing(seat: Seat) -> None:
    first = seat.open("c", fence(5))
    assert seat.open("c", fence(5)) == first
    second = seat.open("c", fence(5, opening=2))
    assert not seat.open("c", fence(5)).accepted
    assert seat.put("c", fence(5, opening=2), second.version, "1", b"x").accepted


def test_an_accepted_open_tells_the_value_and_raises_the_version_once(seat: Seat) -> None:
    version = _written(seat).version
    assert seat.open("c", fence(5, opening=2)) == CellReply(True, version, 5, b"v", turnstile="lock:m")
    for later in _LATER:
        version += 1
        for _ in range(2):
            assert seat.open("c", later) == CellReply(True, version, later.token, b"v", turnstile="lock:m")
        assert seat.read("c") == CellSnapshot(b"v", version, later.token, later.claim, {"k": b"1"})


def test_a_refused_open_tells_the_fence_but_not_the_value(seat: Seat) -> None:
    stored = _written(seat)
    refusal = CellReply(False, stored.version, 5, turnstile="lock:m")
    for outdated in _OUTDATED:
        assert seat.open("c", outdated) == refusal
    assert seat.open("c", fence(9, turnstile="lock:other")) == refusal._replace(foreign=True)
    assert seat.read("c") == stored


def test_a_refused_put_tells_the_fence_and_changes_nothing(seat: Seat) -> None:
    stored = _written(seat)
    others = (*_OUTDATED, *_LATER, fence(5, opening=2, turnstile="lock:other"))
    tries = [(other, stored.version, op_id) for other in others for op_id in ("op", "new")]
    tries += [(fence(5, opening=2), stored.version + off, "new") for off in (-1, 1)]
    for writer, version, op_id in tries:
        reply = seat.put("c", writer, version, op_id, b"w", [Change("k", None), Change("new", b"")])
        # A replicated engine may refuse before all nodes have answered. Only a foreign open has to name a turnstile.
        assert reply._replace(unsure=False, turnstile="") == CellReply(False, stored.version, 5)
    assert seat.read("c") == stored


def test_an_open_forgets_the_last_put_unless_it_is_resent(seat: Seat) -> None:
    version = _written(seat).version
    seat.open("c", fence(5, opening=2))
    resent = seat.put("c", fence(5, opening=2), version - 1, "op", b"v", [Change("k", b"1")])
    assert resent == CellReply(True, version, 5, applied=(True,), turnstile="lock:m")
    for later in _LATER:
        version = seat.open("c", later).version
        put = seat.put("c", later, version, "op", b"%d" % version)
        assert put == CellReply(True, version + 1, later.token, turnstile="lock:m")
        assert seat.read("c").value == b"%d" % version


def test_a_put_needs_the_version(seat: Seat) -> None:
    opened = seat.open("c", fence(5))
    put = seat.put("c", fence(5), opened.version, "1", b"1")
    assert not seat.put("c", fence(5), opened.version, "2", b"2").accepted
    assert not seat.put("c", fence(5), put.version + 1, "3", b"3").accepted
    assert seat.read("c").value == b"1"


def test_a_resent_put_answers_as_before_and_lands_once(seat: Seat) -> None:
    opened = seat.open("c", fence(5))
    changes = [Change("k", b"v", create=True)]
    put = seat.put("c", fence(5), opened.version, "op", b"1", changes)
    assert put.applied == (True,)
    again = seat.put("c", fence(5), opened.version, "op", b"1", changes)
    assert (again.accepted, again.version, again.applied) == (True, put.version, (True,))
    after = seat.put("c", fence(5), put.version, "next", b"2")
    assert not seat.put("c", fence(5), opened.version, "op", b"1", changes).accepted
    assert seat.read("c").value == b"2"
    assert seat.read("c").version == after.version


def test_entries_are_created_once_overwritten_and_deleted(seat: Seat) -> None:
    version = seat.open("c", fence(5)).version
    first = seat.put("c", fence(5), version, "1", None, [Change("a", b"1", True), Change("b", b"", False)])
    second = seat.put(
        "c", fence(5), first.version, "2", None,
        [Change("a", b"2", True), Change("b", b"2"), Change("c", b"3"), Change("gone", None)],
    )  # fmt: skip
    assert (first.applied, second.applied) == ((True, True), (False, True, True, False))
    assert dict(seat.read("c").entries) == {"a": b"1", "b": b"2", "c": b"3"}
    assert seat.put("c", fence(5), second.version, "3", None, [Change("a", None)]).applied == (True,)
    assert dict(seat.read("c", ["a", "b", "nothing"]).entries) == {"b": b"2"}
    assert dict(seat.read("c", []).entries) == {}
    assert seat.read("c").value is None


def test_changes_of_one_key_in_one_put_apply_in_order(seat: Seat) -> None:
    steps = {"set": (b"set", False), "create": (b"", True), "delete": (None, False)}
    orders = list(itertools.product(steps, repeat=3))
    expected = {f"old {order}": b"old" for order in orders}
    version = seat.open("c", fence(5)).version
    version = seat.put("c", fence(5), version, "1", None, [Change(key, b"old") for key in expected]).version
    changes = [Change(f"{age} {order}", *steps[step]) for age in ("old", "new") for order in orders for step in order]
    applied: list[bool] = []
    for key, value, create in changes:
        if value is None:
            applied.append(expected.pop(key, None) is not None)
        else:
            applied.append(not create or key not in expected)
            expected[key] = expected.get(key, value) if create else value
    assert seat.put("c", fence(5), version, "2", None, changes).applied == tuple(applied)
    assert seat.read("c").entries == expected


def test_entries_are_read_with_the_value_or_without(seat: Seat) -> None:
    version = seat.open("c", fence(5)).version
    assert seat.read("c", ["a"], with_value=False).entries == {}
    seat.put("c", fence(5), version, "1", b"v", [Change("a", b"1"), Change("b", b"")])
    for keys, found in ((None, {"a": b"1", "b": b""}), (["b", "none"], {"b": b""}), ([], {})):
        whole = seat.read("c", keys)
        assert (whole.value, whole.entries) == (b"v", found)
        assert seat.read("c", keys, with_value=False) == replace(whole, value=None)
    assert seat.read("never", None, with_value=False) == CellSnapshot()


@pytest.mark.parametrize("begins_with_value", [False, True])
def test_no_entry_is_mistaken_for_the_value(seat: Seat, begins_with_value: bool) -> None:
    # These keys could collide with an engine's own field names.
    keys = [*string.ascii_lowercase, "value", "version", "fence", "token"]
    version = seat.open("c", fence(5)).version
    if begins_with_value:
        version = seat.put("c", fence(5), version, "1", b"first").version
    put = seat.put("c", fence(5), version, "2", b"main", [Change(key, key.encode(), create=True) for key in keys])
    assert put.applied == (True,) * len(keys)
    found = seat.read("c")
    assert (found.value, dict(found.entries)) == (b"main", {key: key.encode() for key in keys})


def test_a_refused_put_changes_no_entry(seat: Seat) -> None:
    version = seat.open("c", fence(5)).version
    assert not seat.put("c", fence(5), version + 7, "1", b"v", [Change("k", b"v")]).accepted
    assert (seat.read("c").value, dict(seat.read("c").entries)) == (None, {})


def test_a_cell_belongs_to_one_turnstile(seat: Seat) -> None:
    seat.open("c", fence(5))
    other = seat.open("c", fence(9, turnstile="lock:other"))
    assert (other.accepted, other.foreign, other.turnstile) == (False, True, "lock:m")


@pytest.mark.parametrize("value", [b"", b"\x00\r\n\xff", b"x" * 1_000_000], ids=["empty", "odd", "large"])
def test_any_bytes_come_back(seat: Seat, value: bytes) -> None:
    value = value[: seat.engine.capabilities.max_value_bytes]
    version = seat.open("c", fence(5)).version
    assert seat.put("c", fence(5), version, "1", value, [Change("k\x00 日", value)]).accepted
    found = seat.read("c")
    assert (found.value, found.entries["k\x00 日"]) == (value, value)


def test_many_entries_at_once(seat: Seat) -> None:
    version = seat.open("c", fence(5)).version
    changes = [Change(f"key {number}", str(number).encode(), create=True) for number in range(2_000)]
    assert all(seat.put("c", fence(5), version, "1", None, changes).applied)
    assert len(seat.read("c").entries) == 2_000
    wanted = [f"key {number}" for number in reversed(range(5_000))]
    assert seat.read("c", wanted).entries == {change.key: change.value for change in changes}


def test_a_read_shows_the_entries_of_the_version_that_it_tells(seats: Callable[..., Seat]) -> None:
    writer = seats()
    reader = seats()
    first = writer.open("c", fence(5)).version

    def write() -> None:
        for number in range(20):
            assert writer.put("c", fence(5), first + number, f"op {number}", None, [Change(f"k{number}", b"")]).accepted

    with ThreadPoolExecutor(1) as pool:
        writing = pool.submit(write)
        while not writing.done():
            with contextlib.suppress(Unavailable):  # a read may give up while the cell keeps changing
                found = reader.read("c")
                assert len(found.entries) == found.version - first
        writing.result()


def test_a_dropped_cell_is_gone_with_its_fence(seat: Seat) -> None:
    version = seat.open("c", fence(5)).version
    seat.put("c", fence(5), version, "1", b"v", [Change("k", b"v")])
    assert seat.call(seat.engine.drop("c"))
    assert not seat.call(seat.engine.drop("c"))
    assert not seat.put("c", fence(5), version + 1, "2", b"w").accepted
    assert seat.read("c") == CellSnapshot()
    assert seat.open("c", fence(1)).accepted


def test_a_dropped_cell_can_be_opened_again_with_the_fence_that_it_had(seat: Seat) -> None:
    _written(seat)
    seat.call(seat.engine.drop("c"))
    opened = seat.open("c", fence(5, opening=2))
    assert (opened.accepted, opened.value) == (True, None)
    assert seat.put("c", fence(5, opening=2), opened.version, "op", b"again").accepted
    assert seat.read("c") == CellSnapshot(b"again", opened.version + 1, 5, "claim 5")


def test_a_cell_with_long_keys_is_read_and_dropped(seat: Seat) -> None:
    # Escaped, these keys take more than the megabyte that some servers accept in one request.
    keys = [f"{number:3}{'%' * 500}" for number in range(min(1_000, seat.engine.capabilities.max_value_bytes // 600))]
    version = seat.open("c", fence(5)).version
    for start in range(0, len(keys), 500):
        changes = [Change(key, b"") for key in keys[start : start + 500]]
        version = seat.put("c", fence(5), version, f"op {start}", None, changes).version
    assert seat.read("c", keys).entries == dict.fromkeys(keys, b"")
    assert seat.call(seat.engine.drop("c"))
    assert seat.read("c") == CellSnapshot()


def test_a_put_without_an_open_is_refused(seat: Seat) -> None:
    assert not seat.put("never", fence(5), 1, "1", b"v").accepted
    assert seat.read("never") == CellSnapshot()
