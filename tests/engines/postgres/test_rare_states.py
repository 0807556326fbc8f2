"""The SQL functions keep their promises in states that random steps do not reach. The clock moves only when told to."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing

import psycopg
import pytest

from holdfast.contract import TOMBSTONE_S, Request
from holdfast.engines.postgres import schema
from holdfast.lab.servers import eventually
from holdfast.model import Claim, Fence, State
from tests.support.postgres_functions import TICK_S, Database, Session, Step
from tests.support.postgres_turnstiles import Checked

pytestmark = pytest.mark.live

HOUR_S = 3600.0
FENCE = Fence("lock:x", 1, "a", 1)


def claim(id: str, ttl_s: float = 10.0, payload: bytes = b"") -> Claim:
    return Claim(id, 1, ttl_s, "one", payload=payload)


CALLS: dict[str, Callable[[Checked], Step]] = {
    "enter": lambda name: name.enter(claim("new")),
    "enter in turn": lambda name: name.enter_in_turn(claim("new")),
    "try": lambda name: name.enter(claim("new"), nowait=True),
    "renew": lambda name: name.renew(claim("a")),
    "leave": lambda name: name.leave("a"),
    "leave unknown": lambda name: name.leave("unknown"),
    "look": lambda name: name.look(),
}


def queue(database: Database, ids: str, name: str = "x") -> Checked:
    """Return a lock with claims that have all waited in turn, if there are several. "a" is the first."""
    lock = Checked(database, "lock", name)
    ahead = "yz" if len(ids) > 1 else ""
    for id in ahead + ids:
        database.run(lock.enter_in_turn(claim(id)))
    for id in ahead:
        database.run(lock.pass_on(id) if id in lock.turn_locks else lock.leave(id))
    return lock


def await_turn(address: bytes = b":lock:x", wait_ms: int = 0) -> Request[bytes]:
    return Request("await", (schema.AWAIT_TURN, (address, b"%d" % wait_ms)), bytes)


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("ids", ["a", "abc"])
def test_after_the_clock_is_set_back_tokens_rise_and_no_lease_outlasts_its_ttl(
    database: Database, ids: str, call: str
) -> None:
    lock, other = queue(database, ids), queue(database, ids, "other")
    database.advance(-HOUR_S)
    database.run(CALLS[call](lock))
    database.advance(TICK_S)
    lock.peek()
    database.advance(HOUR_S)
    other.peek()
    lock.peek()


@pytest.mark.parametrize("call", ["enter", "enter in turn", "pass on"])
def test_a_fast_path_does_not_hide_from_later_calls_that_the_clock_was_set_back(database: Database, call: str) -> None:
    lock = queue(database, "abc")
    database.advance(-TICK_S)
    database.main.call((lock.pass_on("a") if call == "pass on" else CALLS[call](lock)).request)
    assert {view.remaining_s for view in database.main.call(lock.look().request).claims} == {10.0}


@pytest.mark.parametrize("call", ["enter", "try", "renew", "leave", "look"])
def test_a_lease_that_ends_while_a_call_waits_for_the_row_has_ended_for_that_call(
    database: Database, call: str
) -> None:
    lock = queue(database, "a")
    database.run(lock.look())
    step = CALLS[call](lock)
    database.side.sql("BEGIN; SELECT FROM @.turnstile FOR UPDATE")
    database.main.send(step.request)
    assert database.side.blocks(database.main)
    database.advance(10.0, database.side)
    database.side.sql("COMMIT")
    step.check(database.main.receive(step.request), database.main.notifications())
    lock.peek()


@pytest.mark.parametrize("main_first", [True, False])
@pytest.mark.parametrize("ids", ["ab", "abc"])
@pytest.mark.parametrize("leaver", "ab")
def test_a_lock_is_passed_on_once_and_to_no_claim_that_leaves_meanwhile(
    database: Database, leaver: str, ids: str, main_first: bool
) -> None:
    lock = queue(database, ids)
    database.race(lock.pass_on("a"), lock.leave(leaver), main_first=main_first)
    lock.peek()
    database.run(lock.enter(claim("new")))
    lock.peek()


@pytest.mark.parametrize("size", [0, 2000])
@pytest.mark.parametrize("call", ["enter", "leave"])
def test_two_first_uses_of_a_name_share_one_queue(database: Database, call: str, size: int) -> None:
    queue(database, "ab", "other")
    lock = Checked(database, "lock", "x")
    late = lock.enter(claim("b", payload=bytes(size))) if call == "enter" else lock.leave("a")
    database.race(lock.enter(claim("a")), late, main_first=True)
    lock.peek()


@pytest.mark.parametrize("call", ["enter", "enter in turn", "leave"])
@pytest.mark.parametrize("age_s", [TOMBSTONE_S - TICK_S, TOMBSTONE_S])
@pytest.mark.parametrize("others", ["none", "waiters", "a later tombstone"])
def test_a_tombstone_answers_for_its_claim_until_it_ends(
    database: Database, others: str, age_s: float, call: str
) -> None:
    lock, other = queue(database, "a"), queue(database, "a", "other")
    for name in (lock, other):
        database.run(name.leave("a", tombstone=True))
        database.advance(TICK_S)
    database.advance(age_s - 2 * TICK_S)
    for id in "bc" if others == "waiters" else "":
        database.run(lock.enter(claim(id)))
    if others == "a later tombstone":
        database.run(lock.leave("b"))
    for name in (lock, other):
        enter = name.enter if call == "enter" else name.enter_in_turn
        database.run(name.leave("a") if call == "leave" else enter(claim("a")))
        name.peek()


def test_one_call_renews_each_claim_by_its_own_ttl_and_answers_for_each(database: Database) -> None:
    locks = [queue(database, ids, str(number)) for number, ids in enumerate(["ab", "", "c", "de", "f"])]
    items = [(lock, claim(id, 20.0 + n)) for n, (lock, id) in enumerate(zip(locks, "bxcdy", strict=True))]
    (request,) = database.engine.renew([(lock.turnstile, one) for lock, one in items])
    replies = database.main.call(request)
    for lock, one in items:
        lock.renew(one).check({one.id: replies[one.id]}, set())
        lock.peek()


def test_the_first_waiters_of_a_large_semaphore_check_when_enough_leases_have_ended(database: Database) -> None:
    semaphore = Checked(database, "semaphore", "x")
    claims = [claim(str(number), 30.0 - number if number < 20 else 60.0) for number in range(36)]
    for one in claims:
        database.run(semaphore.enter(one, 20))
    for one in claims[20:]:
        database.run(semaphore.renew(one))


def test_a_listing_has_the_names_in_its_range_that_have_a_live_claim(database: Database) -> None:
    for name, ids in (("l-ended", "a"), ("l-ended-queue", "ab")):
        queue(database, ids, name)
    database.advance(TICK_S)
    for name, ids in (("k", "c"), ("l", "a"), ("l-queue", "ab"), ("m", "a")):
        queue(database, ids, name)
    database.run(queue(database, "a", "l-released").leave("a"))
    database.advance(10.0 - TICK_S)
    found = database.main.call(database.engine.list("lock:l"))
    assert [(one.name, one.capacity, one.announces) for one in found] == [("l", 1, False), ("l-queue", 1, False)]


@pytest.mark.parametrize("behind", ["", "c"])
def test_a_release_wakes_the_next_waiter_after_its_commit_and_without_a_notification(
    database: Database, behind: str
) -> None:
    lock, main, side = queue(database, "a"), database.main, database.side
    database.run(lock.enter_in_turn(claim("ahead")))
    database.run(lock.leave("a"))
    database.run(lock.enter(claim("gone")))
    database.run(lock.leave("gone"))
    database.run(lock.enter_in_turn(claim("holder")))
    waiting = lock.enter_in_turn(claim("b"))
    waiting.check(side.call(waiting.request), side.notifications())
    for id in behind:
        database.run(lock.enter(claim(id)))
    database.run(lock.pass_on("ahead"))
    assert side.call(await_turn(wait_ms=1)) == b""
    side.send(await_turn())
    assert main.blocks(side)
    main.sql("BEGIN")
    release = lock.pass_on("holder")
    reply = main.call(release.request)
    assert main.blocks(side)
    main.sql("COMMIT")
    assert side.receive(await_turn()) == (b"b" if behind else b"a")
    assert main.notifications() == set()
    release.check(reply, set())
    assert main.sql(f"SELECT FROM pg_locks WHERE locktype = 'advisory' AND pid = {main.pid}") == []


def test_a_waiter_is_not_told_of_the_turn_of_another_name_or_of_an_earlier_claim(database: Database) -> None:
    other = queue(database, "ab", "other")
    database.run(other.pass_on("a"))
    lock = queue(database, "ab")
    assert database.main.call(await_turn()) == b""
    database.run(lock.pass_on("a"))
    assert database.main.call(await_turn()) == b"a"
    database.run(lock.enter_in_turn(claim("c")))
    assert database.main.call(await_turn()) == b""


def test_the_first_waiter_takes_the_turn_lock_on_which_the_second_waits(database: Database) -> None:
    queue(database, "a", "other")
    lock = queue(database, "a")
    database.run(lock.enter_in_turn(claim("b")))
    database.side.call(lock.enter_in_turn(claim("c")).request)
    database.side.send(await_turn())
    assert database.main.blocks(database.side)
    database.main.call(lock.pass_on("b").request)
    assert database.side.receive(await_turn()) == b""


def test_a_tied_claim_ends_with_the_connection_that_its_client_registered_last(database: Database) -> None:
    lock = Checked(database, "lock", "x")
    first = Session(database.url)
    with closing(first.connection):
        first.sql("SELECT @.tie('one'), @.tie('forgotten')")
        database.run(lock.enter(claim("a"), tied=True))
        database.side.sql("SELECT @.tie('one')")
    eventually(lambda: not database.main.sql(f"SELECT FROM pg_stat_activity WHERE pid = {first.pid}"))
    database.main.sql("SELECT @.tie('two')")
    assert database.main.sql("SELECT inbox FROM @.client ORDER BY inbox") == [["one"], ["two"]]
    lock.peek()


def test_a_role_that_cannot_see_when_a_connection_began_does_not_end_its_claims(database: Database) -> None:
    lock = Checked(database, "lock", "x")
    database.side.sql("SELECT @.tie('one')")
    database.run(lock.enter(claim("a"), tied=True))
    database.main.sql(
        "BEGIN; CREATE ROLE onlooker; GRANT USAGE ON SCHEMA @ TO onlooker;"
        "GRANT ALL ON @.turnstile, @.claim, @.client, @.clock TO onlooker; SET LOCAL ROLE onlooker"
    )
    database.run(lock.look())


@pytest.mark.parametrize("size", [0, 2000])
def test_new_names_delete_only_turnstiles_that_were_unused_for_an_hour(database: Database, size: int) -> None:
    # The search starts at a random id below that of the new name, so these ids are always examined.
    database.main.sql("SELECT setval('@.turnstile_id_seq', 100)")
    names = {name: queue(database, "ab", name) for name in ("idle", "locked", "long queue", "used")}
    database.run(names["idle"].leave("c"))
    database.run(names["long queue"].renew(claim("b", 3 * HOUR_S)))
    names["long"] = Checked(database, "lock", "long")
    database.run(names["long"].enter(claim("a", 3 * HOUR_S)))
    database.run(names["used"].leave("a"))
    database.run(names["used"].leave("b"))
    database.advance(2 * HOUR_S)
    database.run(names["used"].leave("c"))
    database.main.sql("SELECT setval('@.turnstile_id_seq', 1); SET lock_timeout = '10s'")
    database.side.sql("BEGIN; SELECT FROM @.turnstile WHERE address = ':lock:locked' FOR UPDATE")
    for number in range(16):
        database.run(Checked(database, "lock", str(number)).enter(claim("a", payload=bytes(size))))
    database.side.sql("COMMIT")
    kept = database.main.sql("SELECT encode(address, 'escape') FROM @.turnstile WHERE id > 100 ORDER BY address")
    assert kept == [[f":lock:{name}"] for name in ("locked", "long", "long queue", "used")]
    owners = "SELECT turnstile FROM @.claim UNION SELECT turnstile FROM @.tombstone EXCEPT SELECT id FROM @.turnstile"
    assert database.main.sql(owners) == []
    for name in names.values():
        name.peek()
    assert database.main.call(names["used"].enter(claim("c")).request)[0] == b"%d" % State.TOMBSTONED


def requests(database: Database) -> dict[str, Request[object]]:
    """Return a request for each function that locks a row, on a lock and a cell that are in use."""
    lock, engine = queue(database, "abc"), database.engine
    database.main.call(engine.open("x", FENCE))
    turn_lock = lock.turn_locks["a"]
    found = {name: call(lock).request for name, call in CALLS.items()}
    for tombstone in (False, True):
        lock.turn_locks["a"] = turn_lock
        found["pass on" + " with a tombstone" * tombstone] = lock.pass_on("a", tombstone=tombstone).request
    return found | {
        "leave with a tombstone": lock.leave("a", tombstone=True).request,
        "open": engine.open("x", FENCE),
        "put": engine.put("x", FENCE, 1, "op", b"", []),
    }


def test_every_function_that_locks_a_row_refuses_a_snapshot_from_before_that_lock(database: Database) -> None:
    for request in requests(database).values():
        database.main.sql("BEGIN ISOLATION LEVEL REPEATABLE READ")
        with pytest.raises(psycopg.Error, match="READ COMMITTED"):
            database.main.call(request)
        database.main.sql("ROLLBACK")


def test_only_a_plain_release_is_answered_before_it_is_on_disk(database: Database) -> None:
    hasty = set()
    for name, request in requests(database).items():
        database.main.sql("BEGIN")
        database.main.call(request)
        if database.main.sql("SHOW synchronous_commit") == [["off"]]:
            hasty.add(name)
        database.main.sql("ROLLBACK")
    assert hasty == {"leave", "leave unknown", "pass on"}


@pytest.mark.parametrize(
    ("ids", "call", "claim_rows"),
    [
        ("", "enter", 0),
        ("a", "renew", 0),
        ("a", "leave", 0),
        ("abc", "enter", 1),
        ("abc", "enter in turn", 1),
        ("abc", "renew", 1),
        ("abc", "leave", 1),
    ],
)
def test_a_common_call_writes_the_turnstile_once_and_no_claim_but_its_own(
    database: Database, ids: str, call: str, claim_rows: int
) -> None:
    lock = queue(database, ids)
    count = (
        "SELECT n_tup_ins + n_tup_upd + n_tup_del FROM pg_stat_xact_user_tables"
        " WHERE relid IN ('@.claim'::regclass, '@.turnstile'::regclass) ORDER BY relname"
    )
    database.main.sql("BEGIN")
    before = database.main.sql(count)
    database.main.call(CALLS[call](lock).request)
    after = database.main.sql(count)
    assert [int(new) - int(old) for (old,), (new,) in zip(before, after, strict=True)] == [claim_rows, 1]
