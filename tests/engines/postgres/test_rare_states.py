"""The SQL functions keep their promises in states that random steps do not reach. The clock moves only when told to."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import psycopg
import pytest

from holdfast.contract import TOMBSTONE_S, Request
from holdfast.engines.postgres import schema
from holdfast.engines.postgres.names import SqlLimit, SqlWakeup
from holdfast.lab.servers import eventually
from holdfast.model import Claim, Fence, State
from tests.support.postgres_functions import SCHEMA, TICK_S, Database, Session, Step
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
    "pass on": lambda name: name.pass_on("a") if "a" in name.wakeup_locks else name.leave("a"),
    "leave unknown": lambda name: name.leave("unknown"),
    "look": lambda name: name.look(),
}


def queue(database: Database, ids: str, name: str = "x") -> Checked:
    return fill(Checked(database, "lock", name), ids)


def fill(lock: Checked, ids: str, **ttls_s: float) -> Checked:
    """Give a free lock a claim for each letter. If there are several, all have waited in turn, even the holder."""
    database, ahead = lock.database, "yz" if len(ids) > 1 else ""
    for id in ahead + ids:
        database.run(lock.enter_in_turn(claim(id, ttls_s.get(id, 10.0))))
    for id in ahead:
        database.run(lock.pass_on(id) if id in lock.wakeup_locks else lock.leave(id))
    return lock


def await_turn(address: bytes = b":lock:x", wait_ms: int = 0) -> Request[bytes]:
    return Request("await", (schema.AWAIT_TURN, (address, b"%d" % wait_ms)), bytes)


@pytest.mark.parametrize("call", [call for call in CALLS if call != "pass on"])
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


def test_a_clock_that_is_set_back_renews_no_lease(database: Database) -> None:
    lock = queue(database, "ab")
    database.advance(5.0)
    database.run(lock.renew(claim("b")))
    database.advance(-2.0)
    assert [view.remaining_s for view in database.run(lock.look()).claims] == [7.0, 10.0]


@pytest.mark.parametrize("call", ["enter", "enter in turn", "pass on"])
def test_a_fast_path_does_not_hide_from_later_calls_that_the_clock_was_set_back(database: Database, call: str) -> None:
    lock = queue(database, "abc")
    database.advance(-TICK_S)
    database.main.call(CALLS[call](lock).request)
    assert {view.remaining_s for view in database.main.call(lock.look().request).claims} == {10.0}


@pytest.mark.parametrize("call", ["enter", "try", "renew", "leave", "look"])
def test_a_lease_that_ends_while_a_call_waits_for_the_row_has_ended_for_that_call(
    database: Database, call: str
) -> None:
    lock = queue(database, "a")
    # A second claim takes the lock off its fast paths. Its end makes even a look wait for the row.
    database.run(lock.enter(claim("brief", TICK_S)))
    database.advance(TICK_S)
    step = CALLS[call](lock)
    database.side.sql("BEGIN; SELECT FROM @.turnstile FOR UPDATE")
    database.main.send(step.request)
    assert database.side.blocks(database.main)
    database.advance(10.0, database.side)
    database.side.sql("COMMIT")
    step.check(database.main.receive(step.request), database.main.notifications())
    lock.peek()


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize(("ttls_s", "age_s"), [([1], 1), ([1, 9, 9], 1), ([9, 1, 9], 1), ([9, 9, 1], 1), ([1], 2)])
def test_a_lease_has_ended_for_a_call_that_comes_at_its_end(
    database: Database, ttls_s: list[float], age_s: float, call: str
) -> None:
    ttl_of = dict(zip("abc", ttls_s, strict=False))
    lock = fill(Checked(database, "lock", "x"), "".join(ttl_of), **ttl_of)
    database.advance(age_s)
    database.run(CALLS[call](lock))
    lock.peek()


@pytest.mark.parametrize("call", CALLS)
@pytest.mark.parametrize("ids", ["a", "abc"])
def test_a_call_leaves_another_name_with_the_same_ids_and_tokens_alone(database: Database, ids: str, call: str) -> None:
    other, lock = queue(database, ids, "other"), queue(database, ids)
    database.advance(TICK_S)
    database.run(CALLS[call](lock))
    lock.peek()
    other.peek()


@pytest.mark.parametrize("call", ["leave", "pass on"])
@pytest.mark.parametrize("ids", ["ab", "abc"])
def test_a_holder_is_wanted_only_if_a_claim_has_waited_behind_it(database: Database, ids: str, call: str) -> None:
    lock = queue(database, ids)
    database.run(CALLS[call](lock))
    database.run(lock.leave("c"))
    database.run(lock.renew(claim("b")))
    database.run(lock.enter(claim("d")))


@pytest.mark.parametrize("call", ["enter", "enter in turn", "try"])
def test_a_lock_that_was_wanted_is_free_once_its_holder_has_left(database: Database, call: str) -> None:
    lock = queue(database, "a")
    for step in (lock.enter(claim("b"), nowait=True), lock.leave("a"), CALLS[call](lock), lock.renew(claim("new"))):
        database.run(step)


@pytest.mark.parametrize("short", ["a", "b", "none"])
@pytest.mark.parametrize("leaver", "bc")
def test_a_waiter_learns_of_the_lease_ahead_and_of_its_turn_when_another_waiter_leaves(
    database: Database, leaver: str, short: str
) -> None:
    lock = fill(Checked(database, "lock", "x"), "abcd", **{short: 1.0})
    database.run(lock.leave(leaver))
    for id in lock.claims:
        database.run(lock.pass_on(id))


def test_a_waiter_that_leaves_switches_only_the_claim_behind_it_to_notifications(database: Database) -> None:
    """Both locks have the same ids and tokens."""
    other, lock = queue(database, "abcde", "other"), queue(database, "abcde")
    database.run(lock.leave("b"))
    database.run(lock.leave("c"))
    notified = []
    for name in (lock, other):
        for id in name.claims:
            release = name.pass_on(id)
            reply, sent = database.main.call(release.request), database.main.notifications()
            release.check(reply, sent)
            notified += [(name, bytes.fromhex(payload[1:])) for _, payload in sent]
            other.peek()
    assert notified == [(lock, b"d")]


def test_the_claim_behind_a_waiter_is_the_next_of_its_own_name(database: Database) -> None:
    """The tokens of the locks alternate. Only the other has a lease that ends soon, so no waiter needs to check."""
    lock, other = queue(database, "ab"), fill(Checked(database, "lock", "other"), "ab", a=2.0)
    for id in "cde":
        for name in (other, lock):
            database.advance(TICK_S)
            database.run(name.enter_in_turn(claim(id)))
    notified = []
    for step in (lock.leave("d"), *map(lock.pass_on, "abc")):
        reply, sent = database.main.call(step.request), database.main.notifications()
        step.check(reply, sent)
        notified.append([bytes.fromhex(payload[1:]) for _, payload in sent])
    assert notified == [[], [], [], [b"e"]]


@pytest.mark.parametrize("id", ["b", "c", "unknown"])
def test_the_token_of_the_holder_passes_nothing_on_for_another_claim(database: Database, id: str) -> None:
    lock = queue(database, "abc")
    lock.wakeup_locks[id] = lock.wakeup_locks["a"]
    database.run(lock.pass_on(id))
    lock.peek()


@pytest.mark.parametrize("call", ["enter", "enter in turn"])
def test_a_queue_refuses_a_claim_with_another_capacity(database: Database, call: str) -> None:
    lock = Checked(database, "lock", "x")
    for id in "abc":
        database.run(lock.enter(claim(id), 2))
    assert database.run(CALLS[call](lock)) == [b"C", b"2"]


@pytest.mark.parametrize("ids", ["a", "abc"])
@pytest.mark.parametrize("call", ["renew", "leave", "enter in turn"])
def test_a_holder_whose_connection_has_closed_is_gone_for_the_next_call(
    database: Database, call: str, ids: str
) -> None:
    lock = Checked(database, "lock", "x")
    database.main.sql("SELECT @.tie('one')")
    for id in ids:
        database.run(lock.enter(claim(id), tied=id == "a"))
    database.main.sql("UPDATE @.client SET pid = 0")
    lock.closed.add("one")
    database.run(CALLS[call](lock))
    lock.peek()


def test_a_waiter_that_the_first_release_stored_without_a_capacity_gets_that_of_its_queue(database: Database) -> None:
    semaphore = Checked(database, "semaphore", "x")
    for id in "abcd":
        database.run(semaphore.enter(claim(id), 2))
    database.main.sql("UPDATE @.claim SET capacity = NULL")
    database.run(semaphore.leave("a"))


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


@pytest.mark.parametrize(
    ("ids", "change", "changed_id"),
    [("", "enter", "a"), ("", "enter", "new"), ("a", "leave", "a"), ("ab", "leave", "a"), ("ab", "leave", "b")],
)
def test_a_claim_heeds_a_change_that_commits_after_it_has_chosen_a_fast_path(
    database: Database, ids: str, change: str, changed_id: str
) -> None:
    lock = queue(database, "f")
    database.run(lock.leave("f"))
    for id in ids:
        database.run(lock.enter(claim(id)))
    early = lock.enter(claim(changed_id)) if change == "enter" else lock.leave(changed_id)
    database.race(early, lock.enter(claim("new")), main_first=True)
    lock.peek()


def test_a_claim_gets_a_free_lock_whose_row_is_deleted_after_it_was_read(database: Database) -> None:
    lock = queue(database, "a")
    database.run(lock.leave("a"))
    database.advance(2 * HOUR_S)
    database.side.sql("BEGIN; DELETE FROM @.turnstile WHERE address = ':lock:x'")
    step = lock.enter(claim("b"))
    database.main.send(step.request)
    assert database.side.blocks(database.main)
    database.side.sql("COMMIT")
    step.check(database.main.receive(step.request), set())
    lock.peek()


def test_a_call_that_comes_second_in_creating_a_name_still_locks_its_row(database: Database) -> None:
    lock = queue(database, "a")
    database.side.sql("BEGIN; SELECT @.found(':lock:x')")
    release = lock.leave("a")
    database.main.send(release.request)
    assert database.side.blocks(database.main)
    database.side.sql("COMMIT")
    assert database.main.receive(release.request)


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
    if others == "a later tombstone":
        database.run(lock.leave("b"))
    database.advance(age_s - 2 * TICK_S)
    for id in "bc" if others == "waiters" else "":
        database.run(lock.enter(claim(id)))
    for name in (lock, other):
        enter = name.enter if call == "enter" else name.enter_in_turn
        database.run(name.leave("a") if call == "leave" else enter(claim("a")))
        name.peek()


@pytest.mark.parametrize("call", ["enter", "enter in turn"])
def test_watchers_hear_of_a_claim_that_joins_their_queue_without_announcing(database: Database, call: str) -> None:
    lock = Checked(database, "lock", "x")
    for id in "ab":
        database.run(lock.enter(claim(id), announces=True))
    database.run(CALLS[call](lock))
    database.run(lock.leave("a"))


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
    found = [one.turnstile for one in database.main.call(database.engine.page("lock:l")).found]
    assert [(one.name, one.capacity, one.announces) for one in found] == [("l", 1, False), ("l-queue", 1, False)]


@pytest.mark.parametrize("behind", ["", "c"])
def test_a_release_wakes_the_next_waiter_after_its_commit_and_without_a_notification(
    database: Database, behind: str
) -> None:
    lock, main, side = queue(database, "ah"), database.main, database.side
    waiting = lock.enter_in_turn(claim("b"))
    waiting.check(side.call(waiting.request), side.notifications())
    for id in behind:
        database.run(lock.enter(claim(id)))
    database.run(lock.pass_on("a"))
    assert side.call(await_turn(wait_ms=1)) == b""
    side.send(await_turn())
    assert main.blocks(side)
    main.sql("BEGIN")
    release = lock.pass_on("h")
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


def test_the_first_waiter_takes_the_wakeup_lock_on_which_the_second_waits(database: Database) -> None:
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
    lock.peek()


def test_the_registration_of_a_closed_connection_stays_for_as_long_as_its_claims_may(database: Database) -> None:
    lock = Checked(database, "lock", "x")
    database.main.sql("SELECT @.tie('one'), @.tie('idle'), @.tie('back')")
    database.run(lock.enter(Claim("a", 1, 1000.0, "one"), tied=True))
    database.main.sql("UPDATE @.client SET pid = 0; SELECT @.tie('two'), @.tie('back')")
    for seconds, left in ((1000, ["back", "one", "two"]), (1, ["back", "two"])):
        database.advance(seconds)
        assert database.main.sql("SELECT @.tie('two'); SELECT inbox FROM @.client ORDER BY 1") == [[n] for n in left]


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
    # These ids are out of the way of the new names, which get lower ones.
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
    for number in range(64):
        database.run(Checked(database, "lock", str(number)).enter(claim("a", payload=bytes(size))))
    database.side.sql("COMMIT")
    kept = database.main.sql("SELECT encode(address, 'escape') FROM @.turnstile WHERE id > 100 ORDER BY address")
    assert kept == [[f":lock:{name}"] for name in ("locked", "long", "long queue", "used")]
    owners = "SELECT turnstile FROM @.claim UNION SELECT turnstile FROM @.tombstone EXCEPT SELECT id FROM @.turnstile"
    assert database.main.sql(owners) == []
    for name in names.values():
        name.peek()
    assert database.main.call(names["used"].enter(claim("c")).request)[0] == b"%d" % State.TOMBSTONED


def test_an_idle_turnstile_that_is_taken_just_before_its_deletion_is_kept(database: Database) -> None:
    lock = queue(database, "a")
    database.run(lock.leave("a"))
    database.advance(2 * HOUR_S)
    # The search for idle turnstiles does not need this table, but their deletion does.
    database.side.sql("BEGIN; LOCK @.tombstone")
    deletion = Request("delete", (schema.Statement("delete_idle", (schema.INT8,)), (b"0",)), bytes)
    database.main.send(deletion)
    assert database.side.blocks(database.main)
    step = lock.enter(claim("b"))
    step.check(database.side.call(step.request), set())
    database.side.sql("COMMIT")
    database.main.receive(deletion)
    lock.peek()


def requests(database: Database) -> dict[str, Request[object]]:
    """Return a request for each function that locks a row, on a lock and a cell that are in use."""
    lock, engine = queue(database, "abc"), database.engine
    database.main.call(engine.open("x", FENCE))
    wakeup_lock = lock.wakeup_locks["a"]
    found = {name: call(lock).request for name, call in CALLS.items()}
    lock.wakeup_locks["a"] = wakeup_lock
    return found | {
        "pass on with a tombstone": lock.pass_on("a", tombstone=True).request,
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


def test_only_a_plain_release_and_a_waiter_that_flushes_next_commit_asynchronously(database: Database) -> None:
    hasty = set()
    for name, request in requests(database).items():
        database.main.sql("BEGIN")
        database.main.call(request)
        if database.main.sql("SHOW synchronous_commit") == [["off"]]:
            hasty.add(name)
        database.main.sql("ROLLBACK")
    assert hasty == {"leave", "leave unknown", "pass on", "enter in turn"}


def test_a_flush_writes_for_a_waiter_and_fails_once_its_claim_is_gone(database: Database) -> None:
    def flush() -> list[list[str]]:
        """Return whether the flush succeeds, and whether its transaction writes."""
        return database.main.sql(f"{schema.FLUSH_CLAIM.text(SCHEMA).decode()}, txid_current_if_assigned() IS NOT NULL")

    lock = Checked(database, "lock", "x")
    database.main.sql("BEGIN")
    database.main.call(lock.enter_in_turn(claim("a")).request)
    assert database.main.sql("SHOW synchronous_commit") == [["on"]], "a grant needs no flush"
    database.main.sql("COMMIT")
    assert flush() == [["t", "f"]]
    database.main.call(lock.enter_in_turn(claim("b")).request)
    assert flush() == flush() == [["t", "t"]]
    database.side.call(lock.leave("b").request)
    assert flush() == [["f", "f"]]


def test_a_claim_waits_in_turn_behind_a_first_waiter_that_is_still_committing(database: Database) -> None:
    lock = queue(database, "a")
    blocked = "SELECT pid FROM pg_locks WHERE NOT granted AND pg_backend_pid() = ANY (pg_blocking_pids(pid))"
    database.main.sql("BEGIN")
    first = database.main.call(lock.enter_in_turn(claim("b")).request)
    with ThreadPoolExecutor(1) as thread:
        second = thread.submit(database.side.call, lock.enter_in_turn(claim("c")).request)
        try:
            eventually(lambda: database.main.sql(blocked), 100.0)
        finally:
            database.main.sql("COMMIT")
    assert second.result()[SqlWakeup.AHEAD_WORD - 1] == first[SqlWakeup.TOKEN_WORD - 1]


def cost(database: Database, step: Step) -> tuple[int, int, int]:
    """Return how often a step searches the table of turnstiles, and how many turnstiles and claims it writes."""
    writes = "n_tup_ins + n_tup_upd + n_tup_del"
    count = (
        f"SELECT * FROM (SELECT seq_scan + idx_scan, {writes} FROM pg_stat_xact_user_tables"
        f" WHERE relid = '@.turnstile'::regclass) t, (SELECT {writes} FROM pg_stat_xact_user_tables"
        " WHERE relid = '@.claim'::regclass) c"
    )
    database.main.sql("BEGIN")
    (before,) = database.main.sql(count)
    database.main.call(step.request)
    (after,) = database.main.sql(count)
    database.main.sql("ROLLBACK")
    searches, turnstiles, claims = (int(new) - int(old) for old, new in zip(before, after, strict=True))
    return searches, turnstiles, claims


@pytest.mark.parametrize(
    ("ids", "call"),
    [("", "enter"), ("a", "renew"), ("a", "leave"), ("abc", "enter"), ("abc", "enter in turn"), ("abc", "pass on")],
)
def test_a_fast_path_writes_the_turnstile_once_and_searches_no_more_than_it_must(
    database: Database, ids: str, call: str
) -> None:
    lock = Checked(database, "lock", "x")
    database.run(lock.leave("leaves a tombstone"))
    database.advance(TOMBSTONE_S)
    fill(lock, ids)
    searches = 2 if call.startswith("enter") else 1  # an enter first reads the row, to see whether others wait
    assert cost(database, CALLS[call](lock)) == (searches, 1, len(ids) > 1)


@pytest.mark.parametrize(
    ("ids", "call", "writes"),
    [("", "look", 0), ("ab", "look", 0), ("ab", "try", 0), ("ab", "renew", 1), ("ab", "leave", 1)],
)
def test_while_no_lease_ends_a_call_writes_no_more_than_it_changes(
    database: Database, ids: str, call: str, writes: int
) -> None:
    lock = Checked(database, "lock", "x")
    database.run(lock.leave("creates the row"))
    fill(lock, ids)
    assert cost(database, CALLS[call](lock))[1:] == (writes, writes)


@pytest.mark.parametrize("size", [0, 2000])
def test_a_look_after_any_call_writes_nothing_until_a_lease_ends(database: Database, size: int) -> None:
    lock = queue(database, "a")
    database.run(lock.leave("a"))
    database.run(lock.enter(claim("a", payload=bytes(size))))
    if not size:
        database.run(lock.look())
    entries = [lock.enter(claim(id, payload=bytes(size))) for id in "bc"]
    for step in (*entries, lock.enter_in_turn(claim("d")), lock.renew(claim("a")), lock.leave("a"), lock.look()):
        assert cost(database, lock.look())[1:] == (0, 0)
        database.run(step)


@pytest.mark.parametrize("rival", ["holder", "heavy waiter", "tombstone"])
@pytest.mark.parametrize("ids", ["", "a", "ab"])
def test_a_fast_path_sees_what_was_committed_after_it_was_chosen(database: Database, ids: str, rival: str) -> None:
    name = Checked(database, "semaphore", "x")
    for id in f"z{ids}":
        database.run(name.enter(claim(id)))
    database.run(name.leave("z"))
    rivals = {
        "holder": name.enter(claim("rival")),
        "heavy waiter": name.enter(Claim("rival", 2, 10.0, "one")),
        "tombstone": name.leave("new"),
    }
    database.race(rivals[rival], name.enter(claim("new")), main_first=True)
    name.peek()


def test_a_registration_is_kept_for_the_longest_ttl_that_its_client_has_entered_with(database: Database) -> None:
    database.main.sql("SELECT @.tie('one')")
    for ttl_s, longest_s in ((10, 60), (300, 300), (100, 300), (400, 400)):
        database.run(Checked(database, "lock", str(ttl_s)).enter(claim("a", ttl_s), tied=True))
        assert database.main.sql("SELECT ttl / 1000000 FROM @.client") == [[str(longest_s)]]


def test_deleting_idle_turnstiles_does_not_wait_for_another_client_that_does_so(database: Database) -> None:
    deletion = Request("delete", (schema.Statement("delete_idle", (schema.INT8,)), (b"0",)), bytes)
    database.side.sql("BEGIN")
    database.side.call(deletion)
    database.main.send(deletion)
    has_waited = database.side.blocks(database.main)
    database.side.sql("COMMIT")
    database.main.receive(deletion)
    assert not has_waited


def test_dropping_a_cell_without_opening_it_says_whether_it_existed(database: Database) -> None:
    database.main.call(database.engine.open("x", FENCE))
    assert database.main.sql("SELECT @.drop(':y'), @.drop(':x'), @.drop(':x')") == [["f", "t", "f"]]


def test_a_waiter_behind_many_holders_checks_when_the_first_lease_ends(database: Database) -> None:
    semaphore = Checked(database, "semaphore", "x")
    capacity = SqlLimit.FEW_HOLDERS + 1
    for number in range(capacity):
        database.run(semaphore.enter(claim(str(number), ttl_s=10.0 + number), capacity))
    waiter = claim("waiter", HOUR_S)
    database.run(semaphore.enter(waiter, capacity))
    assert database.run(semaphore.renew(waiter))[waiter.id].check_in_s == 10.0
