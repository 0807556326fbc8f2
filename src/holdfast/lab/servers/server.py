"""The base class of all servers: a process that can be started, killed, paused and restarted."""

import contextlib
import os
import secrets
import shutil
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from pathlib import Path
from types import TracebackType
from typing import Self

from ...errors import Misuse, Unsupported


class NotInstalled(Unsupported, FileNotFoundError):
    """Raised when a server cannot be started, because its program is not installed.

    The message names the package that has the program.
    """

    def __init__(self, program: str, package: str) -> None:
        # `package` is either the name of a Debian package, or has the form "NAME of REGISTRY",
        # such as "dynalite of npm".
        where = "it is" if " of " in package else "on Debian and Ubuntu it is"
        super().__init__(f"{program} is not installed: {where} in the package {package}")


def programs_folder(engine: str) -> str | None:
    """Return the folder with the programs of a server such as Redis, or None to search the PATH.

    An environment variable names the folder: HOLDFAST_REDIS_PROGRAMS for Redis, and similar ones for other engines.
    """
    name = f"HOLDFAST_{engine.upper()}_PROGRAMS"
    folder = os.environ.get(name)
    if folder and not Path(folder).is_dir():
        raise Misuse(f"the environment variable {name} is {folder}, which is not a folder")
    return folder or None


def find_program(engine: str, *names: str, package: str) -> str:
    """Return the path of the program of a server such as Redis.

    Raises `NotInstalled` if it is not found.
    """
    folder = programs_folder(engine)
    for name in names:
        if found := shutil.which(name, path=folder):
            return found
    if folder:
        raise Misuse(
            f"the folder {folder} has no program named {' or '.join(names)}: check the environment variable "
            f"HOLDFAST_{engine.upper()}_PROGRAMS"
        )
    raise NotInstalled(names[0], package)


def _first_ephemeral_port() -> int:
    """Return the lowest port that the operating system uses for outgoing connections."""
    with contextlib.suppress(OSError):
        return int(Path("/proc/sys/net/ipv4/ip_local_port_range").read_text().split()[0])
    return 32768


_PORTS = list(range(10_000, max(_first_ephemeral_port(), 20_000)))


def free_port() -> int:
    """Return a free local port, a different one at each call.

    It is below the ephemeral range of outgoing connections, so it is still free when its server restarts.
    """
    while _PORTS:
        port = _PORTS.pop(secrets.randbelow(len(_PORTS)))  # drawn now, so that forked siblings choose different ones
        with contextlib.suppress(OSError), socket.socket() as probe:
            probe.bind(("127.0.0.1", port))
            return port
    raise RuntimeError("no free port is left")


def eventually(condition: Callable[[], object], timeout_s: float = 60.0, what: str = "") -> None:
    """Wait until ``condition()`` is true. Raises `AssertionError` after ``timeout_s`` seconds."""
    # The timeout should be generous, so that a busy machine fails no test.
    until = time.monotonic() + timeout_s
    while not condition():
        if time.monotonic() >= until:
            raise AssertionError(what or "the condition never came true")
        time.sleep(0.005)


class ServerProcess:
    """A server that a test starts as a child process."""

    patience_s = 60.0
    """How long the server may take to start."""
    apart = False
    """Whether to run the server in its own process group. Ctrl-C at the terminal then does not reach it, and the
    program that started it decides when it stops.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.port = free_port()
        self.process: subprocess.Popen[bytes] | None = None

    def argv(self) -> list[str]:
        """Return the command line that starts the server."""
        raise NotImplementedError

    def environment(self) -> dict[str, str]:
        """Return the environment variables that the server needs besides those of this process."""
        return {}

    def answers(self) -> bool:
        """Return whether the server accepts requests. May raise `OSError` while it is not listening."""
        raise NotImplementedError

    def start(self) -> None:
        """Start the server, and wait until it accepts requests."""
        for _ in range(5):
            self.launch()
            if self.comes_up():
                return
            self._end()
            # Another program may have taken the port, so choose another one.
            self.move()
        raise RuntimeError(f"{type(self).__name__} did not start: see {self.folder / 'log'}")

    def move(self) -> None:
        """Choose another port, on which the server listens after its next start."""
        self.port = free_port()

    def launch(self) -> None:
        """Start the server's process without waiting until it accepts requests."""
        self.process = self._spawn(self.argv())

    def run_program(self, command: list[str]) -> None:
        """Run a program in the server's folder, such as one that creates its data, and wait until it has ended."""
        if self._spawn(command).wait():
            raise RuntimeError(f"{command[0]} failed: see {self.folder / 'log'}")

    def _spawn(self, command: list[str]) -> subprocess.Popen[bytes]:
        with (self.folder / "log").open("ab") as log:
            return subprocess.Popen(
                command, cwd=self.folder, stdout=log, stderr=log, env={**os.environ, **self.environment()},
                process_group=0 if self.apart else None,
            )  # fmt: skip

    def comes_up(self) -> bool:
        """Wait until the server accepts requests. Return False if it ended or took too long."""
        assert self.process is not None
        until = time.monotonic() + self.patience_s
        while self.process.poll() is None and time.monotonic() < until:
            with contextlib.suppress(OSError):
                if self.answers():
                    return True
            time.sleep(0.01)
        return False

    def kill(self) -> None:
        """Kill the server at once (SIGKILL). Data that it has not written yet is lost."""
        self._end()

    def _end(self) -> None:
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            self.process = None

    def restart(self) -> None:
        """Kill the server and start it again with its saved data."""
        self.kill()
        self.start()

    def pause(self) -> None:
        """Pause the server's process (SIGSTOP). Its connections stay open."""
        assert self.process is not None
        self.process.send_signal(signal.SIGSTOP)

    def resume(self) -> None:
        """Let the paused server continue."""
        assert self.process is not None
        self.process.send_signal(signal.SIGCONT)

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if self.process is not None:
            self.resume()
            self.kill()
