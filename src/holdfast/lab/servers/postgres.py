"""PostgreSQL servers, and the connection pooler PgBouncer."""

import atexit
import contextlib
import functools
import os
import shutil
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from types import TracebackType
from typing import Any, override
from urllib.parse import quote

import psycopg

from .server import NotInstalled, ServerProcess, eventually, find_program, programs_folder

COPY = ("cp", "-a", "--reflink=auto") if sys.platform == "linux" else ("cp", "-a")  # only GNU's cp has that option


def binary(name: str) -> str:
    """Return the path of a program of the newest installed PostgreSQL, such as ``initdb``."""
    # Debian does not put these programs on the PATH.
    if programs_folder("postgres") is None:
        found = sorted(Path("/usr/lib/postgresql").glob(f"*/bin/{name}"), key=lambda path: int(path.parts[4]))
        if found:
            return str(found[-1])
    return find_program("postgres", name, package="postgresql")


def prepare(*command: str) -> None:
    """Run a setup command, such as ``initdb`` or ``cp``, as the operating system user that the
    PostgreSQL test server runs as.
    """
    # Run the command in its own process group, so that Ctrl-C at the terminal does not interrupt it.
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, process_group=0, **as_user())


def as_user() -> Any:
    """Return the `subprocess` arguments that run a program as postgres if we are root, which PostgreSQL refuses."""
    if os.geteuid() != 0:
        return {}
    import pwd  # Windows has no such module, and imports this one for servers that run elsewhere

    user = pwd.getpwnam("postgres")
    return {"user": user.pw_uid, "group": user.pw_gid, "extra_groups": []}


def new_folder() -> Path:
    """Create a temporary folder that belongs to the user who runs the PostgreSQL server."""
    # Do not use pytest's folders, because the user postgres cannot read them.
    folder = Path(tempfile.mkdtemp(prefix="holdfast-pg-"))
    if who := as_user():
        os.chown(folder, who["user"], who["group"])
    return folder


@functools.cache
def template() -> Path:
    """Return an initialized data directory, which is faster to copy than to create anew.

    It is created at the first call, and deleted when this process ends.
    """
    program = binary("initdb")
    folder = new_folder()
    atexit.register(_remove, folder, os.getpid())
    options = ["-A", "trust", "-U", "postgres", "-N", "-E", "UTF8", "--locale=C", "--wal-segsize=1"]
    prepare(program, "-D", str(folder / "data"), *options)
    return folder / "data"


def forget_template() -> None:
    """Delete the template from which new PostgreSQL test servers copy their data folder. Do nothing
    if no template was created.
    """
    if template.cache_info().currsize:
        shutil.rmtree(template().parent)
        template.cache_clear()


def _remove(folder: Path, owner: int) -> None:
    """Delete a folder, unless this process is a fork of the one that created it."""
    if os.getpid() == owner:
        shutil.rmtree(folder, ignore_errors=True)


class Unprivileged(ServerProcess):
    """The base class for test servers that refuse to run as root, such as PostgreSQL. If the tests run as root, it
    starts the server as the user "postgres".
    """

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        # A temporary working directory, owned by the user that runs the server process. `__exit__` deletes it.
        self.home = new_folder()

    @override
    def launch(self) -> None:
        with (self.folder / "log").open("ab") as log:
            who = as_user()
            self.process = subprocess.Popen(
                self.argv(), cwd=self.home, stdout=log, stderr=log, user=who.get("user"), group=who.get("group"),
                extra_groups=who.get("extra_groups"), process_group=0 if self.apart else None,
                env={**os.environ, **self.environment()},
            )  # fmt: skip

    @override
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        super().__exit__(kind, error, trace)
        shutil.rmtree(self.home, ignore_errors=True)


class PostgresServer(Unprivileged):
    """A PostgreSQL server for tests, which keeps its data when it is restarted."""

    # `settings` are PostgreSQL settings of the form name=value, which are added to the server's command line.

    def __init__(self, folder: Path, *settings: str, fsync: bool = False, data: Path | None = None) -> None:
        super().__init__(folder)
        self.settings = (f"fsync={'on' if fsync else 'off'}", *settings)
        self.data = self.home / "data"
        prepare(*COPY, str(data or template()), str(self.data))

    @property
    def url(self) -> str:
        return f"postgresql://postgres@127.0.0.1:{self.port}/postgres"

    @override
    def argv(self) -> list[str]:
        settings = [
            f"port={self.port}", "listen_addresses=127.0.0.1", f"unix_socket_directories={self.home}",
            "shared_buffers=16MB", "max_connections=100", *self.settings,
        ]  # fmt: skip
        return [binary("postgres"), "-D", str(self.data), *(word for setting in settings for word in ("-c", setting))]

    @override
    def answers(self) -> bool:
        try:
            with psycopg.connect(self.url, connect_timeout=5):
                return True
        except psycopg.OperationalError:
            return False

    def sql(self, text: str, *values: object, database: str = "postgres") -> list[tuple[Any, ...]]:
        """Execute a SQL statement over a new connection, and return the rows."""
        url = f"postgresql://postgres@127.0.0.1:{self.port}/{database}"
        writes = "-c default_transaction_read_only=off"
        with psycopg.connect(url, autocommit=True, connect_timeout=10, options=writes) as connection:
            done = connection.execute(text.encode(), values or None)
            return done.fetchall() if done.description else []

    def empty(self, schema: str = "holdfast") -> None:
        """Delete all rows from all tables in a schema."""
        tables = self.sql("SELECT tablename FROM pg_tables WHERE schemaname = %s AND tablename <> 'meta'", schema)
        names = ", ".join(f'"{schema}".{name}' for (name,) in tables)
        for attempt in range(10):
            try:
                if tables:
                    self.sql(f"TRUNCATE {names}")
                return
            except psycopg.errors.DeadlockDetected:  # a client of the previous test may still be releasing locks
                if attempt == 9:
                    raise

    def new_data(self) -> None:
        """Replace the data of the stopped PostgreSQL server by an empty database."""
        shutil.rmtree(self.data)
        prepare(*COPY, str(template()), str(self.data))

    def family(self) -> list[int]:
        """Return the process ids of the server's main process and its children."""
        assert self.process is not None
        pid = self.process.pid
        if sys.platform != "linux":
            processes = _ps("-A", "-o", "pid=", "-o", "ppid=")
            return [pid, *(int(child) for child, parent in processes if int(parent) == pid)]
        return [pid, *map(int, Path(f"/proc/{pid}/task/{pid}/children").read_text().split())]

    def _signal(self, number: int) -> None:
        for pid in self.family():
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, number)

    @override
    def pause(self) -> None:
        self._signal(signal.SIGSTOP)

    @override
    def resume(self) -> None:
        self._signal(signal.SIGCONT)

    @override
    def _end(self) -> None:
        if self.process is not None and self.process.poll() is None:
            family = self.family()
            self._signal(signal.SIGKILL)
            super()._end()
            # PostgreSQL does not start again while any of the old processes is alive.
            eventually(lambda: not any(map(alive, family)))
        super()._end()


def alive(pid: int) -> bool:
    """Return whether a process is running."""
    if sys.platform != "linux":
        return any(not state.startswith("Z") for (state,) in _ps("-p", str(pid), "-o", "stat="))
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return False
    state = stat.rsplit(")", 1)[1].split()[0]  # it follows the program's name, which is in parentheses
    return state not in "ZX"  # a zombie, or dead


def _ps(*options: str) -> list[list[str]]:
    """Return the words of each line that ``ps`` prints."""
    done = subprocess.run(["ps", *options], capture_output=True, text=True, check=False)
    return [line.split() for line in done.stdout.splitlines()]


class PgBouncer(Unprivileged):
    """A PgBouncer connection pooler in front of a PostgreSQL server."""

    # Its `mode` is transaction, session or statement.

    def __init__(self, folder: Path, server: PostgresServer, mode: str = "transaction") -> None:
        super().__init__(folder)
        self.server = server
        self.mode = mode

    @property
    def bare_url(self) -> str:
        """A URL that sends all connections through this PgBouncer, even those for PostgreSQL's LISTEN. A client that
        uses this URL may therefore receive no notifications.
        """
        return f"postgresql://postgres@127.0.0.1:{self.port}/postgres"

    @property
    def url(self) -> str:
        """The URL for connecting through PgBouncer. Its ``listen_url`` parameter points directly at the PostgreSQL
        server, for notifications.
        """
        return f"{self.bare_url}?listen_url={quote(self.server.url, safe='')}"

    @override
    def argv(self) -> list[str]:
        pooler = shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer")
        if pooler is None:
            raise NotInstalled("pgbouncer", "pgbouncer")
        (self.home / "users").write_text('"postgres" ""\n')
        (self.home / "ini").write_text(
            f"[databases]\n* = host=127.0.0.1 port={self.server.port}\n[pgbouncer]\nlisten_addr = 127.0.0.1\n"
            f"listen_port = {self.port}\nunix_socket_dir =\nauth_type = trust\nauth_file = {self.home}/users\n"
            f"pool_mode = {self.mode}\ndefault_pool_size = 3\nserver_login_retry = 0.1\n"
        )
        for name in ("users", "ini"):
            (self.home / name).chmod(0o644)
        return [pooler, str(self.home / "ini")]

    @override
    def answers(self) -> bool:
        try:
            with psycopg.connect(self.bare_url, connect_timeout=5, autocommit=True):
                return True
        except psycopg.OperationalError:
            return False
