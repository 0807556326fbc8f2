"""The SQL functions keep their promises on their fast paths, in states that clients seldom bring about."""

from collections.abc import Iterator
from typing import Any

import psycopg
import pytest

import holdfast
from holdfast.engines.postgres.names import SqlReply, SqlWakeup
from tests.support.postgres_functions import Session

pytestmark = pytest.mark.live

HOUR_US = 3_600_000_000
PAYLOADS = pytest.mark.parametrize("payload", [b"", bytes(2000)], ids=["fast path", "full path"])


class Functions:
    """A session that calls the functions as clients do."""

    def __init__(self, connection: psycopg.Connection[Any]) -> None:
        self.connection = connection

    def call(self, function: str, *values: object) -> Any:
        query = f"SELECT holdfast.{function}({', '.join(['%s'] * len(values))})"
        return self.connection.execute(query.encode(), values).fetchall()[0][0]

    def enter(self, id: bytes, ttl_us: int = HOUR_US, *, payload: bytes = b"", tied: bool = False) -> list[int]:
        """Return the claim's state, token, whether it is wanted, and when to check again."""
        reply = self.call("enter", b"x", id, False, 1, ttl_us, 1, "", "inbox", tied, b"", payload)
        return list(map(int, reply.split()))

    def leave(self, id: bytes) -> bool:
        return self.call("leave", b"x", id, False, HOUR_US)

    def claims(self, address: bytes) -> list[tuple[bytes, bool]]:
        return self.connection.execute("SELECT id, admitted FROM holdfast.look(%s)", [address]).fetchall()


@pytest.fixture
def sql(postgres_url: str) -> Iterator[Functions]:
    with holdfast.connect(postgres_url) as client:
        client.lock("installs the schema").acquire().release()
    with psycopg.connect(postgres_url, autocommit=True) as connection:
        yield Functions(connection)


@pytest.mark.parametrize("leaver", [b"a", b"b", b"c", b"d", b"e"])
def test_only_the_holder_passes_a_lock_on_and_only_its_own(sql: Functions, leaver: bytes) -> None:
    """Both locks issue the same tokens, as they may after the clock was set back."""
    ids, tokens, last = [b"a", b"b", b"c", b"d", b"e"], {}, sql.call("now_us") + HOUR_US
    for address in (b"other", b"x"):
        insert = "INSERT INTO holdfast.turnstile (address, last) VALUES (%s, %s) RETURNING id"
        ((queue,),) = sql.connection.execute(insert, [address, last])
        for id in ids:
            tokens[id] = int(sql.call("enter_in_turn", address, id, HOUR_US, "inbox", b"", b"").split()[1])
    if leaver != b"a":
        ids.remove(leaver)
        assert sql.call("pass_on", b"x", leaver, False, HOUR_US, queue, tokens[leaver])
    while ids:
        assert sql.claims(b"x") == [(id, id == ids[0]) for id in ids]
        holder = ids.pop(0)
        assert sql.call("pass_on", b"x", holder, False, HOUR_US, queue, tokens[holder])
    assert sql.enter(b"next")[0] == 1
    assert sql.claims(b"other") == [(id, id == b"a") for id in tokens]


@PAYLOADS
@pytest.mark.parametrize("end", ["", "expiry", "closed connection"])
def test_a_release_says_whether_the_claim_was_still_there(sql: Functions, payload: bytes, end: str) -> None:
    sql.call("tie", "inbox")
    sql.enter(b"a", 1 if end == "expiry" else HOUR_US, payload=payload, tied=end == "closed connection")
    sql.connection.execute("UPDATE holdfast.client SET pid = 0")
    assert sql.leave(b"a") is (not end)


@PAYLOADS
def test_a_waiter_checks_again_when_the_lease_ahead_ends_and_not_when_a_released_one_would(
    sql: Functions, payload: bytes
) -> None:
    sql.enter(b"released")
    sql.leave(b"released")
    sql.enter(b"holder", 3 * HOUR_US, payload=payload)
    for id, hours, ahead in ((b"first", 5, 3), (b"second", 2, 5), (b"third", 4, 2)):
        assert round(sql.enter(id, hours * HOUR_US, payload=payload)[3] / HOUR_US) == ahead


@PAYLOADS
def test_taking_a_free_lock_writes_its_row_once(sql: Functions, payload: bytes) -> None:
    sql.leave(b"creates the row")
    updates = "SELECT pg_stat_get_xact_tuples_updated('holdfast.turnstile'::regclass)"
    with sql.connection.transaction():
        ((before,),) = sql.connection.execute(updates)
        assert sql.enter(b"a", payload=payload)[0] == 1
        assert sql.connection.execute(updates).fetchall() == [(before + 1,)]


def test_the_tombstone_of_one_claim_leaves_the_fast_paths_to_the_others(sql: Functions) -> None:
    sql.leave(b"cancelled")
    sql.enter(b"holder")
    assert sql.connection.execute("SELECT alone FROM holdfast.turnstile WHERE address = 'x'").fetchall() == [
        (b"holder",)
    ]
    ahead = sql.enter(b"first")[1]
    reply = sql.call("enter_in_turn", b"x", b"second", HOUR_US, "inbox", b"", b"")
    assert int(reply.split()[SqlWakeup.AHEAD_WORD - 1]) == ahead


@pytest.mark.parametrize(("function", "claims_ahead"), [("enter", 0), ("enter", 2), ("enter_in_turn", 2)])
@pytest.mark.parametrize("has_earlier_tombstone", [False, True])
def test_a_fast_path_sees_a_tombstone_that_was_added_while_it_waited_for_the_row(
    sql: Functions, postgres_url: str, function: str, claims_ahead: int, has_earlier_tombstone: bool
) -> None:
    sql.enter(b"creates the row")
    sql.call("leave", b"x", b"creates the row", has_earlier_tombstone, HOUR_US)
    for number in range(claims_ahead):
        sql.enter(b"%d" % number)
    arguments = {"enter": f"false, 1, {HOUR_US}, 1, '', 'inbox', false", "enter_in_turn": f"{HOUR_US}, 'inbox'"}
    leaving = Session(postgres_url)
    entering = Session(postgres_url)
    with leaving.connection, entering.connection:
        leaving.sql(f"BEGIN; SELECT holdfast.leave('x', 'late', true, {HOUR_US})")
        entering.wire.send_query(f"SELECT holdfast.{function}('x', 'late', {arguments[function]}, '', '')".encode())
        leaving.blocks(entering)
        leaving.sql("COMMIT")
        [reply] = [result.get_value(0, 0) for result in list(iter(entering.wire.get_result, None))]
    assert reply.decode() == SqlReply.TOMBSTONED


def test_a_new_name_is_looked_up_only_once_before_its_row_is_inserted(sql: Functions) -> None:
    sql.connection.execute("SET enable_seqscan = off; SELECT setval('holdfast.turnstile_id_seq', 1025)")
    scans = "SELECT pg_stat_get_xact_numscans('holdfast.turnstile_pkey'::regclass)"
    with sql.connection.transaction():
        ((before,),) = sql.connection.execute(scans)
        assert sql.enter(b"a")[0] == 1
        assert sql.connection.execute(scans).fetchall() == [(before + 2,)]  # the second is the INSERT's own check


def test_new_names_seldom_start_a_cleanup_and_never_the_trigger_for_marks(sql: Functions) -> None:
    sql.connection.execute("SET track_functions = 'pl'")
    with sql.connection.transaction():
        for number in range(128):
            sql.call("enter", b":lock:%d" % number, b"a", False, 1, HOUR_US, 1, "", "inbox", False, b"", b"")
        calls = dict(sql.connection.execute("SELECT funcname, calls FROM pg_stat_xact_user_functions").fetchall())
    assert calls["delete_idle"] == 2
    assert "unfold_mark" not in calls
