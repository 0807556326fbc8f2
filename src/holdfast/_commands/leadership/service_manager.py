"""systemd's sd_notify protocol, which `lead` hears from its command and speaks to its service manager.

A message has lines of KEY=VALUE. It comes as a datagram, or through the descriptor HOLDFAST_READY_FD.
"""

import contextlib
import math
import os
import shutil
import socket
import tempfile
import threading
import time
from collections.abc import Callable, Generator, Iterator
from typing import Any

from ..._printable import printable
from .state_file import BEAT_S, StateFile

MESSAGE_BYTES = 8192
AT_ONCE = 64
"""How many messages are read in one go, so that a flood cannot keep this process from its other work."""

OURS = ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID")
"""The variables that systemd sets for `lead` itself, which the command must not get."""


class NotifySocket:
    """The receiver of the command's messages. The command needs ``environment`` and the descriptors ``inherits``.

    Create it early, so that its pipe gets a descriptor below 10. Some shells cannot write to higher ones.
    """

    def __init__(self) -> None:
        self._reader, self._writer = os.pipe()
        os.set_blocking(self._reader, False)
        self._partial_line = b""
        self._socket: socket.socket | None = None
        self._folder = ""
        self.inherits = (self._writer,)
        self.environment = {"HOLDFAST_READY_FD": str(self._writer)}
        with contextlib.suppress(OSError):
            # In a read-only container this fails, and only the pipe is left.
            self._folder = tempfile.mkdtemp(prefix="holdfast-")
            path = os.path.join(self._folder, "notify")
            self._socket = socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM)
            self._socket.setblocking(False)
            self._socket.bind(path)
            self.environment["NOTIFY_SOCKET"] = path

    @property
    def files(self) -> list[int]:
        """The file descriptors that become readable when a message arrives."""
        return [self._reader] if self._socket is None else [self._reader, self._socket.fileno()]

    def read(self) -> list[tuple[str, str]]:
        """Return the (key, value) pairs that have arrived since the last call."""
        return [_assignment(line) for message in self._messages() for line in message.split(b"\n") if b"=" in line]

    def _messages(self) -> Iterator[bytes]:
        """Yield the datagrams, and then the pipe's whole lines. Reading an empty source raises `OSError`."""
        if self._socket is not None:
            with contextlib.suppress(OSError):
                for _ in range(AT_ONCE):
                    yield self._socket.recv(MESSAGE_BYTES)
        with contextlib.suppress(OSError):
            data = self._partial_line + os.read(self._reader, MESSAGE_BYTES)
            whole_lines, _, rest = data.rpartition(b"\n")
            self._partial_line = rest[-MESSAGE_BYTES:]
            yield whole_lines

    def clear(self) -> None:
        """Discard what an earlier run of the command has sent."""
        for _ in range(AT_ONCE):
            if not list(self._messages()):
                break
        self._partial_line = b""

    def close(self) -> None:
        os.close(self._reader)
        os.close(self._writer)
        if self._socket is not None:
            self._socket.close()
        if self._folder:
            shutil.rmtree(self._folder, ignore_errors=True)


def _assignment(line: bytes) -> tuple[str, str]:
    key, _, value = line.decode(errors="replace").partition("=")
    return key.strip(), value.strip()


class ServiceManager:
    """The reporter of this process's status to the service manager and the state file, where they exist."""

    def __init__(self, state: StateFile | None = None) -> None:
        self._state = state
        self._address = os.environ.get("NOTIFY_SOCKET", "")
        if self._address.startswith("@"):
            self._address = "\0" + self._address[1:]

    def tell(self, *assignments: str, **state: Any) -> None:
        """Send ``assignments`` to the service manager, and write ``state`` to the state file."""
        if self._state is not None:
            self._state.say(**state)
        if "status" in state:
            assignments += (f"STATUS={state['status']}",)
        if not self._address or not assignments:
            return
        with contextlib.suppress(OSError), socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as sender:
            sender.setblocking(False)
            sender.sendto("\n".join(map(printable, assignments)).encode(), self._address)

    def reloading(self) -> None:
        self.tell("RELOADING=1", f"MONOTONIC_USEC={time.monotonic_ns() // 1000}")

    @property
    def watchdog_s(self) -> float | None:
        """The longest pause that systemd allows between two WATCHDOG=1, or None without a watchdog."""
        if os.environ.get("WATCHDOG_PID", str(os.getpid())) != str(os.getpid()):
            return None
        microseconds = os.environ.get("WATCHDOG_USEC", "")
        return int(microseconds) / 1e6 if microseconds.isdigit() and int(microseconds) else None

    @contextlib.contextmanager
    def pinged_while(self, is_well: Callable[[], bool]) -> Generator[None]:
        """Send WATCHDOG=1 regularly in this block, whenever ``is_well()``."""
        every_s = (self.watchdog_s or math.inf) / 3
        if self._state is not None:
            every_s = min(every_s, BEAT_S)  # each ping also rewrites the state file
        done = threading.Event()
        if every_s < math.inf:
            threading.Thread(target=self._ping, args=(every_s, is_well, done), daemon=True).start()
        try:
            yield
        finally:
            done.set()

    def _ping(self, every_s: float, is_well: Callable[[], bool], done: threading.Event) -> None:
        while not done.wait(every_s):
            if is_well():
                self.tell("WATCHDOG=1")
