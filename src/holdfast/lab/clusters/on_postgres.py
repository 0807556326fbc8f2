"""PostgreSQL with a standby. The storm does what a failover manager would do."""

import select
import signal
from pathlib import Path
from typing import override

import psycopg
from psycopg.pq import ExecStatus

from ..servers.postgres import PostgresServer, binary, prepare, template
from .deployment import CLIENT_TIMEOUT_S, DETECT_S, Ground, StormCluster, Write


class PostgresPair(StormCluster[PostgresServer]):
    """A primary and its synchronous standby. When one has been silent for `DETECT_S`, the other goes on alone."""

    stop_signal = signal.SIGINT  # After SIGTERM, the server would wait for its clients to leave.
    sync_state = "sync"
    """What the primary says of a standby that follows it."""

    def __init__(self, ground: Ground) -> None:
        super().__init__(ground)
        is_old = int((template() / "PG_VERSION").read_text()) < 13
        settings = ("wal_keep_segments=64" if is_old else "wal_keep_size=64MB", "wal_retrieve_retry_interval=200ms")
        for name in ("first", "second"):
            self.members.append(self.own(PostgresServer(self.new_folder(name), *settings, fsync=ground.needs_sync)))
        self._primary, self._standby = self.members

    @override
    def start(self) -> None:
        self._primary.launch()
        self.form()
        self.settle()

    @override
    def form(self) -> None:
        self.wait("the primary to start", self._primary.answers)
        self._primary.sql("CREATE TABLE probe ()")
        if self.sync_state == "sync":
            self._set(self._primary, "synchronous_standby_names", "*")
        self.replace(self._standby)

    @override
    def start_empty(self) -> None:
        self._primary.new_data()
        self.start()

    @override
    def replace(self, member: PostgresServer) -> None:
        self.wipe(member)
        source = self._source(self._primary)
        prepare(binary("pg_basebackup"), "-D", str(member.data), "-d", source, "-R", "-N", "-c", "fast")
        member.launch()

    def _source(self, primary: PostgresServer) -> str:
        return f"host=127.0.0.1 port={self.front(primary.port)} user=postgres"

    def _set(self, member: PostgresServer, name: str, value: str) -> None:
        member.sql(f"ALTER SYSTEM SET {name} = '{value}'")
        member.sql("SELECT pg_reload_conf()")

    @override
    def url(self, offset: int) -> str:
        return f"postgresql://postgres@{self.addresses(self.members, offset)}/postgres"

    @override
    def version(self) -> str:
        return str(self._primary.sql("SHOW server_version")[0][0]).split()[0]

    @override
    def leads(self, member: PostgresServer) -> bool:
        return member is self._primary

    @override
    def is_whole(self) -> bool:
        following = "SELECT 1 FROM pg_stat_replication WHERE sync_state = %s AND state = 'streaming'"
        return bool(self._primary.sql(following, self.sync_state)) and self._standby.answers()

    @override
    def data(self, member: PostgresServer) -> list[Path]:
        return [member.data]

    @override
    def direct_write(self, member: PostgresServer) -> Write:
        return self._writer(member.url)

    @override
    def client_write(self) -> Write:
        return self._writer(f"{self.url(0)}?target_session_attrs=read-write")

    def _writer(self, url: str) -> Write:
        writer = _SqlWriter(url)
        self.ground.stack.callback(writer.close)
        return writer

    def _promote(self) -> None:
        self._standby.sql("SELECT pg_promote()")
        self._primary, self._standby = self._standby, self._primary

    @override
    def hand_over(self) -> None:
        old = self._primary
        # A clean shutdown sends the standby everything, so the former primary can follow it without being rewound.
        self._set(old, "primary_conninfo", self._source(self._standby))
        self.shut_down(old)
        self._promote()
        prepare("touch", str(old.data / "standby.signal"))
        old.launch()
        self.settle()

    @override
    def take_over(self, old: PostgresServer) -> None:
        self.sleep(DETECT_S)
        self._promote()
        self._set(self._primary, "synchronous_standby_names", "")

    @override
    def go_on_without(self, follower: PostgresServer) -> None:
        self.sleep(DETECT_S)
        self._set(self._primary, "synchronous_standby_names", "")

    @override
    def retire_former_primaries(self) -> None:
        self._standby.kill()


class AsynchronousPair(PostgresPair):
    """The same, with a primary that confirms commits without waiting for its standby."""

    sync_state = "async"


class _SqlWriter:
    """Inserts a row. psycopg has no timeout for a reply, so this waits on the socket itself."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._connection: psycopg.Connection | None = None

    def __call__(self) -> None:
        if self._connection is None:
            self._connection = psycopg.connect(self._url, connect_timeout=round(CLIENT_TIMEOUT_S))
        wire = self._connection.pgconn
        statuses = list[int]()
        try:
            wire.send_query(b"INSERT INTO probe DEFAULT VALUES")
            while True:
                while wire.is_busy():
                    if not select.select([wire.socket], [], [], CLIENT_TIMEOUT_S)[0]:
                        raise TimeoutError("the server did not answer")
                    wire.consume_input()
                if (result := wire.get_result()) is None:
                    break
                statuses.append(result.status)
        except Exception:
            self.close()
            raise
        if statuses != [ExecStatus.COMMAND_OK]:
            raise ConnectionError("the server refused the write")

    def close(self) -> None:
        if self._connection is not None:
            self._connection.close()
            self._connection = None
