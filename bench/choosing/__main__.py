"""Benchmark a lock on each server setup that `holdfast choose lock` can recommend, with the recommended settings.

`python -m bench choosing` writes choose/measured/deployments.json, which ships with the package, and the table of
bench/results/choosing.md. It uses `choose.measure_locks`, the same code that ``--measure`` runs on a user's own server.
"""

import argparse
import contextlib
import dataclasses
import functools
import json
import shutil
import statistics
import subprocess
import sys
import tempfile
from collections.abc import Callable, Iterable, Iterator
from contextlib import AbstractContextManager
from pathlib import Path
from typing import Any

from holdfast._commands.choose.deployments import BY_KEY
from holdfast._commands.choose.lock_figures import LockFigures
from holdfast._commands.choose.measure_locks import measure
from holdfast.lab.servers import eventually
from holdfast.lab.servers.etcd import EtcdEnsemble
from holdfast.lab.servers.postgres import PostgresServer, as_user, binary, new_folder
from holdfast.lab.servers.quorum import SYNCED, QuorumServers
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.redis_deployments import RedisCluster
from holdfast.lab.servers.zookeeper import ZooKeeperEnsemble

from ..availability.rehearsal import settings
from ..availability.rehearsal.deployments import Sentinels
from ..common import parts, shipped
from ..common.tables import table
from . import page, takeover

UNSYNCED = ("--unsafe-no-fsync", "-Dzookeeper.forceSync=no")
"""The command-line options that turn off fsync in etcd and ZooKeeper. They speed up tests,
but are unsafe in production.
"""


def synced(servers: Iterable[Any]) -> None:
    """Turn fsync back on for the test servers ``servers``, by removing the command-line options that disable it."""

    def words(argv: Callable[[], list[str]]) -> list[str]:
        return [word for word in argv() if word not in UNSYNCED]

    for server in servers:
        server.argv = lambda argv=server.argv: words(argv)


def etcd(folder: Path) -> EtcdEnsemble:
    """Return a cluster of etcd servers that write to disk before they acknowledge a change."""
    ensemble = EtcdEnsemble(folder)
    synced(ensemble.servers)
    return ensemble


def zookeeper(folder: Path) -> ZooKeeperEnsemble:
    """Return a cluster of ZooKeeper servers that write to disk before they acknowledge a change."""
    ensemble = ZooKeeperEnsemble(folder)
    synced(ensemble.servers)
    return ensemble


@contextlib.contextmanager
def standby(folder: Path) -> Iterator[Any]:
    """Start a PostgreSQL primary and a synchronous standby, and yield the primary. Each commit waits until
    the standby has confirmed it.
    """
    folders = [folder / "primary", folder / "standby"]
    for subfolder in folders:
        subfolder.mkdir()
    with PostgresServer(folders[0], "max_wal_senders=4", fsync=True) as primary:
        copy = new_folder()
        subprocess.run(
            [binary("pg_basebackup"), "-D", str(copy / "data"), "-d", primary.url, "-R", "-X", "stream", "-c", "fast"],
            check=True, capture_output=True, **as_user(),
        )  # fmt: skip
        with PostgresServer(folders[1], fsync=True, data=copy / "data"):
            shutil.rmtree(copy)
            primary.sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
            primary.sql("SELECT pg_reload_conf()")
            eventually(lambda: primary.sql("SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'"))
            yield primary
            # Turn off synchronous replication. The standby stops first, and the primary would wait for it for ever.
            primary.sql("ALTER SYSTEM RESET synchronous_standby_names")
            primary.sql("SELECT pg_reload_conf()")


SERVERS: dict[str, Callable[[Path], AbstractContextManager[Any]]] = {
    "redis": RedisServer,
    "redis-synced": lambda folder: RedisServer(folder, *SYNCED),
    "postgres": lambda folder: PostgresServer(folder, fsync=True),
    "etcd": etcd,
    "zookeeper": zookeeper,
    "quorum": lambda folder: QuorumServers(folder, *SYNCED),
    "postgres-standby": standby,
    "sentinel": lambda folder: Sentinels(folder, settings.read()),
    "cluster": RedisCluster,
}


@contextlib.contextmanager
def serving(key: str) -> Iterator[str]:
    """Start the servers of one lock service, and yield their URL."""
    with tempfile.TemporaryDirectory() as folder:
        if key == "sqlite":
            yield f"sqlite:///{folder}/choose.db"
        else:
            with SERVERS[key](Path(folder)) as server:
                yield server.url


BEST = {"pair_s": min, "kept_pair_s": min, "handovers_per_s": max, "batched_per_s": max}
"""For each speed figure, the function that picks its best value from several benchmark rounds.

A busy machine can only make these figures worse, so the best value is the most accurate. Figures that are not
listed here use the median.
"""


def best(rounds: list[dict[str, float]]) -> dict[str, float]:
    """Combine the results of several benchmark rounds into one value for each figure.

    Acquire-and-release times use the minimum, and throughputs use the maximum. The other
    measurements use the median.
    """
    values = {name: BEST.get(name, statistics.median)([one[name] for one in rounds]) for name in rounds[0]}
    return {name: float(f"{value:.4g}") for name, value in values.items()}


def _rounds(key: str, options: argparse.Namespace) -> list[dict[str, float]]:
    rounds, seconds, kills = (1, 0.5, 1) if options.quick else (options.rounds, 1.0, 2)
    found = []
    for _ in range(rounds):
        with serving(key) as url:
            figures = measure(url, lambda step: None, processes=8, seconds=seconds, pairs=500)
            found.append(dataclasses.asdict(figures) | takeover.measure(url, kills))
    return found


def report(results: parts.Results) -> str:
    fields = [*(field.name for field in dataclasses.fields(LockFigures)), "ttl_s", "takeover_s"]
    return table(["", *fields], [[key, *map(best(found).get, fields)] for key, found in results.items()])


def publish(results: parts.Results, origin: parts.Origin) -> None:
    data = {**shipped.source(origin), "deployments": {key: best(found) for key, found in results.items()}}
    (shipped.MEASURED / "deployments.json").write_text(json.dumps(data, ensure_ascii=False, indent=1) + "\n")
    page.main()


BENCH = parts.Bench(
    "choosing", "python -m bench choosing", {key: functools.partial(_rounds, key) for key in BY_KEY}, report, publish
)


def main() -> int:
    parser = parts.parser(BENCH)
    parser.add_argument("--rounds", type=int, default=2, help="of which the best counts (2)")
    return parts.run(BENCH, parser.parse_args())


if __name__ == "__main__":
    sys.exit(main())
