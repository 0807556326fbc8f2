"""A call to a full rate limit costs the same at ten times the size, while one permit after another expires."""

import contextlib
import heapq
import sqlite3
from collections import Counter
from dataclasses import replace
from unittest import mock

import pytest
import redis

import holdfast
from holdfast.core import rate_limit, rate_refusals
from holdfast.engines.memory import MemoryEngine
from holdfast.engines.postgres import schema
from holdfast.engines.redis.engine import RedisEngine
from holdfast.engines.sqlite import turnstile as sqlite_turnstile
from holdfast.engines.sqlite.engine import SqliteEngine
from holdfast.model import UNBOUNDED, Claim, State, Turnstile
from tests.support.herd import sqlite_says
from tests.support.postgres_functions import SCHEMA, Database

SIZES = (70, 700)
PER_S = 100_000
EXPIRING_S = [1000, 2000, 3000, 4000, 5000]


class OnRedis:
    def __init__(self, request, stack):
        url = request.getfixturevalue("redis_url")
        self.admin = stack.enter_context(redis.Redis.from_url(url))
        self.engine = RedisEngine(url)
        self.link = stack.enter_context(contextlib.closing(self.engine.blocking_link()))

    def call(self, request):
        return self.link.call(request, 60)

    def expire_first(self, limit):
        (holders,) = self.admin.keys(f"*{limit.name}}}:a")
        self.admin.zadd(holders, {self.admin.zrange(holders, 0, 0)[0]: 0})

    def measure(self, request):
        self.admin.config_resetstat()
        reply = self.call(request)
        info = self.admin.info("all")
        commands = sum(stats["calls"] for name, stats in info.items() if name.startswith("cmdstat_"))
        return reply, {"commands": commands, "bytes": info["total_net_output_bytes"]}


class OnSqlite:
    def __init__(self, request, stack):
        request.getfixturevalue("monkeypatch").setattr(sqlite_turnstile, "SWEEP_EVERY", 1)
        self.totals = stack.enter_context(sqlite_says())
        self.engine = SqliteEngine(request.getfixturevalue("tmp_path") / "locks.db")
        self.now = float(int(self.engine.clock()))
        self.engine.clock = lambda: self.now
        self.link = stack.enter_context(contextlib.closing(self.engine.blocking_link()))

    def call(self, request):
        return self.link.call(request, 60)

    def expire_first(self, limit):
        self.now += 1000

    def measure(self, request):
        before = Counter(self.totals())
        return self.call(request), Counter(self.totals()) - before


class OnPostgres:
    ROWS = "SELECT sum(pg_stat_get_xact_tuples_returned(oid)) FROM pg_class WHERE relnamespace = '@'::regnamespace"

    def __init__(self, request, stack):
        url = request.getfixturevalue("postgres_session").url
        self.database = stack.enter_context(contextlib.closing(Database(url)))
        self.database.reset()
        self.sql = self.database.main.sql
        self.sql("SET synchronous_commit = off; ALTER TABLE @.claim SET (autovacuum_enabled = off)")
        self.engine = self.database.engine
        self.call = self.database.main.call

    def expire_first(self, limit):
        self.database.advance(1000)

    def measure(self, request):
        before = int(self.sql(f"BEGIN; {self.ROWS}")[0][0])
        reply = self.call(request)
        rows = int(self.sql(self.ROWS)[0][0]) - before
        self.sql("COMMIT")
        return reply, {"rows": rows}


@pytest.fixture(params=[OnRedis, OnSqlite, OnPostgres])
def server(request):
    with contextlib.ExitStack() as stack:
        yield request.param(request, stack)


def filled(server, calls, ttls_s, weight=1):
    limit = Turnstile("semaphore", f"rate:{calls}", calls * weight)
    for number, ttl_s in enumerate(ttls_s):
        server.call(server.engine.enter(limit, Claim(f"old-{number}", weight, ttl_s, ""), False))
    return limit


def least_costs(server, limit, weight=1):
    """Return the least of each count in five rounds. The others may include a first use, or a check of the server."""
    engine = server.engine
    least = {}

    def measure(step, request):
        reply, counts = server.measure(request)
        for unit, count in counts.items():
            least[step, unit] = min(count, least.get((step, unit), count))
        return reply

    for number in range(5):
        permit = Claim(f"new-{number}", weight, PER_S, "")
        other = permit._replace(id=f"other-{number}")
        server.expire_first(limit)
        assert measure("grant", engine.enter(limit, permit, True)).state is State.ADMITTED
        measure("keep", *engine.renew([(limit, permit)]))
        assert measure("refusal", engine.enter(limit, other, True)).state is State.BUSY
        measure("time to retry", engine.vacancy(limit, weight - 1))
        assert measure("remainder", engine.room(limit)) == 0
        assert measure("wait", engine.enter(limit, other, False)).state is State.WAITING
        measure("wait on", *engine.renew([(limit, other)]))
        measure("give up", engine.leave(limit, other.id, False))
    return least


@pytest.mark.parametrize("weight", [1, 50])
def test_no_call_costs_more_in_a_larger_limit(server, weight):
    limits = (filled(server, calls, EXPIRING_S + [PER_S] * (calls - 5), weight) for calls in SIZES)
    small, large = (least_costs(server, limit, weight) for limit in limits)
    assert all(small.values())
    assert {key: (small[key], count) for key, count in large.items() if count > 1.2 * small[key] + 3} == {}


@pytest.mark.parametrize("server", [OnPostgres], indirect=True)
def test_postgres_reads_few_rows_before_it_has_statistics(server):
    limit = filled(server, 10_000, EXPIRING_S)
    server.sql(f"""
        INSERT INTO @.claim SELECT id, last + n, n::text::bytea, 1, {PER_S}e6, last, last + {PER_S}e6 + n, '', false,
          'host:1', '', capacity FROM @.turnstile, generate_series(1, 9995) n;
        UPDATE @.turnstile SET load = 10000, admitted = 10000, last = last + 9995, frontier = last + 9995;
        DISCARD PLANS""")
    assert {step: rows for step, rows in least_costs(server, limit).items() if rows > 50} == {}


@pytest.mark.parametrize("server", [OnPostgres], indirect=True)
def test_postgres_reads_no_other_limit_while_it_lacks_the_index(server):
    limit = filled(server, 5, EXPIRING_S)
    server.sql("""
        INSERT INTO @.claim SELECT id + n, last, '', 1, 1, last, last, '', false, '', '', 1
          FROM @.turnstile, generate_series(1, 5000) n;
        DROP INDEX @.claim_ends;
        SELECT set_config(name, 'off', false) FROM pg_settings WHERE name = 'enable_incremental_sort'""")  # as in 12
    reply, counts = server.measure(server.engine.vacancy(limit, 0))
    assert reply == (0, 1000)
    assert counts["rows"] < 50


@pytest.mark.parametrize("server", [OnPostgres], indirect=True)
@pytest.mark.parametrize(("pages", "is_built"), [(10, "t"), (2500, "f")])
def test_an_upgrade_holds_up_no_call_to_index_a_large_table(server, pages, is_built):
    server.sql(f"""
        DROP INDEX @.claim_ends; DROP FUNCTION @.revision_7, @.revision_8;
        ALTER TABLE @.claim SET (fillfactor = 10);
        INSERT INTO @.claim SELECT -n, 1, '', 1, 1, 1, 1, '', false, '', repeat('x', 500)::bytea, 1
          FROM generate_series(1, {pages}) n""")
    server.sql(schema.extension(SCHEMA))
    found = server.sql(f"SELECT {schema.is_current(SCHEMA)}, to_regclass('@.claim_ends') IS NOT NULL")
    assert found == [["t", is_built]]


@pytest.mark.parametrize("server", [OnPostgres], indirect=True)
def test_a_dead_member_expires_while_many_others_drain(server):
    group = Turnstile("group", "web", UNBOUNDED, announces=True)
    notices = [Claim(f"notice-{number}", 1, PER_S, "") for number in range(40)]
    for claim in (Claim("dead", 0, 500, ""), *notices):
        server.call(server.engine.enter(group, claim, True))
    server.expire_first(group)
    listed = server.call(server.engine.look(group)).claims
    assert [claim.id for claim in listed] == [claim.id for claim in notices]


@pytest.mark.parametrize(("calls", "taken", "waiters"), [(1, 0, 0), (1, 1, 0), (3, 2, 0), (3, 3, 4), (70, 70, 2)])
def test_a_vacancy_is_the_turn_after_all_who_wait(server, calls, taken, waiters):
    ends = [1000 * (taken - number) for number in range(taken)]  # the newest permit is the first to end
    limit = filled(server, calls, ends + [500] * waiters)
    for asked_calls in {1, calls, calls + 1}:
        free_at = sorted(ends + [0] * asked_calls)[-asked_calls:]
        for ahead in range(waiters + 5):
            if ahead >= waiters:
                asked = Turnstile(limit.kind, limit.name, asked_calls)
                counted, free_in_s = server.call(server.engine.vacancy(asked, ahead - waiters))
                assert counted == ahead
                assert free_in_s == pytest.approx(free_at[0] % PER_S, abs=200)
            heapq.heapreplace(free_at, free_at[0] + PER_S)


def test_permits_expire_in_the_order_of_their_ends_and_not_of_their_calls(server):
    limit = filled(server, 70, [PER_S] * 40 + [2000] + [PER_S] * 28 + [1000])
    for number in range(2):
        server.expire_first(limit)
        assert server.call(server.engine.vacancy(limit, 0))[1] <= 0
        tries = [server.engine.enter(limit, Claim(f"{name}{number}", 1, PER_S, ""), True) for name in "ab"]
        assert [server.call(request).state for request in tries] == [State.ADMITTED, State.BUSY]


def test_a_large_limit_names_the_time_to_retry_without_a_look(tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(rate_refusals, "MOST_READ", 0)
    monkeypatch.setattr(rate_limit, "PRACTICAL_CALLS", 0)
    engine = SqliteEngine(tmp_path / "locks.db")
    with holdfast.Client(engine) as hf:
        assert hf.rate_limit("api", 1, 1000).take()
        monkeypatch.setattr(engine, "vacancy", lambda *_: replace(engine.ping(), parse=lambda _: (0, 7.0)))
        limit = hf.rate_limit("api", 1, PER_S)
        with pytest.raises(holdfast.RateLimited) as refused:
            limit.wait(timeout_s=0)
        assert refused.value.retry_after_s == limit.retry_after_s() == 7
    assert "is slow" not in caplog.text


@pytest.mark.parametrize(("scope", "calls", "warnings"), [("fleet", 501, 1), ("fleet", 500, 0), ("process", 501, 0)])
def test_a_limit_that_is_too_large_for_its_engine_is_logged_once(caplog, scope, calls, warnings):
    rate_limit._warn_once.cache_clear()
    engine = MemoryEngine()
    engine.capabilities = replace(engine.capabilities, scope=scope)
    with holdfast.Client(engine) as hf:
        assert all(hf.rate_limit(name, calls).take() for name in "ab")
    assert caplog.text.count("a rate limit of more than 500 calls") == warnings


def test_the_remainder_follows_each_expiry_at_the_same_cost_in_a_larger_limit(server):
    costs = []
    for calls in SIZES:
        limit = filled(server, calls, EXPIRING_S + [PER_S] * (calls - 5), weight=3)
        rounds = []
        for expired in range(1, 6):
            server.expire_first(limit)
            room, counts = server.measure(server.engine.room(limit))
            assert room == 3 * expired
            rounds.append(sum(counts.values()))
        costs.append(min(rounds))
    assert costs[1] <= 1.2 * costs[0] + 3


def test_the_remainder_of_an_unused_limit_and_of_one_with_a_single_call(server):
    limit = filled(server, 3, [], weight=2)
    assert server.call(server.engine.room(limit)) == 6
    filled(server, 3, [500], weight=2)
    assert server.call(server.engine.room(limit)) == 4
    server.expire_first(limit)
    assert server.call(server.engine.room(limit)) == 6


@pytest.mark.parametrize("server", [OnRedis], indirect=True)
def test_the_remainder_includes_more_expired_calls_than_one_script_removes(server, redis_url):
    limit = filled(server, 260, [PER_S] * 260, weight=2)
    (holders,) = server.admin.keys(f"*{limit.name}}}:a")
    server.admin.zadd(holders, dict.fromkeys(server.admin.zrange(holders, 0, 249), 0))
    with holdfast.connect(redis_url) as hf:
        assert hf.rate_limit("260", 520, PER_S).remaining() == 500


@pytest.mark.parametrize(
    ("server", "has_index"),
    [(OnRedis, True), (OnSqlite, True), (OnPostgres, True), (OnPostgres, False)],
    indirect=["server"],
)
def test_a_vacancy_counts_the_weights_of_holders_and_waiters(server, has_index):
    if not has_index:
        server.sql("DROP INDEX @.claim_ends")
    holders = [Claim(str(number), 1 + number % 4, 1000 * (120 - number)) for number in range(120)]
    free_at = sorted([0, 0] + [claim.ttl_s for claim in holders for _ in range(claim.weight)])
    limit = Turnstile("semaphore", "rate:tokens", len(free_at))
    for claim in (*holders, Claim("heavy", 5, 500), Claim("light", 2, 500)):
        server.call(server.engine.enter(limit, claim, False))
    assert server.call(server.engine.room(limit)) == 0
    for ahead in range(7, len(free_at) + 7):
        counted, free_in_s = server.call(server.engine.vacancy(limit, ahead - 7))
        assert counted == ahead
        assert free_in_s == pytest.approx(free_at[ahead % len(free_at)], abs=200)


@pytest.mark.parametrize("server", [OnPostgres], indirect=True)
def test_a_rough_vacancy_reads_few_rows_without_the_index_and_is_never_early(server):
    limit = filled(server, 700, [2000, 1000, 3000] + [PER_S] * 697, weight=2)
    server.sql("DROP INDEX @.claim_ends")
    for ahead, free_in_s in [(0, 2000), (3, 2000), (4, 3000)]:
        reply, counts = server.measure(server.engine.vacancy(limit, ahead, is_rough=True))
        assert reply == (ahead, free_in_s)
        assert counts["rows"] < 10


def test_only_the_refusal_of_a_large_limit_accepts_a_rough_time(tmp_path):
    engine = SqliteEngine(tmp_path / "locks.db")
    with holdfast.Client(engine) as hf, mock.patch.object(engine, "vacancy", wraps=engine.vacancy) as vacancy:
        for calls in (200, 201):
            limit = hf.rate_limit(str(calls), calls, PER_S)
            assert limit.take(weight=calls)
            with pytest.raises(holdfast.RateLimited):
                limit.wait(0)
            limit.retry_after_s()
    assert [call.args[2] for call in vacancy.call_args_list] == [False, False, True, False]


@pytest.mark.parametrize("server", [OnSqlite], indirect=True)
def test_sqlite_removes_the_limits_that_are_not_used_again(server, tmp_path):
    server.expire_first(filled(server, 1, [500]))
    filled(server, 2, [500])
    with contextlib.closing(sqlite3.connect(tmp_path / "locks.db")) as db:
        assert db.execute("SELECT count(*) FROM claim").fetchone() == (1,)
