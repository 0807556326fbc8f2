"""From the same state, a fast path replies and stores what the general path does, and both keep the invariants."""

import re

import pytest

from holdfast.contract import TOMBSTONE_S, Request
from holdfast.engines.postgres.names import SqlReply, SqlWakeup
from holdfast.engines.postgres.schema import Statement
from tests.engines.postgres.test_against_reference import MIXES, RandomSteps
from tests.support.postgres_functions import TICK_S, Database, Step
from tests.support.postgres_turnstiles import Checked

pytestmark = pytest.mark.live

GUARDS = {
    "enter": "p_weight <= p_capacity AND octet_length",
    "leave": "alone = p_id",
    "renew": "alone = p_ids[place]",
    "enter_in_turn": "waiting > 0 AND capacity = 1",
    "pass_on": "NOT p_bury",
}
"""For each function with fast paths, the start of a condition that they need."""

STORED = f"""
SELECT concat_ws(' ', address, capacity, channel, load, admitted, waiting, frontier, buried, wanted >= frontier)
  FROM @.turnstile
UNION ALL
SELECT concat_ws(
  ' ', address, token, claim.id, weight, claim.ttl, claim.since, ends, ltrim(claim.inbox, '{SqlWakeup.INBOX_PREFIX}'),
  claim.tied, claim.owner, md5(claim.payload), token <= told, touched,
  CASE WHEN token > frontier THEN claim.capacity END
) FROM @.claim JOIN @.turnstile queue ON queue.id = turnstile
UNION ALL
SELECT concat_ws(' ', address, tombstone.id, until, was_there)
  FROM @.tombstone JOIN @.turnstile queue ON queue.id = turnstile
ORDER BY 1"""
"""What must be equal. The other columns are bounds, which `VIOLATIONS` checks."""

VIOLATIONS = """
SELECT queue, claims FROM @.turnstile queue, LATERAL (
  SELECT
    count(*) FILTER (WHERE token <= frontier) = admitted
      AND coalesce(sum(weight) FILTER (WHERE token <= frontier), 0) = load
      AND count(*) FILTER (WHERE token > frontier) = waiting AS are_counted,
    bool_and(token BETWEEN first AND last AND ends >= next_end AND tied <= queue.tied) AS are_in_bounds,
    (array_agg(load + weight > capacity ORDER BY token) FILTER (WHERE token > frontier))[1] AS must_wait
  FROM @.claim WHERE turnstile = queue.id
) claims
WHERE NOT (are_counted AND are_in_bounds AND must_wait AND frontier <= last)
  OR (waiting > 0 AND told < frontier)
  OR EXISTS (SELECT FROM @.tombstone WHERE turnstile = queue.id AND until > buried)"""
"""The turnstiles that break an invariant of turnstile.sql."""


@pytest.fixture(scope="module", autouse=True)
def _general_functions(installed: Database) -> None:
    """Add a copy of each function without its fast paths."""
    for function, guard in GUARDS.items():
        ((definition,),) = installed.main.sql(f"SELECT pg_get_functiondef('@.{function}'::regproc)")
        assert definition.count(guard) == 1
        general = definition.replace(guard, f"false AND {guard}")
        installed.main.sql(re.sub(rf"\.({'|'.join(GUARDS)})\(", r".general_\1(", general))
    installed.main.sql(f"PREPARE stored AS {STORED}; PREPARE violations AS {VIOLATIONS}")


def outcome(database: Database, step: Step, function: str) -> tuple[list[bytes], list[list[str]]]:
    """Return what ``function`` replies and stores for the arguments of a step, and undo that."""
    statement, values = step.request.body
    session = database.main
    session.sql("BEGIN")
    words = session.call(Request(function, (Statement(function, statement.types), values), bytes.split))
    assert session.sql("SELECT @.unfold(queue) FROM @.turnstile queue WHERE alone <> ''; EXECUTE violations") == []
    stored = session.sql("EXECUTE stored")
    session.sql("ROLLBACK")
    return words[: SqlReply.WORDS], stored


@pytest.mark.parametrize("mix", MIXES)
def test_fast_paths_equal_the_general_path(database: Database, mix: str) -> None:
    draw = RandomSteps(mix, seed=100)
    pick = draw.random.choice
    for number in range(3):
        name = Checked(database, "semaphore" if mix == "semaphores" else "lock", str(number))
        for _ in range(50):
            if draw.chance(0.2):
                database.advance(TOMBSTONE_S if draw.chance(0.1) else TICK_S * pick([1, 1, 2, 3]))
            step = draw.step(name)
            function = step.request.body[0].name
            if function in GUARDS:
                assert outcome(database, step, function) == outcome(database, step, f"general_{function}"), function
            database.run(step)
