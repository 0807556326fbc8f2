"""A hand-over costs little for the clients that it does not concern, and they still know all that they need."""

import json
from collections.abc import Callable
from typing import Any
from unittest import mock

import pytest

from holdfast.engines.document import contents, stamps
from holdfast.engines.document.links import call_backend
from holdfast.engines.document.names import key_of
from holdfast.model import ADMITTED, CHANGED, Signal, State
from tests.support.document_clients import LOCK, FaultyStore, Machine


class Queue:
    """One client for each letter of ``ids``, which enter in that order. The backend pushes changes to the last."""

    def __init__(self, ids: str, *, tells_time: bool = False) -> None:
        self.store = FaultyStore(tells_time=tells_time)
        self.store.rough_time = lambda timeout_s: 1e9  # type: ignore[method-assign]
        self.clients = {id: Machine(self.store) for id in ids}
        self.last = self.clients[ids[-1]]
        self.heard: list[Signal] = []
        self.last.client.observed.deliver = self.heard.append
        self.last.client.observed.follower = mock.Mock()
        for id, client in self.clients.items():
            client.enter(id)
        self.push()

    def push(self) -> bool:
        """Return whether the last client has parsed the document."""
        found = self.store.read(key_of("queue", "", LOCK.address), 1.0)
        with mock.patch.object(contents.json, "loads", wraps=contents.json.loads) as loads:
            self.last.client.receive(LOCK, found)
        return loads.called

    def leave(self, id: str) -> bool:
        assert self.clients[id].leave(id)
        return self.push()

    def take_rests(self) -> list[float]:
        """Return for how long the last client has said that it needs no changes, since the last call."""
        follower: Any = self.last.client.observed.follower
        rests = [call.args[1] for call in follower.rest.call_args_list]
        follower.reset_mock()
        return rests


def test_a_waiter_parses_the_hand_overs_only_once_it_is_near_the_front() -> None:
    queue = Queue("abcdef")
    assert [queue.leave(id) for id in "abcde"] == [False, False, True, True, True]
    assert Signal(ADMITTED, "f") in queue.heard


@pytest.mark.parametrize(("write_s", "pace_s", "place_s"), [(0.01, 1.0, 0.03), (9.0, 0.02, 0.02)])
def test_a_waiter_rests_for_less_time_than_those_ahead_need(write_s: float, pace_s: float, place_s: float) -> None:
    queue = Queue("abcdef")
    queue.last.client._documents.requests.write_s = write_s
    queue.take_rests()
    for id in "abcde":
        queue.last.now += pace_s
        queue.leave(id)
    assert queue.take_rests() == pytest.approx([2 * place_s, place_s])


def test_the_pace_of_a_queue_is_smoothed_and_counts_only_from_one_departure_to_the_next() -> None:
    queue = Queue("abcdef")
    queue.last.client._documents.requests.write_s = 9.0
    queue.last.now += 0.02
    queue.leave("a")
    queue.last.now += 0.03
    Machine(queue.store).enter("g")
    queue.push()
    queue.last.now += 0.03
    queue.leave("b")
    assert queue.take_rests()[-1] == pytest.approx((0.02 + 0.06) / 2)


@pytest.mark.parametrize("also", ["holds", "watches the members"])
def test_a_waiter_does_not_rest_if_each_change_concerns_its_client(also: str) -> None:
    queue = Queue("a" if also == "holds" else "za")
    if also != "holds":
        queue.last.leave("a")
        queue.last._run(queue.last.client.watch(LOCK, queue.last.deadline()))
    for id in "bcde":
        Machine(queue.store).enter(id)
    queue.last.enter("f")
    queue.push()
    assert not queue.take_rests()


def test_a_claim_that_enters_while_another_thread_takes_in_an_older_copy_is_still_told() -> None:
    queue = Queue("ab")
    queue.clients["a"].leave("a")
    queue.clients["a"].enter("z")
    observed, entering = queue.last.client.observed, ["c"]

    def observe_late(*copy: Any, observe: Any = observed.observe, **options: Any) -> None:
        if entering:
            queue.last.enter(entering.pop())
        observe(*copy, **options)

    with mock.patch.object(observed, "observe", observe_late):
        assert queue.push()
    assert queue.last.leave("b")
    queue.clients["a"].leave("z")
    queue.push()
    assert Signal(ADMITTED, "c") in queue.heard


def test_a_late_event_from_before_a_queue_was_deleted_makes_no_waiter_deaf() -> None:
    queue, key = Queue("ab"), key_of("queue", "", LOCK.address)
    for id in "abab":
        queue.clients[id].renew(id)
    late = queue.store.read(key, 1.0)
    for id, client in queue.clients.items():
        client.leave(id)
        client.now += 2
    assert queue.store.delete(key, queue.store.read(key, 1.0).version, 1.0)
    queue.clients["a"].enter("c")
    assert queue.last.enter("d") is State.WAITING
    queue.last.now += 0.1
    queue.last.client.receive(LOCK, late)
    queue.last.now += 0.1
    queue.last._run(queue.last.client.look(LOCK, queue.last.deadline()))  # as the event of the deletion makes it do
    queue.clients["a"].leave("c")
    queue.push()
    assert Signal(ADMITTED, "d") in queue.heard


@pytest.mark.parametrize(("returns", "held_s", "waits"), [(True, 0.0, True), (True, 1.0, False), (False, 0.0, False)])
def test_a_release_reads_nothing_and_makes_way_only_among_clients_that_enter_again_at_once(
    returns: bool, held_s: float, waits: bool
) -> None:
    queue = Queue("abc")
    queue.last.client._documents.requests.write_s = 0.01
    queue.leave("a")
    (queue.clients["a"] if returns else Machine(queue.store)).enter("d")
    queue.push()
    queue.leave("b")
    queue.last.now = before = queue.last.now + held_s
    queue.store.calls.clear()
    assert queue.last.leave("c")
    assert queue.last.now - before == pytest.approx(0.02 * waits)
    assert queue.store.calls == {"write": 1}


@pytest.mark.parametrize(("leaving", "rings"), [("holder", 1), ("waiter", 0)])
def test_only_a_holders_release_ends_the_pause_of_the_write_that_it_rides_on(leaving: str, rings: int) -> None:
    store = FaultyStore()
    one = Machine(store)
    one.enter("holder")
    one.enter("waiter")
    Machine(store).enter("rival")
    requests: list[Any] = [one.engine.enter(LOCK, one.claim("new"), False), one.engine.leave(LOCK, leaving, False)]
    enter, leave = (request.body(one.client, one.deadline()) for request in requests)
    pause = enter.send(call_backend(store, next(enter)))  # the write is refused
    wake = mock.Mock()
    pause.alarm.on_ring(wake)
    next(leave)
    assert wake.call_count == rings


def test_a_release_does_not_wait_for_a_previous_holder_that_is_back() -> None:
    queue = Queue("abc")
    queue.last.client._documents.requests.write_s = 0.01
    for id in "ab":
        queue.leave(id)
        queue.clients[id].enter(id * 2)
        queue.push()
    before = queue.last.now
    assert queue.last.leave("c")
    assert queue.last.now == before


def test_a_waiter_far_back_is_admitted_when_it_moves_up_several_places_at_once() -> None:
    queue = Queue("abcde")
    for id in "abcd":
        queue.clients[id].leave(id)
    queue.push()
    assert Signal(ADMITTED, "e") in queue.heard


def test_a_waiter_far_back_counts_the_leases_ahead_from_their_last_renewals() -> None:
    queue = Queue("abcd")
    for id in "abc":
        queue.last.now += 1
        queue.clients[id].renew(id)
        queue.push()
    queue.last.now += 5
    assert queue.last.renew("d") is State.WAITING
    queue.last.now += 4.9
    assert queue.last.renew("d") is State.WAITING
    queue.last.now += 0.3
    assert queue.last.renew("d") is State.ADMITTED


def test_a_waiter_far_back_writes_without_a_read_or_a_conflict() -> None:
    queue = Queue("abcde")
    assert not queue.leave("a")
    queue.store.calls.clear()
    assert queue.last.renew("e") is State.WAITING
    assert queue.store.calls == {"write": 1}


def test_a_waiter_far_back_that_watches_the_members_hears_of_each_change() -> None:
    queue = Queue("abcde")
    queue.last._run(queue.last.client.watch(LOCK, queue.last.deadline()))
    queue.leave("a")
    assert queue.heard == [Signal(CHANGED, LOCK.address)]


def test_no_owner_can_make_a_holder_seem_to_wait() -> None:
    store = FaultyStore()
    first, second = Machine(store), Machine(store)
    owner = f'"admitted":true}},{{"id":"1"}},{{"id":"2"}},{{"id":"3","inbox":"{second.client.inbox}"'
    first.call(first.engine.enter(LOCK, first.claim("a")._replace(owner=owner), False))
    second.enter("b")
    text = store.read(key_of("queue", "", LOCK.address), 1.0).text
    assert contents.ahead_of(text, second.client.inbox) == (0, [])


@pytest.mark.parametrize("form", ["as written", "with spaces", "with tombstones last"])
def test_a_write_keeps_the_other_claims_whatever_their_owners_are_called(form: str) -> None:
    store, key = FaultyStore(), key_of("queue", "", LOCK.address)
    for id in "abc":
        one = Machine(store)
        one.call(one.engine.enter(LOCK, one.claim(id)._replace(owner='"wanted":true},{"id":"x"}]{'), False))
    Machine(store).leave("gone")
    text, version = store.read(key, 1.0)
    before = json.loads(text)
    if form != "as written":
        before["tombstones"] = before.pop("tombstones")
        store.write(key, json.dumps(before, separators=None if form == "with spaces" else (",", ":")), version, 1.0)
    Machine(store).enter("d")
    after = json.loads(store.read(key, 1.0).text)
    assert after["claims"][:3] == before["claims"]
    assert list(after["tombstones"]) == ["gone"]


def test_a_pushed_copy_is_parsed_and_judged_only_where_it_has_changed() -> None:
    queue = Queue("abcdefgh")
    queue.last.client.observed.watch(LOCK, None)  # so that no copy is put aside
    queue.leave("a")
    queue.clients["b"].leave("b")
    with mock.patch.object(contents, "end_of", wraps=contents.end_of) as load:
        queue.push()
    with mock.patch.object(stamps, "end_of", wraps=stamps.end_of) as judge:
        queue.last.renew("h")
    assert (load.call_count, judge.call_count) == (1, 0)


@pytest.mark.parametrize("tells_time", [False, True])
def test_a_write_converts_only_the_claims_that_it_changes(tells_time: bool) -> None:
    queue = Queue("abcde", tells_time=tells_time)
    with mock.patch.object(contents, "_dump_entry", wraps=contents._dump_entry) as dump:
        queue.clients["a"].leave("a")
    assert [call.args[0].claim.id for call in dump.call_args_list] == ["b"]


def test_a_client_that_leaves_and_enters_again_pauses_only_before_a_third_write(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("holdfast.engines.document.client.GAP_SHARE", 1.0)
    holder = Queue("ab").clients["a"]

    def pauses(write: Callable[[str], object], id: str) -> bool:
        before = holder.now
        write(id)
        return holder.now > before

    holder.now += 1
    assert [pauses(holder.leave, "a"), pauses(holder.enter, "c"), pauses(holder.enter, "d")] == [False, False, True]
