"""A real Redis server inside the simulation. It executes one request at a time, at the time that the caller names.

Each simulated server is one of its databases, so that one real server is enough for a process.
"""

import hashlib
import re
import shutil
import socket
import tempfile
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any

from holdfast._transport.redis.protocol import ErrorReply, ReplyParser, pack
from holdfast.lab.servers.redis import RedisServer
from holdfast.lab.servers.server import find_program

from ..clocks import EPOCH_S
from .virtual_clock import VirtualClock, compiler, one_per_process

DATABASES = 32

type Published = list[tuple[bytes, bytes]]
"""The messages that commands published, each as its channel and its text."""

_LAST_CHANNEL = b"end"
instruments: list[Callable[[bytes], bytes]] = []
"""The functions that add probes to the scripts of clients, while the reach is measured."""

_LAST_MESSAGE = pack("PUBLISH", _LAST_CHANNEL, "")
_SCRIPT_CALL = re.compile(rb"\$7\r\nEVALSHA\r\n\$40\r\n(\w{40})\r\n|\$4\r\nEVAL\r\n\$(\d+)\r\n")
_NO_SCRIPT = b"0" * 40

# The real server has one subscriber, to all channels. So the scripts' count of subscribers reads a set instead.
_COUNT = b"redis.pcall('PUBLISH', channel, '')"
_SIMULATED_COUNT = b"(1 - redis.call('SISMEMBER', 'absent', channel))"

_COPY = """
redis.call('SELECT', ARGV[2])
for _, key in ipairs(redis.call('KEYS', '*')) do redis.call('DEL', key) end
redis.call('SELECT', ARGV[1])
for _, key in ipairs(redis.call('KEYS', ARGV[3])) do redis.call('COPY', key, key, 'DB', ARGV[2]) end
"""


def require() -> None:
    """Raise `NotInstalled` unless this machine can run the server."""
    find_program("redis", "redis-server", "valkey-server", package="redis-server")
    compiler()


def edited(source: bytes, constants: Mapping[str, float]) -> bytes:
    """Return a script as a run executes it: each ``local NAME = number`` has the value that the run drew."""
    for name, value in constants.items():
        source = re.sub(rb"(?m)^(local %b = '?)\d+" % name.encode(), rb"\g<1>%a" % value, source)
    return source.replace(_COUNT, _SIMULATED_COUNT)


class RealRedis(RedisServer):
    """The real server of this process."""

    apart = True

    def __init__(self) -> None:
        folder = Path(tempfile.mkdtemp(prefix="holdfast-sim-"))
        super().__init__(folder, "--unixsocket", str(folder / "socket"), "--databases", str(DATABASES))
        # The allocator's thread sleeps until a time of the virtual clock. That time has passed, so it would spin.
        self.arguments += ("--jemalloc-bg-thread", "no", "--enable-debug-command", "local")
        self._clock = VirtualClock(folder)
        self._loaded: dict[bytes, bytes] = {}
        self._parser = ReplyParser()
        self.start()
        self._commands, self._messages = self._connect(), self._connect()
        self._messages.sendall(pack("PSUBSCRIBE", "*"))
        self._receive(self._messages)
        # Redis deletes expired keys on a timer in real time, which would make runs differ. Now they go when touched.
        self.command_on(0, "DEBUG", "SET-ACTIVE-EXPIRE", "0")

    def answers(self) -> bool:
        """Return whether this server is up. Another process's may answer on the port, but not in this folder."""
        return (self.folder / "socket").exists() and super().answers()

    def environment(self) -> dict[str, str]:
        return self._clock.environment

    def _connect(self) -> socket.socket:
        connection = socket.socket(socket.AF_UNIX)
        connection.settimeout(self.patience_s)
        connection.connect(str(self.folder / "socket"))
        return connection

    def _receive(self, connection: socket.socket) -> list[Any]:
        data = connection.recv(1 << 16)
        if not data:
            raise ConnectionError(f"the simulator's Redis server has ended: {(self.folder / 'log').read_text()}")
        return self._parser.feed(data)

    def execute(self, database: int, unix_s: float, payload: bytes, count: int) -> tuple[list[Any], Published]:
        """Execute the ``count`` commands in ``payload`` at the time ``unix_s``. Return their replies and messages."""
        self._clock.set(unix_s)
        self._commands.sendall(pack("SELECT", str(database)) + payload + _LAST_MESSAGE)
        replies: list[Any] = []
        messages: list[Any] = []
        while len(replies) < count + 2:
            replies += self._receive(self._commands)
        while not messages or messages[-1][2] != _LAST_CHANNEL:
            messages += self._receive(self._messages)
        return replies[1:-1], [(channel, text) for _, _, channel, text in messages[:-1]]

    def command_on(self, database: int, *words: str | bytes, unix_s: float = EPOCH_S) -> Any:
        """Execute a command of the simulator itself, which must succeed, and return its reply."""
        (reply,), _ = self.execute(database, unix_s, pack(*words), 1)
        if isinstance(reply, ErrorReply):
            raise RuntimeError(f"the simulator's Redis server refused {words[0]!r}: {reply.text}")
        return reply

    def load(self, source: bytes) -> bytes:
        """Load a script, unless that has been done, and return its hash."""
        if source not in self._loaded:
            self._loaded[source] = self.command_on(0, "SCRIPT", "LOAD", source)
        return self._loaded[source]

    def close(self) -> None:
        """Stop the server, and delete its files."""
        self._commands.close()
        self._messages.close()
        self.kill()
        shutil.rmtree(self.folder)


real_redis = one_per_process(RealRedis)


class Database:
    """The data and the script cache of one simulated Redis server, whose wall clock is ``wall``. Both begin empty.

    ``constants`` are the values that the run drew for constants of the scripts. A request takes ``request_s``.
    """

    is_measured = True
    """Whether the scripts that run here count towards the reach. Those that only checks run do not."""

    def __init__(
        self, number: int, wall: Callable[[], float], constants: Mapping[str, float], request_s: float = 2e-6
    ) -> None:
        self._real = real_redis()
        self._number = number
        self._wall, self._request_s = wall, request_s
        self._read_s = self._shown_s = 0.0
        self._constants = constants
        self._scripts: dict[bytes, bytes] = {}  # the hash by which clients call a script, and that of its edited text
        self.absent: list[str] = []
        """The channels on which scripts count no subscriber. Messages to them are published all the same."""
        self.forget()

    def execute(self, payload: bytes, count: int) -> tuple[list[Any], Published]:
        """Execute the ``count`` commands that a client sent. Return their replies and messages."""
        # Requests that have piled up during a halt must not see a clock that stands still.
        before_s, self._read_s = self._read_s, self._wall()
        self._shown_s = self._read_s if self._read_s < before_s else max(self._read_s, self._shown_s + self._request_s)
        payload = self._with_edited_scripts(payload)
        if not self.absent:
            return self._real.execute(self._number, self._shown_s, payload, count)
        payload = pack("SADD", "absent", *self.absent) + payload + pack("DEL", "absent")
        replies, published = self._real.execute(self._number, self._shown_s, payload, count + 2)
        return replies[1:-1], published

    def _with_edited_scripts(self, payload: bytes) -> bytes:
        parts: list[bytes] = []
        at = 0
        while call := _SCRIPT_CALL.search(payload, at):
            parts.append(payload[at : call.start()])
            at, sha = call.end(), call[1]
            if sha is None:
                source = payload[at : at + int(call[2])]
                at += len(source) + 2
                sha = hashlib.sha1(source, usedforsecurity=False).hexdigest().encode()
                if sha not in self._scripts:
                    for instrument in instruments if self.is_measured else ():
                        source = instrument(source)
                    self._scripts[sha] = self._real.load(self._edited(source))
            parts.append(b"$7\r\nEVALSHA\r\n$40\r\n%b\r\n" % self._scripts.get(sha, _NO_SCRIPT))
        return b"".join(parts) + payload[at:]

    def _edited(self, source: bytes) -> bytes:
        return edited(source, self._constants)

    def restart(self) -> None:
        """Empty the script cache."""
        self._scripts.clear()

    def keys_matching(self, pattern: str) -> list[str]:
        found: list[bytes] = self._real.command_on(self._number, "KEYS", pattern, unix_s=self._wall())
        return [key.decode() for key in found]

    def forget(self) -> None:
        """Delete all keys."""
        self._real.command_on(self._number, "FLUSHDB")

    def copy_to(self, other: Database, pattern: str = "*") -> None:
        """Replace the keys of ``other`` by those of this database that match ``pattern``."""
        numbers = str(self._number), str(other._number)
        self._real.command_on(
            0, "EVALSHA", self._real.load(_COPY.encode()), "0", *numbers, pattern, unix_s=self._wall()
        )
