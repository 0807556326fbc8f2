"""Waiters whose connection has closed stall a lock for a second. No lease that a client may rely on is shortened."""

import signal
from contextlib import closing
from urllib.parse import quote

import pytest

import holdfast
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.model import Claim, ClaimStatus, State, Turnstile
from tests.support.peer import Peer
from tests.support.postgres_functions import Database

pytestmark = pytest.mark.live

LOCK = Turnstile("lock", "x", 1)
TTL_S = 900


class Contest:
    """A lock that the claim "holder" has. A claim's id is its client's inbox, and may go on after a dot."""

    def __init__(self, database: Database) -> None:
        self.database = database
        database.listen("holdfast_gone", "holdfast_live")
        database.side.sql("SELECT @.attend('live', false)")
        self.disconnect("gone")
        self.enter("holder")

    def disconnect(self, inbox: str, *, has_listened: bool = False) -> None:
        self.database.main.sql(f"SELECT @.attend('{inbox}', {has_listened})")
        self.database.main.sql(f"UPDATE @.client SET pid = 0 WHERE inbox = '-{inbox}'")

    def enter(self, id: str) -> ClaimStatus:
        return self.database.main.call(self.database.engine.enter(LOCK, claim_of(id), False))

    def renew(self, id: str) -> ClaimStatus:
        (request,) = self.database.engine.renew([(LOCK, claim_of(id))])
        return self.database.main.call(request)[id]

    def leave(self, id: str) -> set[tuple[str, str]]:
        """Return the letter and the claim of each signal."""
        main = self.database.main
        main.notifications()
        main.call(self.database.engine.leave(LOCK, id, False))
        return {(text[0], bytes.fromhex(text[1:]).decode()) for _, text in main.notifications()}

    def remaining_s(self) -> dict[str, float]:
        return {view.id: view.remaining_s for view in self.database.main.call(self.database.engine.look(LOCK)).claims}


def claim_of(id: str) -> Claim:
    return Claim(id, 1, TTL_S, id.partition(".")[0])


@pytest.fixture
def contest(database: Database) -> Contest:
    return Contest(database)


def test_fifty_dead_waiters_cost_one_second_together(contest: Contest) -> None:
    dead = [f"gone.{number}" for number in range(50)]
    for id in (*dead[:40], "live.1", "live.2", *dead[40:], "unregistered"):
        contest.enter(id)
    assert contest.leave("holder") == {("c", id) for id in (*dead, "live.1")}
    assert contest.renew("live.1").check_in_s == 1
    contest.database.advance(1)
    assert contest.renew("live.1").state is State.ADMITTED
    assert contest.remaining_s() == {"live.1": TTL_S, "live.2": TTL_S - 1, "unregistered": TTL_S - 1}


def test_a_waiter_that_died_with_the_holder_costs_one_more_second(contest: Contest) -> None:
    contest.database.advance(TTL_S - 5)
    for id in ("gone", "live.1", "live.2"):
        contest.enter(id)
    assert contest.renew("live.2").check_in_s == TTL_S
    for wait_s in (5, 1):
        assert contest.renew("live.1").check_in_s == wait_s
        contest.database.advance(wait_s)
    assert contest.renew("live.1").state is State.ADMITTED


@pytest.mark.parametrize("dead", [1, 2])
def test_a_newcomer_checks_when_the_dead_waiters_expire(contest: Contest, dead: int) -> None:
    for number in range(dead):
        contest.enter(f"gone.{number}")
    contest.leave("holder")
    assert contest.enter("live").check_in_s == 1


@pytest.mark.parametrize("ask", [Contest.renew, Contest.enter])
def test_a_waiter_that_only_seems_dead_learns_of_its_admission_with_a_whole_lease(contest: Contest, ask) -> None:
    contest.enter("gone.1")
    contest.enter("gone.2")
    assert contest.leave("holder") == {("c", "gone.1"), ("c", "gone.2")}
    assert ask(contest, "gone.1").state is State.ADMITTED
    assert contest.remaining_s() == {"gone.1": TTL_S, "gone.2": 1}
    contest.database.side.sql("SELECT @.attend('gone', true)")
    assert contest.leave("gone.1") == set()  # the client is back, but the second lease is still short


def test_a_wakeup_lock_does_not_admit_a_waiter_that_seems_dead(contest: Contest) -> None:
    sql = contest.database.main.sql
    token = contest.enter("live").token
    sql(f"SELECT @.enter_in_turn(':lock:x', 'gone', {TTL_S}000000, 'gone', '', '')")
    contest.leave("holder")
    sql(f"SELECT @.pass_on(':lock:x', 'live', false, 0, (SELECT id FROM @.turnstile), {token})")
    for remaining_s in ({"gone": 1}, {}):
        assert contest.remaining_s() == remaining_s
        assert sql("SELECT @.await_turn(':lock:x', '1')") == [[""]]
        contest.database.advance(1)


def test_a_holder_keeps_its_lease_when_a_waiter_of_its_client_is_passed_over(contest: Contest) -> None:
    main, engine = contest.database.main, contest.database.engine
    permits = Turnstile("semaphore", "x", 2)
    for id in ("gone.holder", "holder", "gone.waiter"):
        main.call(engine.enter(permits, claim_of(id), False))
    main.call(engine.leave(permits, "holder", False))
    assert [view.remaining_s for view in main.call(engine.look(permits)).claims] == [TTL_S, 1]


def test_a_waiter_keeps_its_lease_if_a_crash_may_have_undone_its_admission(contest: Contest) -> None:
    contest.enter("gone")
    contest.database.advance(1)
    contest.database.main.sql("DELETE FROM @.client")
    contest.disconnect("gone", has_listened=True)
    contest.leave("holder")
    assert contest.remaining_s() == {"gone": TTL_S - 1}


def test_a_client_that_cannot_listen_again_loses_only_one_turn(contest: Contest) -> None:
    contest.enter("gone.1")
    contest.enter("live")
    contest.leave("holder")
    contest.database.advance(1)
    assert contest.renew("gone.1").state is State.GONE
    contest.enter("gone.2")
    contest.leave("live")
    assert contest.remaining_s() == {"gone.2": TTL_S}


@pytest.mark.parametrize("kind", ["sync", "aio", "listen_url"])
def test_a_killed_waiter_is_passed_over(postgres_session: PostgresServer, postgres_url: str, kind: str) -> None:
    sql = postgres_session.sql
    url = f"{postgres_url}?application_name=killed"
    if kind == "listen_url":
        url += f"&listen_url={quote(url, safe='')}"
    waiter = Peer("aio" if kind == "aio" else "sync", url, patience_s=50.0)
    with closing(waiter), holdfast.connect(postgres_url, patience_s=50.0) as hf:
        with hf.lock("x", ttl_s=TTL_S):
            waiter.order("acquire", "x", TTL_S)
            connections = "SELECT pid FROM pg_stat_activity WHERE application_name = 'killed'"
            registered = f"SELECT pid FROM holdfast.client WHERE pid IN ({connections})"
            eventually(lambda: sql(registered))
            ((pid,),) = sql(registered)
            waiter.signal(signal.SIGKILL)
            eventually(lambda: not sql(f"{connections} UNION SELECT pid FROM pg_locks WHERE pid = {pid}"))
        hf.lock("x", ttl_s=TTL_S).acquire(timeout_s=60).release()
