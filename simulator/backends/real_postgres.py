"""A real PostgreSQL server inside the simulation. One session executes each transaction at the time that it is told."""

import re
import shutil
import signal
from collections.abc import Sequence
from pathlib import Path
from typing import Any, NamedTuple

from psycopg import pq

from holdfast.engines.postgres import cleanup, schema
from holdfast.engines.postgres.connection import ERROR, SYNC
from holdfast.engines.postgres.target import SCHEMA
from holdfast.lab.servers.postgres import PostgresServer, binary, forget_template, new_folder, template

from ..reach_sql import METER
from .virtual_clock import VirtualClock, compiler, one_per_process

SETTINGS = (
    "search_path=sim,pg_catalog",
    # The order of rows must not depend on where earlier runs left room in a table.
    "enable_seqscan=off", "enable_bitmapscan=off", "jit=off", "autovacuum=off",
    "log_min_messages=fatal", "max_connections=5",
)  # fmt: skip

VACUUM_AFTER = 3000
"""After this many transactions, the next run begins by removing the dead rows."""

_ADAPT = """
ALTER FUNCTION holdfast.tie SET search_path = sim, pg_catalog;
ALTER FUNCTION holdfast.attend SET search_path = sim, pg_catalog;
ALTER FUNCTION holdfast.look SET search_path = sim, pg_catalog;
"""
_DRAWN = {
    b"(192, 3600000000,": b"(least(192, current_setting('sim.batch')::bigint), current_setting('sim.idle_us')::bigint,",
    b"random() < 0.0625": b"true",
    b"queue.id % 64 = 0": b"true",
    b"queue_id % 64 = 0": b"true",
}
"""The function `delete_idle` deletes idle turnstiles too. It follows the constants that a run draws for the cleanup."""


class Command(NamedTuple):
    """A statement as libpq sends it. ``text`` is its SQL, or the name under which it was prepared."""

    text: bytes
    values: Sequence[bytes | None] | None = None
    types: Sequence[int] | None = None
    formats: Sequence[int] | None = None
    result_format: int = 0
    is_prepared: bool = False


class Executed(NamedTuple):
    """What the server sent in answer to a transaction."""

    results: list[Any]
    notifications: list[Any]
    notices: list[bytes]


def require() -> None:
    """Raise `NotInstalled` unless this machine can run the server."""
    binary("postgres")
    compiler()


class RealPostgres(PostgresServer):
    """The real server of this process."""

    apart = True

    def __init__(self) -> None:
        had_template = template.cache_info().currsize
        super().__init__(new_folder(), *SETTINGS)
        if not had_template:
            forget_template()  # a worker of a pool would leave it behind
        self.clock = VirtualClock(self.home)
        for path in self.clock.environment.values():
            Path(path).chmod(0o755)  # the server may run as another user
        self.start()
        self._pg: Any = pq.PGconn.connect(f"host={self.home} port={self.port} user=postgres".encode())
        self.version, self.pid = self._pg.server_version, self._pg.backend_pid
        self._notices: list[bytes] = []
        self._pg.notice_handler = lambda notice: self._notices.append(message_of(notice))
        self._script = b""
        self._once: dict[bytes, Any] = {}
        self._prepared: dict[bytes, bytes] = {}
        self._transactions = 0
        self.command(Path(__file__).with_name("postgres_seams.sql").read_bytes())

    def environment(self) -> dict[str, str]:
        return self.clock.environment

    def begin_run(self, script: bytes) -> None:
        """Empty the tables. Create the schema by ``script``, unless the last run had the same."""
        if script != self._script:
            self._install(script)
        self.command(
            b"SELECT sim.reset(); SET sim.idle_us = '%d'; SET sim.batch = %d" % (cleanup.IDLE_S * 1e6, cleanup.BATCH)
        )
        if self._transactions > VACUUM_AFTER:
            self._transactions = 0
            self.command(b"VACUUM " + b",".join(b"holdfast." + name for name in _tables(script)))

    def _install(self, script: bytes) -> None:
        text = script.replace(b"CREATE TABLE", b"CREATE UNLOGGED TABLE")
        for fixed, drawn in _DRAWN.items():
            assert fixed in text, fixed
            text = text.replace(fixed, drawn)
        self.command(b"DROP SCHEMA IF EXISTS holdfast CASCADE; CREATE SCHEMA holdfast;" + text + _ADAPT.encode())
        self._script = script
        self._once = {text: result for text, result in self._once.items() if not text.startswith(b"SELECT")}

    def command(self, text: bytes, *values: bytes) -> Any:
        """Execute SQL that must succeed, and return its last result."""
        result = self._pg.exec_params(text, list(values)) if values else self._pg.exec_(text)
        self._notices.clear()
        if result.status == ERROR:
            raise RuntimeError(f"the simulator's PostgreSQL refused {text[:80]!r}: {result.error_message.decode()}")
        return result

    def once(self, text: bytes) -> Any:
        """Like `command`, for SQL that has the same result and no further effect when it is repeated."""
        if text not in self._once:
            self._once[text] = self.command(text)
        return self._once[text]

    def execute(self, unix_s: float, commands: Sequence[Command]) -> Executed:
        """Execute commands in one pipeline, and so in one transaction unless they say otherwise."""
        pg = self._pg
        self.clock.set(unix_s)
        self._transactions += 1
        names = [one.text if one.is_prepared else self._prepare(one) for one in commands]
        pg.enter_pipeline_mode()
        for name, one in zip(names, commands, strict=True):
            pg.send_query_prepared(name, one.values, one.formats, one.result_format)
        pg.pipeline_sync()
        results: list[Any] = []
        while (result := pg.get_result()) is None or result.status != SYNC:
            if result is not None:
                results.append(result)
            elif pg.status != pq.ConnStatus.OK:
                raise ConnectionError(f"the simulator's PostgreSQL has ended: {(self.folder / 'log').read_text()}")
        pg.exit_pipeline_mode()
        notices, self._notices = self._notices, []
        return Executed(results, list(iter(pg.notifies, None)), notices)

    def _prepare(self, command: Command) -> bytes:
        """Return the name of a prepared statement for a command. Planning it each time would be slower."""
        if command.text not in self._prepared:
            name = self._prepared[command.text] = b"sim_%d" % len(self._prepared)
            text = command.text.replace(b"pg_catalog.pg_advisory_", b"sim.pg_advisory_")
            result = self._pg.prepare(name, text, command.types)
            assert result.status != ERROR, result.error_message
        return self._prepared[command.text]

    def close(self) -> None:
        """Stop the server, and delete its files."""
        self._pg.finish()
        assert self.process is not None
        self.process.send_signal(signal.SIGQUIT)  # unlike SIGKILL, this lets it give back its shared memory
        self.process.wait()
        shutil.rmtree(self.home)
        shutil.rmtree(self.folder)


real_postgres = one_per_process(RealPostgres)


def script() -> bytes:
    """Return the SQL that creates the engine's schema."""
    return METER.script(schema.script(SCHEMA))


def message_of(result: Any) -> bytes:
    """Return the text of an error or a notice."""
    text: bytes = result.error_field(pq.DiagnosticField.MESSAGE_PRIMARY)
    return text


def _tables(script: bytes) -> list[bytes]:
    return re.findall(rb'TABLE (?:IF NOT EXISTS )?"holdfast"\.(\w+)', script)
