"""A server of MariaDB or MySQL."""

import itertools
import os
import shutil
import socket
from pathlib import Path
from typing import override

from .server import NotInstalled, ServerProcess, find_program, programs_folder


def server_program() -> str:
    """Return the path of the MySQL or MariaDB server program. Raises `NotInstalled` if there is none."""
    try:
        return find_program("mysql", "mariadbd", "mysqld", package="mariadb-server")
    except NotInstalled:
        # Debian installs the server in /usr/sbin, which is only on root's PATH.
        if found := shutil.which("mariadbd", path="/usr/sbin"):
            return found
        raise


class MySqlServer(ServerProcess):
    """A MariaDB server for tests, or a MySQL server if only that is installed. ``options`` are its flags."""

    database = "test"

    def __init__(self, folder: Path, *options: str) -> None:
        super().__init__(folder)
        self.options = options
        self._numbers = itertools.count()

    @property
    def url(self) -> str:
        return f"mysql://root@127.0.0.1:{self.port}/{self.database}"

    def new_url(self) -> str:
        """Return a URL with a table that no other test has used."""
        return f"{self.url}?table=holdfast_{next(self._numbers)}"

    @property
    def data(self) -> Path:
        return self.folder / "data"

    @override
    def start(self) -> None:
        if not self.data.exists():
            self._create()
        super().start()

    @override
    def argv(self) -> list[str]:
        # The tests connect over TCP, but the server creates a Unix socket anyway. Give it a short relative path,
        # because a path in the test's folder could exceed the length limit for sockets.
        listen = [f"--port={self.port}", f"--socket=holdfast-{self.port}.sock"]
        return [*self._program(), *listen, f"--init-file={self.folder / 'init.sql'}", *self.options]

    def _program(self) -> list[str]:
        program = server_program()
        user = ["--user=root"] if os.geteuid() == 0 else []
        # MySQL's X plugin would listen on a fixed port of all addresses.
        options = ["--bind-address=127.0.0.1", "--loose-mysqlx=OFF", "--performance-schema=OFF", "--skip-log-bin"]
        return [program, "--no-defaults", *self._folders(program), *user, *options]

    def _folders(self, program: str) -> list[str]:
        base = [f"--basedir={Path(program).resolve().parent.parent}"] if programs_folder("mysql") else []
        # A server that starts deletes all temporary tables in its tmpdir, also those of other servers.
        return [*base, f"--datadir={self.data}", f"--tmpdir={self.folder}"]

    def _create(self) -> None:
        """Create the server's data folder with an empty database."""
        (self.folder / "init.sql").write_text(f"CREATE DATABASE IF NOT EXISTS {self.database};\n")
        program = server_program()
        user = ["--user=root"] if os.geteuid() == 0 else []
        # Resolve symbolic links first, because MariaDB's package also installs its programs under MySQL's names.
        is_mariadb = Path(program).resolve().name == "mariadbd"
        installer = shutil.which("mariadb-install-db", path=self._installer_path(program)) if is_mariadb else None
        if installer is None:
            command = [*self._program(), "--initialize-insecure"]
        else:
            options = ["--auth-root-authentication-method=normal", "--skip-test-db"]
            command = [installer, "--no-defaults", *self._folders(program), *user, *options]
        self.run_program(command)

    @staticmethod
    def _installer_path(program: str) -> str:
        base = Path(program).resolve().parent.parent
        return os.pathsep.join([str(base / "bin"), str(base / "scripts"), os.environ.get("PATH", "")])

    @override
    def answers(self) -> bool:
        with socket.create_connection(("127.0.0.1", self.port), 1) as probe:
            return len(probe.recv(64)) > 5
