"""The simulator finds bugs in the PostgreSQL engine: in its functions, and in its links."""

import itertools
from collections.abc import Callable, Iterator

import pytest

from holdfast.engines.postgres import cleanup, listener, schema, wakeup_locks
from holdfast.engines.postgres.pool import PostgresPool
from holdfast.lab.checkers import Verdict
from holdfast.lab.servers.server import NotInstalled
from simulator import reach_sql
from simulator.backends.postgres import Postgres
from simulator.backends.postgres_sessions import Session
from simulator.faults import SERVER, Fault
from simulator.plan import Plan
from simulator.protocols import plan_of
from simulator.simulation import Outcome, run
from tests.support.planting import occurrences, replaced

SEEDS = range(1, 300)

type Bug = Callable[[pytest.MonkeyPatch], None]


@pytest.fixture(autouse=True)
def _postgres() -> None:
    try:
        Postgres.require()
    except NotInstalled as error:
        pytest.skip(str(error))


def in_sql(right: str, wrong: str) -> Bug:
    def plant(patch: pytest.MonkeyPatch) -> None:
        assert occurrences(schema._TABLES_AND_FUNCTIONS, right)
        patch.setattr(schema, "_TABLES_AND_FUNCTIONS", replaced(schema._TABLES_AND_FUNCTIONS, right, wrong))

    return plant


def tells_nobody_to_check(patch: pytest.MonkeyPatch) -> None:
    """A waiter for a rate limit checks only when the waiter ahead of it would expire."""
    in_sql("'c' || encode", "'?' || encode")(patch)
    in_sql("least(queue.admitted, 16)", "1")(patch)
    in_sql("least(admitted, 16)", "1")(patch)


def counts_tokens_from_one(patch: pytest.MonkeyPatch) -> None:
    in_sql("last + 1, now)", "last + 1, 0)")(patch)
    in_sql("p_weight, 1, now, now,", "p_weight, 1, 1, 1,")(patch)


def leaves_connections_open(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(PostgresPool, "give_back", lambda self, connection: None)


def cleans_up_what_is_in_use(patch: pytest.MonkeyPatch) -> None:
    patch.setattr(cleanup, "IDLE_S", -3600.0)
    patch.setattr(cleanup, "EVERY_S", 0.05)


def listens_to_nothing_again(patch: pytest.MonkeyPatch) -> None:
    """After a reconnect, the listener takes the subscriptions of the old connection for its own."""

    class Kept(set[str]):
        def clear(self) -> None:
            pass

    update = listener.PostgresListener._update_channels

    def update_and_keep(self: listener.PostgresListener, *arguments: object) -> None:
        update(self, *arguments)  # type: ignore[arg-type]
        self._confirmed = Kept(self._confirmed)

    patch.setattr(listener.PostgresListener, "_update_channels", update_and_keep)


def plans(protocol: str, faults: tuple[Fault, ...], changes: dict[str, object]) -> Iterator[Plan]:
    for seed in SEEDS:
        yield plan_of(protocol, seed).but(**{"tame": True, "faults": faults, "idle_until": 0.0, **changes})


BUSY = ("engines.postgres.pool.BUSY_CALLS", 1)
"""Only busy clients wait for wakeup locks, and these runs are too short to make them so."""
LONG = {"ttl_s": 10.0, "least_ttl_s": 10.0, "base_s": 0.001, "constants": (BUSY,)}
LONG_WAITS = {**LONG, "patience_s": 5.0, "constants": (BUSY, ("engines.postgres.wakeup_locks.WAIT_S", 2.4))}
HANG_UP = (Fault(0.5, "hang up", SERVER),)
FORGET = (Fault(0.5, "forget", SERVER, 0.1),)

BUGS: dict[str, tuple[Bug, str, tuple[Fault, ...], dict[str, object], str]] = {
    "nobody is told to check": (tells_nobody_to_check, "rate", (), {**LONG, "rounds": 3}, "agreement"),
    "connections stay open": (leaves_connections_open, "contention", (), {**LONG, "rounds": 6}, "connections"),
    "whoever wakes holds": (
        in_sql("AND queue.frontier = split_part(turn, ' ', 2)::bigint", ""), "contention", (), LONG, "admission",
    ),
    "the wakeup lock is kept": (
        in_sql("ignored := pg_advisory_unlock(turn_lock);", ""), "contention", (), LONG_WAITS, "agreement",
    ),
    "every waiter is passed its turn in silence": (
        in_sql(" AND left(follower.inbox, 1) = '+'", ""), "contention", (), LONG, "agreement",
    ),
    "one too many fits": (
        in_sql("queue.load + waiter.weight > waiter.capacity", "queue.load > waiter.capacity"),
        "semaphore", (), {"keys": 1}, "admission",
    ),
    "tokens begin again": (counts_tokens_from_one, "contention", FORGET, {"tame": False}, "tokens"),
    "the cleanup is too eager": (cleans_up_what_is_in_use, "contention", (), LONG, "admission"),
    "a new connection does not listen": (
        listens_to_nothing_again, "semaphore", HANG_UP, {**LONG, "keys": 1, "work_s": 5.0, "rounds": 4}, "agreement",
    ),
}  # fmt: skip
"""Each bug with a workload, the faults and settings that show it soon, and the checker that finds it."""


@pytest.mark.slow
@pytest.mark.parametrize("name", BUGS)
def test_a_planted_bug_is_found_in_a_run_that_passes_without_it(name: str) -> None:
    plant, workload, faults, changes, checker = BUGS[name]

    def is_found(plan: Plan) -> bool:
        return any(verdict.name == checker and not verdict.ok for verdict in run(plan).verdicts)

    with pytest.MonkeyPatch.context() as patch:
        plant(patch)
        plan = next(filter(is_found, plans(f"{workload}@postgres", faults, changes)), None)
    assert plan is not None, "no seed found it"
    assert run(plan).violations == []


@pytest.mark.slow
def test_a_crash_that_undoes_a_release_costs_the_next_holder_its_lease_and_nothing_else() -> None:
    for calm in plans("contention@postgres", (), {**LONG, "rounds": 1, "work_s": 5.0}):
        left_at = next(event["at"] for event in run(calm).events if event["what"] == "left")
        outcome = run(calm.but(faults=(Fault(left_at + 0.01, "crash", SERVER, 0.05),)))
        assert outcome.violations == []
        if any(event["what"] == "lost" and event["why"] == "told" for event in outcome.events):
            return
    pytest.fail("no crash undid a release")


def durability_in(outcome: Outcome) -> Verdict:
    return next(verdict for verdict in outcome.verdicts if verdict.name == "durability")


def crashes_after_asynchronous_enters(calm: Plan, delay_s: float) -> list[Plan]:
    """Return a plan for each claim that ``calm`` commits asynchronously, with a crash ``delay_s`` after that commit."""
    times: list[float] = []
    pause = Session._pause

    def note_and_pause(session: Session) -> None:
        times.append(session._server.environment.scheduler.now)
        pause(session)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Session, "_pause", note_and_pause)
        run(calm)
    return [calm.but(faults=(Fault(at + delay_s, "crash", SERVER, 0.05),)) for at in times]


@pytest.mark.slow
def test_a_crash_between_the_commit_of_a_claim_and_its_flush_does_no_harm() -> None:
    calm_plans = plans("contention@postgres", (), {**LONG, "rounds": 3})
    crashes = (plan for calm in calm_plans for plan in crashes_after_asynchronous_enters(calm, 1e-9))
    outcomes = [run(plan) for plan in itertools.islice(crashes, 40)]
    assert [outcome.violations for outcome in outcomes] == [[]] * 40
    assert any(durability_in(outcome).checked for outcome in outcomes), "no crash undid a claim"


@pytest.mark.slow
def test_a_crash_shows_a_claim_that_was_not_flushed() -> None:
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(wakeup_locks, "FLUSH_CLAIM", schema.Statement("no_flush", (), sql="SELECT true"))
        calm_plans = plans("contention@postgres", (), {**LONG, "rounds": 3})
        crashes = (plan for calm in calm_plans for plan in crashes_after_asynchronous_enters(calm, 0.1))
        plan = next((plan for plan in crashes if not durability_in(run(plan)).ok), None)
    assert plan is not None, "no seed found it"
    assert run(plan).violations == []


def test_the_reach_counts_statements_but_not_their_parts() -> None:
    text = """CREATE FUNCTION f() RETURNS int LANGUAGE plpgsql AS $$
    DECLARE n int := 1;
    BEGIN
      FOR i IN 1..2 LOOP  -- THEN; this is a comment
        IF n = 1 THEN n := CASE WHEN i = 1 THEN 2 ELSE 3 END; ELSE PERFORM ';'; END IF;
      END LOOP;
      RETURN n;
    END $$;"""
    assert [text[at:].split()[0] for at, _ in reach_sql.statements(text)] == ["FOR", "IF", "n", "PERFORM", "RETURN"]
