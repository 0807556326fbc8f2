"""The servers that the services use, and how to fill or erase each."""

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from holdfast.lab.servers.postgres import PostgresServer
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.zookeeper import ZooKeeperServer

type Server = RedisServer | PostgresServer | ZooKeeperServer


class Engine(NamedTuple):
    """A kind of server."""

    title: str
    server: Callable[[Path], Server]
    can_fill: bool = True


def _durable_redis(folder: Path) -> RedisServer:
    return RedisServer(folder, "--appendonly", "yes", "--appendfsync", "always")


REDIS = Engine("Redis", RedisServer)
DURABLE_REDIS = Engine("Redis", _durable_redis)
POSTGRES = Engine("PostgreSQL", PostgresServer)
ZOOKEEPER = Engine("ZooKeeper", ZooKeeperServer, can_fill=False)


def erase(server: Server) -> None:
    """Delete the data of a stopped server. This Redis has saved none."""
    if isinstance(server, PostgresServer):
        server.new_data()
    elif isinstance(server, ZooKeeperServer):
        server.forget()


def set_full(server: Server, *, is_full: bool) -> None:
    """Make a server refuse new data, or accept it again."""
    if isinstance(server, RedisServer):
        server.command("CONFIG", "SET", "maxmemory", "1" if is_full else "0")
    elif isinstance(server, PostgresServer):
        # Some providers do this to a database whose disk is nearly full.
        server.sql(f"ALTER SYSTEM SET default_transaction_read_only = {is_full}")
        server.sql("SELECT pg_reload_conf()")
    else:
        raise NotImplementedError(f"the bench cannot fill a {type(server).__name__}")
