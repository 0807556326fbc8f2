"""A young Redis that has loaded keys but has no marker counts as restarted. Other servers delay nobody."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

pytest.importorskip("redis")

from holdfast._transport.redis.nodes.handshake import has_loaded_keys
from holdfast._transport.redis.script import Script
from holdfast.engines.redis import marker
from holdfast.engines.redis.marker_sighting import Sighting
from holdfast.lab.servers import eventually
from holdfast.lab.servers.quorum import SYNCED
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.redis_deployments import RedisCluster, ask
from tests.engines.redis.test_cluster import name_on
from tests.engines.redis.test_marker import is_let_in
from tests.engines.redis.test_marker_scripts import COMPARE_WITH_INFO_IN_KEYS, NOW, Marker

pytestmark = pytest.mark.live

type Connect = Callable[..., Any]

LOG = ("--appendonly", "yes")


@pytest.fixture(autouse=True)
def servers_stay_young(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("holdfast.continuity.LONGEST_RECOVERY_DELAY_S", 600.0)


def fill(server: RedisServer) -> None:
    """Store the application's keys. Before Redis 7, they only show while they outnumber the changes."""
    keys = [f"{{b}} page {number}" for number in range(500)]  # in a cluster, this hash tag is the first node's
    ask(server.port, "MSET", *(word for key in keys for word in (key, "cached")))
    ask(server.port, "SAVE")


@pytest.mark.parametrize("info", ["in scripts", "plain"])
@pytest.mark.parametrize(
    ("arguments", "is_safe"), [((), False), (LOG, False), (SYNCED, True)], ids=["snapshot", "log", "synced log"]
)
def test_new_clients_wait_for_a_server_that_has_loaded_keys_unless_it_syncs_each_write(
    tmp_path: Path, connect: Connect, monkeypatch: pytest.MonkeyPatch, arguments: Any, is_safe: bool, info: str
) -> None:
    if info == "plain":
        monkeypatch.setattr(marker, "COMPARE", Script(marker.COMPARE.source.decode().replace("'INFO'", "'SAVE'")))
    with RedisServer(tmp_path, *arguments) as server:
        fill(server)
        server.restart()
        assert is_let_in(connect(f"{server.url}?recovery_s=0"))
        assert is_let_in(connect(server.url)) is is_safe
        assert is_let_in(connect(server.url, namespace="other")) is is_safe


@pytest.mark.parametrize("arguments", [(), LOG], ids=["snapshot", "log"])
def test_a_server_that_has_started_empty_delays_nobody(tmp_path: Path, connect: Connect, arguments: Any) -> None:
    with RedisServer(tmp_path, *arguments) as server:
        ask(server.port, "MSET", "page", "cached", "other page", "cached")
        assert is_let_in(connect(server.url))
        assert is_let_in(connect(server.url, namespace="other"))


def test_in_a_cluster_only_the_locks_of_the_node_that_has_loaded_keys_wait(tmp_path: Path, connect: Connect) -> None:
    with RedisCluster(tmp_path, replicas=False) as cluster:
        names = [name_on(cluster, node) for node in cluster.servers]
        restarted = cluster.servers[0]
        fill(restarted)
        restarted.restart()
        eventually(cluster.is_settled)
        client = connect(cluster.url, patience_s=30)
        assert [is_let_in(client, name) for name in names] == [False, True, True]


REDIS_7 = "rdb_changes_since_last_save:{} rdb_last_load_keys_expired:{} rdb_last_load_keys_loaded:{}".format
REDIS_6 = "rdb_changes_since_last_save:{}".format
WITH_LOG = "{} aof_last_rewrite_time_sec:{} aof_base_size:{}".format
THREE_KEYS = "db0:keys=1,expires=0 db5:keys=2,expires=2"

SIGNS = {
    "snapshot": (REDIS_7(9, 0, 1), THREE_KEYS, True),
    "snapshot of expired keys": (REDIS_7(0, 1, 0), "", True),
    "saved since the start": (REDIS_7(0, 0, 0), THREE_KEYS, False),
    "log": (WITH_LOG(REDIS_7(3, 0, 0), -1, 89), THREE_KEYS, True),
    "empty log": (WITH_LOG(REDIS_7(0, 0, 0), -1, 89), "", False),
    "new log": (WITH_LOG(REDIS_7(3, 0, 0), -1, 0), THREE_KEYS, False),
    "log that was turned on since the start": (WITH_LOG(REDIS_7(3, 0, 0), 0, 120), THREE_KEYS, False),
    "snapshot on Redis 6": (REDIS_6(2), THREE_KEYS, True),
    "log on Redis 6": (WITH_LOG(REDIS_6(3), -1, 107), THREE_KEYS, True),
    "written on Redis 6": (REDIS_6(3), THREE_KEYS, False),
    "hidden fields": ("", THREE_KEYS, False),
}
"""The sections "persistence" and "keyspace" of INFO, and whether they show loaded keys."""


def first_sighting(persistence: str, keyspace: str, uptime_s: int) -> Sighting:
    unmarked = Marker({})
    server = f"run_id:a uptime_in_seconds:{uptime_s}"
    unmarked.server.command("MSET", "server", server, "persistence", persistence, "keyspace", keyspace)
    return Sighting(*unmarked.call(COMPARE_WITH_INFO_IN_KEYS, 1, 0, 0, 0))


@pytest.mark.parametrize("case", SIGNS)
def test_the_script_and_the_client_read_the_same_signs(case: str) -> None:
    persistence, keyspace, has_loaded = SIGNS[case]
    assert has_loaded_keys(f"{persistence} {keyspace}".encode()) is has_loaded
    assert first_sighting(persistence, keyspace, uptime_s=15).started == (NOW - 14_000 if has_loaded else 0)


def test_an_old_server_does_not_count_as_restarted() -> None:
    assert first_sighting(REDIS_7(0, 0, 3), THREE_KEYS, uptime_s=16).started == 0
