"""The contract of signals."""

from collections.abc import Callable

import pytest

from ...model import ADMITTED, CHANGED, UNBOUNDED, WANTED, ClaimStatus, Signal, State, Turnstile
from .seats import Seat, eventually

MUTEX = Turnstile("lock", "m", 1)
THREE = Turnstile("semaphore", "s", 3)
GROUP = Turnstile("group", "g", UNBOUNDED, announces=True)


def test_a_refused_nowait_leaves_nothing_behind(seat: Seat) -> None:
    seat.enter(MUTEX, "a")
    assert seat.enter(MUTEX, "b", nowait=True).state is State.BUSY
    assert [claim.id for claim in seat.look(MUTEX).claims] == ["a"]
    seat.leave(MUTEX, "a")
    assert seat.enter(MUTEX, "b", nowait=True).state is State.ADMITTED


def test_waiting_and_a_refused_nowait_raise_wanted_as_a_level(seats: Callable[..., Seat]) -> None:
    for nowait in (True, False):
        name = Turnstile("lock", f"wanted {nowait}", 1)
        holder = seats()
        other = seats()
        holder.listen()
        holder.enter(name, f"a{nowait}")
        assert not holder.renew(name, f"a{nowait}").wanted
        other.enter(name, f"b{nowait}", nowait=nowait)
        holder.hears(WANTED, f"a{nowait}")
        assert holder.renew(name, f"a{nowait}").wanted
        assert holder.renew(name, f"a{nowait}").wanted


def test_a_holder_that_was_renewed_is_told_at_once_of_who_comes_later(seats: Callable[..., Seat]) -> None:
    holder = seats()
    other = seats()
    holder.listen()
    for nowait in (True, False):
        holder.enter(MUTEX, f"a{nowait}")
        holder.renew(MUTEX, f"a{nowait}")
        other.leave(MUTEX, "stranger")  # This must not signal the holder.
        for _ in range(2):
            assert [claim.id for claim in holder.look(MUTEX).claims] == [f"a{nowait}"]
        assert Signal(WANTED, f"a{nowait}") not in holder.signals
        other.enter(MUTEX, f"b{nowait}", nowait=nowait)
        holder.hears(WANTED, f"a{nowait}")
        other.leave(MUTEX, f"b{nowait}")
        holder.leave(MUTEX, f"a{nowait}")


def test_who_is_admitted_by_a_reply_sees_there_whether_others_wait(seats: Callable[..., Seat]) -> None:
    holder = seats()
    successor = seats()
    last = seats()
    holder.enter(MUTEX, "a")
    successor.enter(MUTEX, "b")
    last.enter(MUTEX, "c")
    holder.leave(MUTEX, "a")
    answers: list[ClaimStatus] = []

    def is_admitted() -> bool:
        answers.append(successor.enter(MUTEX, "b"))
        return answers[-1].state is State.ADMITTED

    eventually(is_admitted)
    assert answers[-1].wanted
    assert successor.renew(MUTEX, "b").wanted
    last.leave(MUTEX, "c")
    successor.leave(MUTEX, "b")
    alone = last.enter(MUTEX, "d")
    assert (alone.state, alone.wanted) == (State.ADMITTED, False)
    assert not last.renew(MUTEX, "d").wanted


@pytest.mark.queue
def test_who_is_admitted_while_others_wait_knows_at_once_that_it_is_wanted(seats: Callable[..., Seat]) -> None:
    holder = seats()
    successor = seats()
    last = seats()
    successor.listen()
    holder.enter(MUTEX, "a")
    successor.enter(MUTEX, "b")
    last.enter(MUTEX, "c")
    holder.leave(MUTEX, "a")
    assert successor.is_admitted_and_knows_that_it_is_wanted(MUTEX, "b")
    assert successor.enter(MUTEX, "b").wanted
    assert successor.renew(MUTEX, "b").wanted


@pytest.mark.own_ttl
@pytest.mark.queue
def test_who_takes_over_from_the_dead_while_others_wait_is_wanted_too(seats: Callable[..., Seat]) -> None:
    holder = seats()
    successor = seats()
    last = seats()
    successor.listen()
    number = 0
    place = Turnstile("lock", "left 0", 1)
    while number < 20:
        holder.enter(place, holder.claim("a", ttl_s=1.0))
        successor.enter(place, f"b{number}")
        last.enter(place, "c")
        if last.admitted(place) == ["a"]:
            break
        # The first lease expired before both had queued, because this machine is slow.
        number += 1
        place = Turnstile("lock", f"left {number}", 1)
    eventually(lambda: last.state(place, "c") is State.WAITING and last.admitted(place) == [f"b{number}"])
    assert successor.is_admitted_and_knows_that_it_is_wanted(place, f"b{number}")


@pytest.mark.queue
def test_who_waited_and_went_makes_nobody_wanted_who_is_admitted_later(seats: Callable[..., Seat]) -> None:
    holder = seats()
    successor = seats()
    last = seats()
    successor.listen()
    holder.enter(MUTEX, "a")
    successor.enter(MUTEX, "b")
    last.enter(MUTEX, "c")
    last.leave(MUTEX, "c")  # this client gives up waiting before the lock becomes free
    holder.leave(MUTEX, "a")
    successor.hears(ADMITTED, "b")
    assert not successor.renew(MUTEX, "b").wanted
    successor.leave(MUTEX, "b")
    assert not successor.enter(MUTEX, "d").wanted
    assert not successor.renew(MUTEX, "d").wanted
    assert WANTED not in [signal.kind for signal in successor.signals]


@pytest.mark.queue
def test_all_who_are_admitted_together_are_wanted_if_anyone_still_waits(seats: Callable[..., Seat]) -> None:
    holder = seats()
    successors = seats()
    last = seats()
    successors.listen()
    holder.enter(THREE, holder.claim("a", 3))
    for id in "bc":
        successors.enter(THREE, id)
    last.enter(THREE, last.claim("d", 3))
    holder.leave(THREE, "a")
    for id in "bc":
        assert successors.is_admitted_and_knows_that_it_is_wanted(THREE, id)


@pytest.mark.queue
def test_exactly_the_admitted_are_signalled(seats: Callable[..., Seat]) -> None:
    a = seats()
    b = seats()
    c = seats()
    for seat in (a, b, c):
        assert seat.listen()
        assert not seat.listen()
    a.enter(THREE, a.claim("a", 3))
    b.enter(THREE, b.claim("b", 1))
    c.enter(THREE, c.claim("c", 3))
    a.leave(THREE, "a")
    b.hears(ADMITTED, "b")
    b.leave(THREE, "b")
    c.hears(ADMITTED, "c")
    assert {signal.key for signal in a.signals + b.signals if signal.kind == ADMITTED} == {"b"}  # it may be repeated


@pytest.mark.queue
def test_room_that_one_ahead_takes_is_not_promised_to_the_next_as_well(seats: Callable[..., Seat]) -> None:
    holders = seats()
    waiters = seats()
    waiters.listen()
    for id, weight in (("a", 1), ("b", 2)):
        assert holders.enter(THREE, holders.claim(id, weight)).state is State.ADMITTED
    for id, weight in (("c", 1), ("d", 2)):
        assert waiters.enter(THREE, waiters.claim(id, weight)).state is State.WAITING
    holders.enter(MUTEX, "e")
    waiters.enter(MUTEX, "f")
    holders.leave(THREE, "b")
    waiters.hears(ADMITTED, "c")
    holders.leave(MUTEX, "e")
    # Signals arrive in order, so after this later one no earlier one can be on its way.
    waiters.hears(ADMITTED, "f")
    assert Signal(ADMITTED, "d") not in waiters.signals
    holders.leave(THREE, "a")
    waiters.hears(ADMITTED, "d")


@pytest.mark.queue
@pytest.mark.parametrize("leaves", [True, False], ids=["holder leaves", "holder is evicted"])
def test_a_waiter_that_was_evicted_is_not_told_of_a_turn(seats: Callable[..., Seat], leaves: bool) -> None:
    """Such a signal would make two holders."""
    operator = seats()
    holder = seats()
    evicted = seats()
    successor = seats()
    for seat in (holder, evicted, successor):
        seat.listen()
    operator.enter(MUTEX, "first")
    operator.enter(THREE, operator.claim("e", 3))
    for seat, id in ((holder, "a"), (evicted, "b"), (successor, "c")):
        assert seat.enter(MUTEX, id).state is State.WAITING
    evicted.enter(THREE, "f")
    operator.leave(MUTEX, "first")
    holder.hears(ADMITTED, "a")
    evict(operator, "b")
    if leaves:
        holder.leave(MUTEX, "a")
    else:
        evict(operator, "a")
    successor.hears(ADMITTED, "c")
    operator.leave(THREE, "e")
    # Signals arrive in order, so after this later one no earlier one can be on its way.
    evicted.hears(ADMITTED, "f")
    assert Signal(ADMITTED, "b") not in evicted.signals
    assert evicted.state(MUTEX, "b") is State.GONE


def evict(operator: Seat, id: str) -> None:
    """Remove the claim ``id`` by force, and leave a tombstone."""
    assert operator.leave(MUTEX, id)
    assert not operator.leave(MUTEX, id, tombstone=True)


def test_who_was_evicted_hears_it_as_it_leaves(seats: Callable[..., Seat]) -> None:
    holder = seats()
    operator = seats()
    holder.enter(MUTEX, "a")
    evict(operator, "a")
    assert not holder.leave(MUTEX, "a")
    assert holder.enter(MUTEX, "a").state is State.TOMBSTONED


@pytest.mark.own_ttl
def test_a_lease_that_changed_hands_is_signalled_at_its_new_inbox(seats: Callable[..., Seat]) -> None:
    first = seats()
    second = seats()
    first.listen()
    second.listen()
    claim = first.claim("a")
    first.enter(MUTEX, claim)
    assert second.state(MUTEX, claim._replace(inbox=second.link.inbox)) is State.ADMITTED
    first.enter(MUTEX, "b")
    second.hears(WANTED, "a")


@pytest.mark.queue
def test_changes_are_announced_to_watchers_only(seats: Callable[..., Seat]) -> None:
    member = seats()
    watcher = seats()
    other = seats()
    for seat in (watcher, other):
        seat.listen()
    # The signal of an earlier change may arrive after `unwatch`, so that is tried on a group without earlier changes.
    quiet = Turnstile("group", "quiet", UNBOUNDED, announces=True)
    watcher.watch(quiet)
    watcher.watch(GROUP)
    member.enter(GROUP, member.claim("a", 0))
    watcher.hears(CHANGED, GROUP.address)
    watcher.look(GROUP)  # as a real client would
    watcher.unwatch(quiet)
    watcher.signals.clear()
    member.enter(quiet, member.claim("b", 0))
    member.enter(MUTEX, "m")
    member.leave(GROUP, "a")
    watcher.hears(CHANGED, GROUP.address)
    assert member.admitted(quiet) == ["b"]
    assert {signal.key for signal in watcher.signals if signal.kind == CHANGED} == {GROUP.address}
    assert not [signal for signal in other.signals if signal.kind == CHANGED]
