"""A copy of the checkout, in which files can be changed and tests run. The checkout itself is never written to."""

import contextlib
import json
import os
import select
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Generator, Mapping, Sequence
from pathlib import Path

CHANNEL = "HOLDFAST_CHANNEL"
"""The environment variable with the descriptor on which `forking_plugin` gets its trials."""

_COPIED = (
    "src",
    "tests",
    "simulator",
    "tools",
    "bench",
    "examples",
    "docs",
    "evidence",
    "pyproject.toml",
    "README.md",
    "ARCHITECTURE.md",
)
_GRACE_S = 10.0
_LOOK_S = 0.5


class Workspace:
    """A copy of the checkout ``root`` in ``folder``."""

    def __init__(self, root: Path, folder: Path) -> None:
        self.folder = folder
        self.log = folder / "pytest.log"
        self._originals: dict[str, str] = {}
        self._running: subprocess.Popen[bytes] | None = None
        self._collector: tuple[subprocess.Popen[bytes], socket.socket] | None = None
        self._is_stopped = False
        folder.mkdir(parents=True)
        for name in filter(lambda name: (root / name).exists(), _COPIED):
            # With their times, the compiled files stay valid.
            (shutil.copytree if (root / name).is_dir() else shutil.copy2)(root / name, folder / name)
        # Tests read earlier releases from git's history.
        (folder / ".git").symlink_to((root / ".git").absolute())

    @contextlib.contextmanager
    def changed(self, sources: Mapping[str, bytes]) -> Generator[None]:
        """Give files other contents for the length of the block."""
        self._originals = {path: (self.folder / path).read_bytes().decode() for path in sources}
        try:
            for path, source in sources.items():
                _rewrite(self.folder / path, source)
            yield
        finally:
            for path, original in self._originals.items():
                _rewrite(self.folder / path, original.encode())
            self._originals = {}

    def pytest(self, arguments: Sequence[str], variables: Mapping[str, str], timeout_s: float | None = None) -> int:
        """Run pytest on the copy's package, and return its exit code. After the timeout, it is ended."""
        self._running = process = self._start(arguments, variables, self.log)
        try:
            with contextlib.suppress(subprocess.TimeoutExpired):
                process.wait(timeout_s)
        finally:
            _end(process)
        self._check_running()
        return process.returncode

    def collect(self, arguments: Sequence[str], variables: Mapping[str, str]) -> None:
        """Start the pytest that `fork` uses, unless it runs, and wait until it has imported the unchanged files."""
        if self._collector is None:
            ours, theirs = socket.socketpair()
            with theirs:
                arguments = [*arguments, "-p", "tools.mutants.forking_plugin", f"--basetemp={self.folder}-tmp"]
                variables = {**variables, CHANNEL: str(theirs.fileno())}
                self._collector = self._start(arguments, variables, self.folder / "forks.log", theirs.fileno()), ours
            if self.fork(lambda: False):  # a trial without tests
                raise self._failure()

    def fork(self, is_overdue: Callable[[], bool]) -> int:
        """Run a trial in a fork that has the code of the `changed` files, and return its exit code."""
        assert self._collector is not None
        channel = self._collector[1]
        channel.sendall(json.dumps(self._originals).encode() + b"\n")
        child = self._read_number(channel)
        interrupted_at = None
        while not select.select([channel], [], [], _LOOK_S)[0]:
            if interrupted_at is None and (self._is_stopped or is_overdue()):
                interrupted_at = time.monotonic()
                _signal_group(child, signal.SIGINT)  # so that pytest stops its servers
            elif interrupted_at is not None and time.monotonic() > interrupted_at + _GRACE_S:
                _signal_group(child, signal.SIGKILL)
        _signal_group(child, signal.SIGKILL)
        self._check_running()
        return self._read_number(channel)

    def stop(self) -> None:
        """End the trial that runs here, from another thread."""
        self._is_stopped = True
        if self._running is not None:
            _end(self._running)

    def close(self) -> None:
        """End the pytest of `collect`, once no trial runs."""
        if self._collector is not None:
            process, channel = self._collector
            channel.close()
            _end(process)

    def _read_number(self, channel: socket.socket) -> int:
        with channel.makefile("rb", buffering=0) as lines:
            if line := lines.readline():
                return int(line)
        raise self._failure()

    def _failure(self) -> RuntimeError:
        return RuntimeError(f"pytest cannot serve trials:\n{(self.folder / 'forks.log').read_text()[-2000:]}")

    def _check_running(self) -> None:
        if self._is_stopped:  # the failure of an interrupted test is no verdict
            raise KeyboardInterrupt

    def _start(
        self, arguments: Sequence[str], variables: Mapping[str, str], log: Path, *descriptors: int
    ) -> subprocess.Popen[bytes]:
        self._check_running()
        environment = {**os.environ, **variables, "PYTHONPATH": str(self.folder / "src")}
        for name in ("PYTHONDONTWRITEBYTECODE", "PYTEST_ADDOPTS"):
            environment.pop(name, None)
        command = [sys.executable, "-m", "pytest", "-q", "-p", "no:cacheprovider", *arguments]
        with log.open("wb") as output:
            return subprocess.Popen(
                command, cwd=self.folder, env=environment, stdin=subprocess.DEVNULL, stdout=output, stderr=output,
                start_new_session=True, pass_fds=descriptors,
            )  # fmt: skip


def _rewrite(file: Path, data: bytes) -> None:
    file.write_bytes(data)
    # Python would take a compiled file of the same second and size for current.
    for compiled in file.parent.glob(f"__pycache__/{file.stem}.*"):
        compiled.unlink()


def _signal_group(leader: int, number: signal.Signals) -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(leader, number)


def _end(process: subprocess.Popen[bytes]) -> None:
    """Interrupt pytest, so that it stops its servers. Then kill what is left of its process group."""
    if process.poll() is None:
        process.send_signal(signal.SIGINT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(_GRACE_S)
    _signal_group(process.pid, signal.SIGKILL)
    process.wait()
