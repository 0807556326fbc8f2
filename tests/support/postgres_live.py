"""A PostgreSQL server for one test, with methods that read its claims."""

import shutil
from pathlib import Path

from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PostgresServer, binary, new_folder, prepare
from tests.support.observer import Observer


class LivePostgres(PostgresServer, Observer):
    """A running server. `Observer` reads its claims through a new connection after each start."""

    def __init__(self, folder: Path, *settings: str, data: Path | None = None) -> None:
        PostgresServer.__init__(self, folder, *settings, data=data)
        self.start()

    def start(self) -> None:
        super().start()
        Observer.__init__(self, self.url)

    def kill(self) -> None:
        if self.process is not None:
            Observer.close(self)
        super().kill()

    def close(self) -> None:
        self.__exit__(None, None, None)


def standby_of(server: LivePostgres, tmp_path: Path, *settings: str) -> LivePostgres:
    """Start a standby that streams from ``server``."""
    folder = new_folder()
    prepare(binary("pg_basebackup"), "-D", str(folder / "data"), "-d", server.url, "-R", "-c", "fast", "--no-sync")
    (tmp_path / "standby").mkdir()
    standby = LivePostgres(tmp_path / "standby", *settings, data=folder / "data")
    shutil.rmtree(folder)
    return standby


def make_synchronous(primary: LivePostgres) -> None:
    primary.sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
    primary.sql("SELECT pg_reload_conf()")
    eventually(lambda: primary.sql("SELECT 1 FROM pg_stat_replication WHERE sync_state = 'sync'"))


def behind(proxy_port: int) -> str:
    """Return the URL of a server behind a `TcpProxy`."""
    return f"postgresql://postgres@127.0.0.1:{proxy_port}/postgres"


def call_of(function: str) -> bytes:
    """Return bytes that are in each call of a SQL function, but not in its preparation."""
    return b"\x00holdfast_%s\x00" % function.encode()
