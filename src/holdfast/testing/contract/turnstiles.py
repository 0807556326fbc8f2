"""The contract of turnstiles."""

from collections.abc import Callable
from contextlib import closing

import pytest

from ..._util.clock import monotonic
from ...core.recovery import keeps_marks
from ...errors import Misuse
from ...model import ADMITTED, UNBOUNDED, ClaimStatus, RecordedTurnstile, State, Turnstile, WaitingPermit
from .seats import Seat, eventually

MUTEX = Turnstile("lock", "m", 1)
THREE = Turnstile("semaphore", "s", 3)
TWO = Turnstile("semaphore", "sized", 2)
FOUR = Turnstile("semaphore", "sized", 4)
RW = Turnstile("rwlock", "rw", UNBOUNDED)
GROUP = Turnstile("group", "g", UNBOUNDED, announces=True)


@pytest.mark.queue
def test_a_mutex_admits_one_and_then_the_next_in_order(seat: Seat) -> None:
    assert seat.enter(MUTEX, "a").state is State.ADMITTED
    assert seat.enter(MUTEX, "b").state is State.WAITING
    assert seat.enter(MUTEX, "c").state is State.WAITING
    assert seat.leave(MUTEX, "a")
    assert (seat.admitted(MUTEX), seat.waiting(MUTEX)) == (["b"], ["c"])


@pytest.mark.queue
def test_tokens_rise_in_admission_order_and_after_the_turnstile_emptied(seat: Seat) -> None:
    tokens = [seat.enter(MUTEX, id).token for id in "abc"]
    for id in "abc":
        seat.leave(MUTEX, id)
    assert seat.look(MUTEX).claims == ()
    tokens += [seat.enter(MUTEX, "d").token]
    assert tokens == sorted(set(tokens))
    assert all(0 < token < 2**53 for token in tokens)


@pytest.mark.queue
def test_a_semaphore_admits_what_fits_and_nobody_overtakes_a_heavy_one(seat: Seat) -> None:
    assert seat.enter(THREE, seat.claim("a", 2)).state is State.ADMITTED
    assert seat.enter(THREE, seat.claim("b", 2)).state is State.WAITING
    # 1 of the semaphore's 3 permits is free, but "b" came first.
    assert seat.enter(THREE, seat.claim("c", 1)).state is State.WAITING
    seat.leave(THREE, "a")
    assert seat.admitted(THREE) == ["b", "c"]


@pytest.mark.queue
def test_readers_share_and_a_writer_is_starved_by_no_later_reader(seat: Seat) -> None:
    assert seat.enter(RW, "r1").state is State.ADMITTED
    assert seat.enter(RW, "r2").state is State.ADMITTED
    assert seat.enter(RW, seat.claim("w", UNBOUNDED)).state is State.WAITING
    assert seat.enter(RW, "r3").state is State.WAITING
    seat.leave(RW, "r1")
    assert seat.admitted(RW) == ["r2"]
    seat.leave(RW, "r2")
    assert seat.admitted(RW) == ["w"]
    seat.leave(RW, "w")
    assert seat.admitted(RW) == ["r3"]


@pytest.mark.queue
def test_weightless_claims_are_all_in(seat: Seat) -> None:
    for id in "abcde":
        assert seat.enter(GROUP, seat.claim(id, 0)).state is State.ADMITTED
    assert seat.admitted(GROUP) == list("abcde")


@pytest.mark.queue
def test_a_waiter_that_goes_lets_those_behind_it_in(seat: Seat) -> None:
    seat.enter(THREE, seat.claim("a", 2))
    seat.enter(THREE, seat.claim("b", 2))
    seat.enter(THREE, seat.claim("c", 1))
    assert seat.leave(THREE, "b")
    assert seat.admitted(THREE) == ["a", "c"]


@pytest.mark.queue
def test_another_capacity_is_misuse_while_somebody_is_there(seat: Seat) -> None:
    three = Turnstile("partitions", "p", 3)
    four = Turnstile("partitions", "p", 4)
    for nowait in (False, True):
        seat.enter(three, f"a{nowait}")
        with pytest.raises(Misuse, match="capacity 3"):
            seat.enter(four, f"b{nowait}", nowait)
        assert [claim.id for claim in seat.look(three).claims] == [f"a{nowait}"]
        seat.leave(three, f"a{nowait}")
    assert seat.enter(four, "b").state is State.ADMITTED


@pytest.mark.queue
def test_a_semaphore_grows_for_claims_that_come_with_a_larger_size(seat: Seat) -> None:
    assert [seat.enter(TWO, id).state for id in "ab"] == [State.ADMITTED] * 2
    assert [seat.enter(FOUR, id).state for id in "cd"] == [State.ADMITTED] * 2
    assert seat.enter(FOUR, "e", nowait=True).state is State.BUSY
    assert seat.enter(FOUR, "f").state is State.WAITING
    assert seat.look(TWO).capacity == 4
    seat.leave(TWO, "a")
    assert seat.admitted(FOUR) == list("bcdf")


@pytest.mark.queue
def test_a_semaphore_shrinks_as_claims_leave(seat: Seat) -> None:
    assert [seat.enter(FOUR, id).state for id in "abcd"] == [State.ADMITTED] * 4
    assert [seat.enter(TWO, id).state for id in "ef"] == [State.WAITING] * 2
    assert seat.look(FOUR).capacity == 2
    for id, holders in (("a", "bcd"), ("b", "cd"), ("c", "de"), ("e", "df")):
        seat.leave(FOUR, id)
        assert seat.admitted(TWO) == list(holders)


@pytest.mark.queue
def test_a_larger_size_lets_nobody_pass_a_waiting_claim_with_a_smaller_one(seat: Seat) -> None:
    for id in "abc":
        seat.enter(TWO, id)
    # The capacity 4 would leave room for "d", but it must not overtake "c".
    assert seat.enter(FOUR, "d", nowait=True).state is State.BUSY
    assert seat.enter(FOUR, "e").state is State.WAITING
    assert (seat.admitted(TWO), seat.waiting(TWO)) == (list("ab"), list("ce"))
    assert [seat.state(TWO, "c"), seat.state(FOUR, "e")] == [State.WAITING] * 2
    seat.leave(TWO, "a")
    assert seat.admitted(TWO) == list("bce")


@pytest.mark.queue
def test_a_heavy_claim_is_admitted_though_the_size_became_smaller_than_its_weight(seat: Seat) -> None:
    seat.enter(TWO, "a")
    seat.enter(FOUR, seat.claim("heavy", 4))
    seat.enter(TWO, "b")
    seat.leave(TWO, "a")
    assert (seat.admitted(TWO), seat.waiting(TWO)) == (["heavy"], ["b"])
    seat.leave(FOUR, "heavy")
    assert seat.admitted(TWO) == ["b"]


@pytest.mark.queue
@pytest.mark.parametrize("leaves", ["a", "b", "c"])
def test_waiting_claims_are_told_when_their_size_lets_them_in(seats: Callable[..., Seat], leaves: str) -> None:
    holder = seats()
    smaller = seats()
    larger = seats()
    for seat in (smaller, larger):
        seat.listen()
    holder.enter(TWO, "a")
    holder.enter(TWO, "b")
    smaller.enter(TWO, "c")
    larger.enter(FOUR, "d")
    # A real waiter renews too, in case it has missed a signal.
    larger.renew(FOUR, larger.claim("d"))
    (smaller if leaves == "c" else holder).leave(TWO, leaves)
    larger.hears(ADMITTED, "d")
    if leaves != "c":
        smaller.hears(ADMITTED, "c")


@pytest.mark.queue
def test_entering_again_answers_as_it_stands(seat: Seat) -> None:
    first = seat.enter(MUTEX, "a")
    assert seat.enter(MUTEX, "a")[:2] == first[:2]
    waiting = seat.enter(MUTEX, "b")
    assert seat.enter(MUTEX, "b")[:2] == waiting[:2]
    seat.leave(MUTEX, "a")
    assert seat.enter(MUTEX, "b")[:2] == (State.ADMITTED, waiting.token)
    assert len(seat.look(MUTEX).claims) == 1


def test_a_leave_that_buries_answers_the_same_again(seat: Seat) -> None:
    seat.enter(MUTEX, "a")
    assert seat.leave(MUTEX, "a", tombstone=True)
    assert seat.leave(MUTEX, "a", tombstone=True)
    assert seat.leave(MUTEX, "a")


def test_an_enter_that_arrives_after_its_leave_leaves_no_orphan(seat: Seat) -> None:
    assert not seat.leave(MUTEX, "late")  # the leave overtakes its enter
    assert seat.enter(MUTEX, "late").state is State.TOMBSTONED
    seat.enter(MUTEX, "a")
    seat.leave(MUTEX, "a", tombstone=True)
    # A delayed duplicate of the first `enter` must not rejoin the queue.
    assert seat.enter(MUTEX, "a").state is State.TOMBSTONED
    assert seat.enter(MUTEX, "a", nowait=True).state is State.TOMBSTONED
    assert seat.look(MUTEX).claims == ()


def test_a_leave_of_what_is_not_there_disturbs_nobody(seat: Seat) -> None:
    seat.enter(MUTEX, "a")
    seat.enter(MUTEX, "b")
    assert not seat.leave(MUTEX, "stranger")
    assert (seat.admitted(MUTEX), seat.waiting(MUTEX)) == (["a"], ["b"])


def test_a_quiet_leave_leaves_no_tombstone(seat: Seat) -> None:
    seat.enter(MUTEX, "a")
    seat.leave(MUTEX, "a")
    assert seat.enter(MUTEX, "a").state is State.ADMITTED


@pytest.mark.queue
def test_who_entered_twice_and_left_quietly_may_come_again(seat: Seat) -> None:
    for _ in range(2):
        seat.enter(THREE, "a")
    seat.leave(THREE, "a")
    seat.enter(THREE, "b")
    assert seat.enter(THREE, "a").state is State.ADMITTED


@pytest.mark.queue
def test_any_number_of_weightless_claims_fits_beside_the_others(seat: Seat) -> None:
    for number in range(6):
        assert seat.enter(THREE, seat.claim(f"n{number}", 0)).state is State.ADMITTED
    assert seat.enter(THREE, seat.claim("heavy", 3)).state is State.ADMITTED
    assert seat.enter(THREE, seat.claim("late", 1)).state is State.WAITING


@pytest.mark.own_ttl
def test_an_expired_holder_makes_way_and_is_told(seat: Seat) -> None:
    short = seat.claim("short", ttl_s=0.15)
    seat.enter(MUTEX, short)
    seat.enter(MUTEX, "b")
    eventually(lambda: seat.state(MUTEX, "b") is State.ADMITTED)
    assert seat.state(MUTEX, short) is State.GONE
    assert not seat.leave(MUTEX, short)


@pytest.mark.own_ttl
@pytest.mark.queue
def test_a_waiter_that_died_is_passed_over(seat: Seat) -> None:
    seat.enter(MUTEX, "a")
    seat.enter(MUTEX, seat.claim("dead", ttl_s=0.1))
    seat.enter(MUTEX, "c")
    eventually(lambda: seat.waiting(MUTEX) == ["c"])
    seat.leave(MUTEX, "a")
    assert seat.admitted(MUTEX) == ["c"]


@pytest.mark.own_ttl
def test_renewing_extends_holders_and_waiters(seat: Seat) -> None:
    def remaining() -> dict[str, float]:
        return {claim.id: claim.remaining_s for claim in seat.look(MUTEX).claims}

    def extended() -> bool:
        assert (seat.state(MUTEX, holder), seat.state(MUTEX, waiter)) == (State.ADMITTED, State.WAITING)
        return all(left_s > low[id] for id, left_s in remaining().items())

    holder = seat.claim("h", ttl_s=12.0)
    waiter = seat.claim("w", ttl_s=12.0)
    seat.enter(MUTEX, holder)
    seat.enter(MUTEX, waiter)
    entered = remaining()
    assert set(entered) == {"h", "w"}
    eventually(lambda: all(left_s < entered[id] - 0.2 for id, left_s in remaining().items()))
    low = remaining()
    eventually(extended)


def _rate_limit(seat: Seat) -> Turnstile:
    """Return the turnstile of a rate limit, with the class that a client would give it on this engine."""
    engine = seat.engine.capabilities
    if engine.tied or not keeps_marks(engine):
        pytest.skip("the engine has no rate limits")
    turnstile_type = RecordedTurnstile if engine.keeps_records else Turnstile
    return turnstile_type("semaphore", "rate:api", 2)


@pytest.mark.queue
def test_a_late_renewal_does_not_shorten_a_waiting_permit(seat: Seat) -> None:
    limit = _rate_limit(seat)
    permit = WaitingPermit(*seat.claim("permit", weight=2, ttl_s=60.0))
    seat.enter(limit, permit)
    assert seat.state(limit, permit._replace(ttl_s=3600.0, inbox="")) is State.ADMITTED
    seat.renew(limit, permit)  # was sent while the permit waited
    (stored,) = seat.look(limit).admitted
    assert stored.remaining_s > 2 * permit.ttl_s


@pytest.mark.queue
def test_a_permit_of_a_rate_limit_outlives_its_client(seat: Seat) -> None:
    limit = _rate_limit(seat)
    with closing(Seat(seat.engine, seat.loop)) as caller:
        permit = caller.claim("permit")
        caller.enter(limit, permit)
        assert caller.state(limit, permit._replace(inbox="")) is State.ADMITTED
    assert seat.admitted(limit) == ["permit"]


def test_renewing_never_creates(seat: Seat) -> None:
    assert seat.state(MUTEX, "ghost") is State.GONE
    assert seat.look(MUTEX).claims == ()


def test_many_are_renewed_in_bounded_batches(seat: Seat) -> None:
    # The first claim must outlast the others' entering. ZooKeeper bounds TTLs, and its session keeps claims anyway.
    ttl_s = 30.0 if seat.engine.capabilities.engine == "zookeeper" else 600.0
    items = [(Turnstile("lock", f"n{number}", 1), seat.claim(f"c{number}", ttl_s=ttl_s)) for number in range(300)]
    for turnstile, claim in items[::2]:
        seat.enter(turnstile, claim)
    requests = list(seat.engine.renew(items))
    heard: dict[str, ClaimStatus] = {}
    for reply in seat.call_many(requests):
        assert not isinstance(reply, Exception), reply
        heard.update(reply)
    expected = {f"c{n}": State.GONE if n % 2 else State.ADMITTED for n in range(300)}
    assert {id: status.state for id, status in heard.items()} == expected


@pytest.mark.own_ttl
def test_the_head_of_the_queue_is_told_when_to_look(seat: Seat) -> None:
    seat.enter(MUTEX, seat.claim("a", ttl_s=20.0))
    assert 0 < seat.enter(MUTEX, "b").check_in_s < 21.0


@pytest.mark.own_ttl
@pytest.mark.queue
def test_others_are_told_to_look_when_the_one_just_ahead_would_be_gone(seat: Seat) -> None:
    for id, ttl_s in (("a", 300.0), ("b", 50.0), ("c", 200.0)):
        seat.enter(MUTEX, seat.claim(id, ttl_s=ttl_s))
    assert 0 < seat.renew(MUTEX, seat.claim("c", ttl_s=300.0)).check_in_s < 60.0
    assert 60.0 < seat.enter(MUTEX, "d").check_in_s < 310.0
    seat.leave(MUTEX, "a")
    assert 0 < seat.renew(MUTEX, seat.claim("c", ttl_s=200.0)).check_in_s < 60.0


@pytest.mark.queue
def test_a_look_shows_who_and_since_when(seat: Seat) -> None:
    began = monotonic()
    entered = seat.enter(THREE, seat.claim("a", 2, ttl_s=39.0, owner="host:1", payload=b"\x00pay"))
    seat.enter(THREE, seat.claim("b", 2))
    stand = seat.look(THREE)
    assert (stand.kind, stand.name, stand.capacity) == ("semaphore", "s", 3)
    a, b = stand.claims
    assert (a.id, a.token, a.weight, a.admitted, a.owner, a.payload) == (
        "a", entered.token, 2, True, "host:1", b"\x00pay",
    )  # fmt: skip
    # Some engines use whole seconds or their own clock.
    assert 0 <= a.age_s < monotonic() - began + 5
    assert 0 < a.remaining_s <= 39.0
    assert (b.id, b.admitted) == ("b", False)
    assert seat.look(MUTEX).claims == ()


@pytest.mark.queue
def test_listing_gives_what_stands_sorted(seat: Seat) -> None:
    for name in ("b", "a", "c"):
        seat.enter(Turnstile("lock", name, 1), f"claim {name}")
    seat.enter(THREE, "x")
    assert [turnstile.address for turnstile in seat.list("lock:")] == ["lock:a", "lock:b", "lock:c"]
    assert [(turnstile.address, turnstile.capacity) for turnstile in seat.list("sem")] == [("semaphore:s", 3)]
    seat.leave(Turnstile("lock", "b", 1), "claim b")
    assert [turnstile.address for turnstile in seat.list("lock:")] == ["lock:a", "lock:c"]


PAGES = {
    "memory": "memory_state.PAGE",
    "sqlite": "sqlite.turnstile.PAGE",
    "redis": "redis.listing.SCANNED",
    "zookeeper": "zookeeper.listing.PAGE",
    "etcd": "etcd.listing.PAGE",
    "postgres": "postgres.engine.PAGE",
    "quorum": "quorum.listing.PAGE",
}
"""The constant that sets each engine's page size. The document engines share one, and are not listed."""


@pytest.mark.parametrize("size", [None, 2])
def test_pages_show_everything_once_at_least_and_how_many_hold_and_wait(
    seat: Seat, size: int | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    engine = seat.engine.capabilities.engine
    if size is not None:
        monkeypatch.setattr(
            f"holdfast.engines.{PAGES.get(engine, 'document.engine.PAGE')}", str(size) if engine == "redis" else size
        )
    for name in ("b", "a", "a:lock", "c", "gone"):
        seat.enter(Turnstile("lock", name, 1), f"claim {name}")
    for number in range(2):
        seat.enter(Turnstile("lock", "a", 1), f"waits {number}")
    seat.leave(Turnstile("lock", "gone", 1), "claim gone")

    def found(prefix: str = "") -> dict[str, tuple[int, int]]:
        listed = [entry for page in seat.pages(prefix) for entry in page.found]
        assert {entry.turnstile.capacity for entry in listed} <= {1}
        return {entry.turnstile.address: (entry.admitted, entry.waiting) for entry in listed}

    assert found() == {"lock:a": (1, 2), "lock:a:lock": (1, 0), "lock:b": (1, 0), "lock:c": (1, 0)}
    assert found("a") == found("lock:a") == {"lock:a": (1, 2), "lock:a:lock": (1, 0)}
    assert found("nobody") == {}
    if size is not None:
        for number in range(12):  # Valkey takes the size as a hint, and returns whole buckets of seven keys
            seat.enter(Turnstile("lock", f"more {number}", 1), f"more {number}")
        assert len(list(seat.pages())) > 1
        assert len(found()) == 16


def test_kinds_and_namespaces_are_apart(seats: Callable[..., Seat]) -> None:
    here = seats("one")
    there = seats("two")
    assert here.enter(Turnstile("lock", "x", 1), "a").state is State.ADMITTED
    assert here.enter(Turnstile("semaphore", "x", 1), "b").state is State.ADMITTED
    assert there.enter(Turnstile("lock", "x", 1), "c").state is State.ADMITTED
    assert len(here.list()) == 2
    assert len(there.list()) == 1


@pytest.mark.parametrize(
    "name", [" ", "a b", "{}", "%7B", "a:b", "x}y{z", "*?[a]", "\x00\n\r", "日本語 🜲", "n" * 512, "'; DROP--", "\\"]
)
def test_any_text_is_a_name(seat: Seat, name: str) -> None:
    turnstile = Turnstile("lock", name, 1)
    assert seat.enter(turnstile, "a").state is State.ADMITTED
    assert seat.enter(Turnstile("lock", name + "!", 1), "b").state is State.ADMITTED
    assert name in [turnstile.name for turnstile in seat.list("lock:")]
    assert seat.look(turnstile).name == name
    assert seat.leave(turnstile, "a")
