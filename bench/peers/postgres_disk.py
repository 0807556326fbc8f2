"""The lock implementations that `python -m bench locks` compares on a PostgreSQL server with fsync on.

holdfast's locks survive a server crash, so each acquire waits for the disk. Only uncontended locks are measured here.
A contest would follow the speed of this machine's disk, so `bench.locks.slow_commits` runs it with a fixed delay.
"""

from holdfast.lab.servers.postgres import PostgresServer

from . import Peer, postgres, served

LATE = "?options=-csynchronous_commit%3Doff"
"""A query string for a PostgreSQL URL that stops commits from waiting for the disk. A server crash may
then lose the latest commits.
"""


def _peer(name: str) -> Peer:
    return postgres.ENGINE.peer(name)._replace(use="pair")


def _late(url: str) -> object:
    return _peer("holdfast").make(url + LATE)


ENGINE = postgres.ENGINE._replace(
    name="postgres_disk",
    title="PostgreSQL, with the disk",
    counter=None,
    serve=lambda: served(lambda folder: PostgresServer(folder, fsync=True)),
    peers=(
        *(_peer(name) for name in ("floor", "holdfast", "holdfast.aio")),
        _peer("holdfast")._replace(name="holdfast, synchronous_commit = off", make=_late),
        _peer("advisory lock"),
    ),
)
