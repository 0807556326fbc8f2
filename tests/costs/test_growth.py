"""At ten times the usual size, a call or a background loop costs more only where `growth.toml` says so."""

import asyncio
import functools
import inspect
import re
import tomllib
from collections import Counter
from pathlib import Path

import psycopg
import pytest
import redis

import holdfast
from bench.common.relay import Relay
from holdfast import aio
from holdfast.aio import lifetime
from holdfast.engines.sqlite import database
from holdfast.lab.servers.postgres import PostgresServer
from tests.support import growth_scenes
from tests.support.growth_rig import TTL_S, GrowthRig, SteppedRuntime
from tests.support.herd import WITH_STATEMENTS

TABLE = tomllib.loads(Path(__file__).with_name("growth.toml").read_text())
SCENES = TABLE["scenes"]

USUAL_SIZE = 10

COSTLY = {
    ("sqlite", "partition_members"),
    ("postgres", "parties"),
    ("postgres", "other_names"),
    ("postgres", "partition_members"),
}

FLAT = 1.5
"""The factor up to which a count has not grown. Longer numbers take more bytes."""

LINEAR = 15
"""The factor up to which a count has grown no faster than the size."""

FURTHER_RUNS = 2
"""The least count stands, since an engine may add a cleanup or a ping to any request, by chance or in real time."""


@pytest.fixture
def on_redis(redis_session, redis_url):
    """Two functions: for the direct and the counted URL of an empty engine, and for the counts so far."""

    def empty():
        admin.flushall()
        return redis_url, redis_url.replace(f":{redis_session.port}", f":{relay.port}")

    def totals():
        commands = sum(one["calls"] for name, one in admin.info("commandstats").items() if name != "cmdstat_info")
        return Counter(bytes=relay.bytes, rows=commands)

    with redis.Redis.from_url(redis_url) as admin, Relay(redis_session.port) as relay:
        yield empty, totals


@pytest.fixture(scope="module")
def on_postgres(tmp_path_factory):
    def empty():
        server.empty()
        return server.url, server.url.replace(f":{server.port}", f":{relay.port}")

    def totals():
        (rows,) = admin.execute("SELECT sum(rows)::int FROM pg_stat_statements(false)").fetchone()
        return Counter(bytes=relay.bytes, rows=rows)

    with (
        PostgresServer(tmp_path_factory.mktemp("growth"), WITH_STATEMENTS, "pg_stat_statements.track=all") as server,
        psycopg.connect(server.url, autocommit=True) as admin,
        Relay(server.port) as relay,
    ):
        admin.execute("CREATE EXTENSION pg_stat_statements")
        admin.execute("SET pg_stat_statements.track = 'none'")
        yield empty, totals


@pytest.fixture
def on_sqlite(tmp_path_factory, monkeypatch):
    counts = Counter()
    open_file = database.open_file

    def empty():
        url = f"sqlite:///{tmp_path_factory.mktemp('growth') / 'holdfast.db'}"
        return url, url

    def count_step():
        counts["rows"] += 1

    def open_counted(path):
        connection = open_file(path)
        connection.set_progress_handler(count_step, 1)
        return connection

    monkeypatch.setattr(database, "open_file", open_counted)
    return empty, counts.copy


async def costs_of(scene, server, size):
    empty, totals = server
    direct_url, counted_url = empty()
    rig = GrowthRig(counted_url, totals, size)
    clock = asyncio.create_task(rig.keep_time())
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(lifetime, "AsyncioRuntime", functools.partial(SteppedRuntime, rig))
        async with (
            aio.connect(rig.url, patience_s=TTL_S, owner="own:1") as rig.client,
            aio.connect(direct_url, patience_s=TTL_S, owner="others:1") as rig.others,
        ):
            await getattr(growth_scenes, scene)(rig)
    clock.cancel()
    return rig.costs


def rows_of(scene, engine=""):
    """Return the counts that may grow, for each row of a scene."""
    table = SCENES[scene]
    growing = table.get("result", {}) | table.get("known", {})
    rows = dict.fromkeys(table.get("flat", []), "") | growing
    return {row: [kind.removeprefix(f"{engine}:") for kind in kinds.split()] for row, kinds in rows.items()}


def excess(request, engine, scene):
    """Run a scene at both sizes, and return the counts that have grown by more than the table allows."""
    server = request.getfixturevalue(f"on_{engine}")
    usual = asyncio.run(costs_of(scene, server, USUAL_SIZE))
    tenfold = asyncio.run(costs_of(scene, server, 10 * USUAL_SIZE))
    rows = rows_of(scene, engine)
    assert usual.keys() == tenfold.keys() == rows.keys()
    assert any(counts["rows"] for counts in usual.values())
    for _ in range(FURTHER_RUNS):
        if beyond_bounds(rows, usual, tenfold):
            again = asyncio.run(costs_of(scene, server, 10 * USUAL_SIZE))
            tenfold = {row: counts & again[row] for row, counts in tenfold.items()}
    return beyond_bounds(rows, usual, tenfold)


def beyond_bounds(rows, usual, tenfold):
    return {
        (row, kind): (usual[row][kind], count)
        for row, growing in rows.items()
        for kind, count in tenfold[row].items()
        if count > usual[row][kind] * (LINEAR if kind in growing else FLAT)
    }


@pytest.mark.parametrize(
    ("engine", "scene"),
    [
        pytest.param(engine, scene, marks=[pytest.mark.slow] if (engine, scene) in COSTLY else [])
        for engine in ("redis", "postgres", "sqlite")
        for scene in SCENES
        if engine == "redis" or scene != "store_keys"
    ],
)
def test_costs_grow_only_where_the_table_says(request, engine, scene):
    assert excess(request, engine, scene) == {}


@pytest.mark.parametrize(("engine", "kind"), [("redis", "bytes"), ("postgres", "rows"), ("sqlite", "rows")])
def test_a_call_that_reads_all_entries_for_one_is_found(request, monkeypatch, engine, kind):
    read = aio.Cell.read
    monkeypatch.setattr(aio.Cell, "read", functools.wraps(read)(lambda cell, keys: read(cell)))
    assert ("Cell.read", kind) in excess(request, engine, "entries")


def public_calls():
    """Return the methods that can wait for a server. The blocking API is generated from these."""
    exported = [getattr(aio, name) for names in aio._NAMES.values() for name in names.split()]
    return {
        method.__qualname__
        for owner in filter(inspect.isclass, [*exported, holdfast.StoreAdmin])
        for name, method in inspect.getmembers(owner, callable)
        if not name.startswith("_") and (owner is holdfast.StoreAdmin or is_asynchronous(method))
    }


def is_asynchronous(method):
    return inspect.iscoroutinefunction(method) or "AsyncIterator" in str(inspect.signature(method).return_annotation)


def background_loops():
    """Return the tasks that the protocols start, by the names that they give them."""
    source = "".join(path.read_text("utf-8") for path in Path(holdfast.__file__).with_name("core").rglob("*.py"))
    return {f"loop {name}" for name in re.findall(r'(?:spawn|_run_in_background)\([^"]*"holdfast-([\w-]+)"', source)}


def test_the_table_has_every_public_call_and_background_loop():
    measured = {row for scene in SCENES for row in rows_of(scene)}
    left_out = {row for rows in TABLE["left_out"].values() for row in rows}
    assert not measured & left_out
    assert measured | left_out == public_calls() | background_loops() | {"StoreMaintainer.round"}
