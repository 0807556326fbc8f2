"""The document engine when the store's clock is set back, and its deletion of unused queues."""

from __future__ import annotations

import json
from typing import Any

import pytest
from document_clients import LOCK, FaultyStore, Machine

from holdfast.contract import TOMBSTONE_S
from holdfast.engines.document.names import LAYOUT_KEY
from holdfast.engines.document.unused_queues import REST_WITHOUT_CLOCK_S, RETRY_S
from holdfast.errors import Misuse, OutcomeUnknown, Unavailable
from holdfast.model import State, Turnstile


class Fleet(FaultyStore):
    """A store and its clients, for whom time passes together."""

    def __init__(self, *, tells_time: bool = True) -> None:
        super().__init__()
        self.shows = 1e9 if tells_time else None
        self.machines: list[Machine] = []

    def time(self, timeout_s: float) -> float | None:
        if self._next("time", "queue") == "fail":
            raise ConnectionResetError("reset by peer")
        return self.shows

    def machine(self, wall: float = 1e9) -> Machine:
        """Return a client that has read the store's clock."""
        one = Machine(self, wall=wall)
        one.call(one.engine.ping())
        self.machines.append(one)
        return one

    def step(self, by_s: float) -> None:
        if self.shows is not None:
            self.shows += by_s

    def let_pass(self, time_s: float) -> None:
        self.step(time_s)
        for one in self.machines:
            one.now += time_s
            one.wall += time_s

    def queues(self) -> int:
        return len(self.list("queue.", "", 1.0))


def use(one: Machine, name: str = "x") -> int:
    """Acquire and release a lock, and return the token."""
    lock = Turnstile("lock", name, 1)
    token: int = one.call(one.engine.enter(lock, one.claim("a"), False)).token
    one.call(one.engine.leave(lock, "a", False))
    return token


def test_a_reading_from_before_a_step_back_ends_no_lease_and_no_tombstone() -> None:
    store = Fleet()
    asks, lists, repeats = store.machine(), store.machine(), store.machine()
    store.step(-3600)
    holder = store.machine()
    holder.enter("a")
    assert asks.enter("b", nowait=True) is State.BUSY
    assert lists.call(lists.engine.list("")) == [LOCK]
    holder.call(holder.engine.leave(LOCK, "a", True))
    assert repeats.enter("a") is State.TOMBSTONED


def test_a_late_reading_of_the_clock_does_not_replace_a_newer_one() -> None:
    store = Fleet()
    one = store.machine()
    late = one.client._documents.read_clock(one.now + 10)
    next(late)
    store.let_pass(0.1)
    told = store.shows
    store.step(-3600)
    one._run(one.client._documents.read_clock(one.now + 10))
    with pytest.raises(StopIteration):
        late.send(told)
    assert one.client._documents.timing.moment().now == pytest.approx(store.shows, abs=1)


def test_after_a_step_back_short_runs_get_a_dead_holders_lock_one_lease_later() -> None:
    store = Fleet()
    store.machine().enter("a")
    store.step(-3600)
    states = []
    for run in range(3):
        states.append(store.machine().enter(f"b{run}", nowait=True))
        store.let_pass(6)
    assert states == [State.BUSY, State.BUSY, State.ADMITTED]


def test_a_write_stays_unknown_if_the_clock_cannot_be_read_after_it(monkeypatch: pytest.MonkeyPatch) -> None:
    store = Fleet()
    one, other = store.machine(), store.machine()
    one.enter("a")
    other.call(other.engine.enter(LOCK, other.claim("b", 1.0), False))
    store.let_pass(2)
    store.orders = {"write": ["drop"], "time": ["fail"]}
    with pytest.raises(OutcomeUnknown):
        one.leave("a")


@pytest.mark.parametrize("tells_time", [True, False])
def test_tokens_rise_after_a_deletion_though_the_clock_is_set_back_by_a_year(tells_time: bool) -> None:
    store, tokens = Fleet(tells_time=tells_time), list[int]()
    for years in range(3):
        one = store.machine(wall=1e9 - 3e7 * years)
        tokens.append(use(one))
        store.let_pass(2 if tells_time else 2 * REST_WITHOUT_CLOCK_S)
        one.clear_away()
        assert not store.queues()
        store.step(-3e7)
    assert tokens == sorted(set(tokens))


def test_one_write_of_the_floor_serves_many_deletions() -> None:
    store = Fleet()
    one = store.machine()
    for number in range(20):
        use(one, f"once {number}")
        store.let_pass(0.01)
    store.let_pass(2)
    store.calls.clear()
    for _ in range(20):
        one.clear_away()
    assert (store.queues(), store.calls) == (0, {"read": 1, "write": 1})


def test_one_clients_wrong_clock_does_not_raise_the_tokens_of_other_names() -> None:
    store = Fleet(tells_time=False)
    wrong, right = store.machine(wall=5e9), store.machine()
    use(wrong)
    use(right)
    use(right, "y")
    store.let_pass(2 * REST_WITHOUT_CLOCK_S)
    right.clear_away()
    right.clear_away()
    assert store.queues() == 1
    assert use(right, "z") == int(right.wall * 1e6)


def test_a_queue_with_a_tombstone_is_deleted_without_being_used_again() -> None:
    store = Fleet()
    one = store.machine()
    one.enter("a")
    one.call(one.engine.leave(LOCK, "a", True))
    for time_s, left in ((2, 1), (1.1 * TOMBSTONE_S, 0)):
        store.let_pass(time_s)
        one.clear_away()
        assert store.queues() == left


def test_a_deletion_that_fails_is_repeated_after_a_pause() -> None:
    store = Fleet()
    one = store.machine()
    use(one)
    store.let_pass(2)

    def refuse(*args: Any) -> bool:
        raise Unavailable("connection refused")

    with pytest.MonkeyPatch.context() as patch, pytest.raises(Unavailable):  # noqa: PT012
        patch.setattr(store, "delete", refuse)
        one.clear_away()
    assert one.client.next_cleanup_at() == one.now + RETRY_S
    store.let_pass(RETRY_S)
    one.clear_away()
    assert not store.queues()


@pytest.mark.parametrize("layout", [1, 99])
def test_the_floor_is_added_to_a_store_without_one_and_never_written_over_a_later_layout(layout: int) -> None:
    store = Fleet()
    one = store.machine()
    token = use(one)
    store.write(LAYOUT_KEY, f'{{"layout":{layout},"id":"x"}}', store.read(LAYOUT_KEY, 1.0).version, 1.0)
    store.let_pass(2)
    if layout == 1:
        one.clear_away()
    else:
        with pytest.raises(Misuse, match="layout 99"):
            one.clear_away()
    fields = json.loads(store.read(LAYOUT_KEY, 1.0).text)
    assert (fields["layout"], fields.get("floor")) == (layout, token if layout == 1 else None)
