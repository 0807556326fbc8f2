"""PostgreSQL counts spare tokens under the lock of the turnstile's row. The clock moves only when told to."""

from contextlib import closing

import pytest

from holdfast.contract import MOST_SPARE_TOKENS
from holdfast.engines.postgres.engine import PostgresEngine
from holdfast.model import Claim, State
from holdfast.testing.contract.seats import Seat
from holdfast.testing.contract.turnstiles import MUTEX
from tests.support.postgres_functions import TICK_S, Database
from tests.support.shared_claims import enter_shared, shared

pytestmark = pytest.mark.live


def claim(id: str, ttl_s: float = 10.0) -> Claim:
    return Claim(id, 1, ttl_s, "one")


@pytest.mark.parametrize("is_tied", [False, True])
@pytest.mark.parametrize("ahead", ["", "a", "ab"])
def test_spare_tokens_are_above_a_token_that_is_committed_during_the_call(
    database: Database, ahead: str, is_tied: bool
) -> None:
    engine = database.tied_engine if is_tied else database.engine
    main, side = database.main, database.side
    for id in ahead:
        main.call(engine.enter(MUTEX, claim(id), False))
    database.advance(TICK_S)
    main.sql("BEGIN")
    rival = main.call(engine.enter(MUTEX, claim("rival"), False))
    database.advance(10e-6)
    request = engine.enter(MUTEX, shared(claim("shared")), False)
    side.send(request)
    assert main.blocks(side)
    main.sql("COMMIT")
    status = side.receive(request)
    assert status.token == rival.token + 10
    assert status.spare == (9 if ahead else 0)  # a row that is newer than the call is not seen


def test_there_are_no_spare_tokens_while_the_clock_is_behind_the_last_token(database: Database) -> None:
    def spare(id: str) -> int:
        return database.main.call(database.engine.enter(MUTEX, shared(claim(id, 7200.0)), False)).spare

    assert spare("a") == 0
    database.advance(TICK_S)
    assert spare("b") == MOST_SPARE_TOKENS
    database.advance(-3600)
    assert spare("c") == spare("d") == 0


def test_tied_claims_of_one_client_do_not_deadlock_over_its_row(database: Database) -> None:
    engine, main, side = database.tied_engine, database.main, database.side
    main.sql("SELECT @.tie('one')")
    main.call(engine.enter(MUTEX, claim("holder"), False))
    # A plain enter with a long TTL has come this far.
    main.sql("BEGIN; UPDATE @.client SET ttl = 100000000")
    request = engine.enter(MUTEX, shared(claim("shared", 100.0)), False)
    side.send(request)
    assert main.blocks(side)
    main.sql("SELECT FROM @.turnstile FOR UPDATE NOWAIT; COMMIT")
    assert side.receive(request).state is State.WAITING


def test_a_thread_that_waits_on_wakeup_locks_gets_spare_tokens_too(postgres_url: str) -> None:
    with closing(Seat(PostgresEngine(postgres_url))) as seat:
        for id in "ab":
            seat.enter(MUTEX, id)
        seat.link.reading.begin(object())  # after this, the thread's plain claims enter in turn
        assert enter_shared(seat, MUTEX, "shared").spare
