"""Signals between processes of one machine. Each process receives them on a datagram socket of its own.

Sending never blocks. If the receiver's queue is full, the signal is lost. The receiver notices that its queue was full,
and then looks up the state of all its claims.
"""

import contextlib
import errno
import importlib
import os
import socket
import sys
import weakref
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import override

from ..._util import descriptors, forks
from ..._util.private_files import give_to_owner
from ...errors import Misuse
from ...model import Signal

SUFFIX = ".s"
UNIX = os.name == "posix"
"""Whether to use Unix sockets. Otherwise UDP on the loopback interface is used.

Any program can send to a UDP port. So the receiver writes a random key to a file beside the database, and ignores
datagrams that do not start with this key.
"""

PATH_BYTES = 100  # a Unix socket path of this length is allowed on every operating system
PER_DATAGRAM = 64
# This character separates the fields in a datagram. It is sent as the byte 0xFF, which never occurs in UTF-8 text.
SEPARATOR = "\udcff"
FULL = 8
"""A receiver that finds this many datagrams waiting assumes that some were lost. Linux queues only 10 or 11."""

DATAGRAM_BYTES = 1 << 16
"""More than any datagram has."""

PEERS = 64
"""The most connected sockets to keep, one for each receiver. Each saves the kernel a path lookup per signal."""

WAKE = b"."
"""A datagram that only wakes the reader. An empty one would look like a closed socket."""

_NO_RECEIVER = (errno.ENOENT, errno.ECONNREFUSED)


def _is_full(error: OSError) -> bool:
    """Return whether a send has failed because the receiver's queue is full. macOS reports that as ENOBUFS."""
    return isinstance(error, BlockingIOError) or error.errno == errno.ENOBUFS


class SignalPort(ABC):
    """Turns one client's signals into datagrams and back. A subclass carries the datagrams."""

    def __init__(self, inbox: str) -> None:
        self._inbox = inbox
        self._key = b""
        self.receiver: socket.socket | None = None

    @abstractmethod
    def bind(self) -> socket.socket:
        """Create and return the socket on which this process receives."""

    @property
    @abstractmethod
    def exists(self) -> bool:
        """Whether other processes can still find the socket on which this one receives."""

    @abstractmethod
    def _send(self, inbox: str, data: bytes) -> None:
        """Send one datagram without blocking, or raise the `OSError` of a datagram socket."""

    @abstractmethod
    def close(self) -> None:
        """Close the sockets for sending. The receiving socket is closed by the thread that reads it."""

    def send(self, inbox: str, signals: Sequence[Signal]) -> bool:
        """Send signals to another process. Return False if it has ended."""
        for start in range(0, len(signals), PER_DATAGRAM):
            text = SEPARATOR.join([part for signal in signals[start : start + PER_DATAGRAM] for part in signal])
            try:
                self._send(inbox, text.encode(errors="surrogateescape"))
            except OSError as error:
                if _is_full(error):
                    # The datagram is lost, but the receiver notices that its queue was full.
                    return True
                if error.errno in _NO_RECEIVER:
                    return False
                raise
        return True

    def wake(self) -> None:
        """Wake the background thread that reads this socket."""
        with contextlib.suppress(OSError):
            self._send(self._inbox, WAKE)

    def read(self, data: bytes) -> list[Signal]:
        """Return the signals in a datagram."""
        if not data.startswith(self._key):
            return []
        parts = iter(data[len(self._key) :].decode(errors="surrogateescape").split(SEPARATOR))
        return list(map(Signal, parts, parts, strict=False))


class SignalSocket(SignalPort):
    """A client's sockets for signals. It receives on one in ``folder`` that is named after ``inbox``."""

    def __init__(self, folder: Path, inbox: str, mode: int) -> None:
        super().__init__(inbox)
        self._folder = folder
        self._mode = mode
        self._unix = UNIX
        self._short = folder if not self._unix else _short_path(folder, len(inbox) + len(SUFFIX) + 1)
        # A Unix socket is connected to one receiver, and is made with the first signal to that receiver.
        self._sender = None if self._unix else self._socket()
        self._peers: dict[str, socket.socket] = {}
        self._closed = False
        self._when_collected(_close_all, self._peers)
        if self._sender is not None:
            self._when_collected(self._sender.close)
        _sockets.add(self)

    def _when_collected(self, close: Callable[..., None], *args: object) -> None:
        """Call ``close`` if this object is collected, since nothing closes a link whose event loop has ended."""
        # `__del__` would not do: in a reference cycle, a socket may be finalized first, and warn that it is open.
        weakref.finalize(self, close, *args).atexit = False

    def _socket(self) -> socket.socket:
        made = socket.socket(socket.AF_UNIX if self._unix else socket.AF_INET, socket.SOCK_DGRAM)
        made.setblocking(False)
        if sys.platform == "darwin":
            # By default, a datagram has at most 2 KiB there, and a queue of 4 KiB can be full with fewer than `FULL`.
            with contextlib.suppress(OSError):
                made.setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, DATAGRAM_BYTES)
                made.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, FULL * DATAGRAM_BYTES)
        descriptors.watch_socket(made)
        return made

    @override
    def bind(self) -> socket.socket:
        receiver = self._socket()
        try:
            self._bind(receiver)
        except BaseException:
            receiver.close()
            raise
        self._when_collected(receiver.close)
        self.receiver = receiver
        return receiver

    def _bind(self, receiver: socket.socket) -> None:
        if self._unix:
            address = self._address(self._inbox)
            with contextlib.suppress(FileNotFoundError):
                os.unlink(address)
            receiver.bind(address)
            give_to_owner(address, self._folder)
            os.chmod(address, self._mode)
        else:
            self._key = os.urandom(16)
            receiver.bind(("127.0.0.1", 0))
            path = self._folder / (self._inbox + SUFFIX)
            new = path.with_suffix(".new")
            new.write_bytes(receiver.getsockname()[1].to_bytes(2, "big") + self._key)
            new.replace(path)

    @property
    @override
    def exists(self) -> bool:
        return (self._folder / (self._inbox + SUFFIX)).exists()

    @override
    def _send(self, inbox: str, data: bytes) -> None:
        if self._sender is not None:
            address = (self._folder / (inbox + SUFFIX)).read_bytes()
            port = int.from_bytes(address[:2], "big")
            key = address[2:]
            try:
                self._sender.sendto(key + data, ("127.0.0.1", port))
            except ConnectionResetError:
                # Windows may report here that an earlier datagram, to any process, found no receiver.
                with self._socket() as sender:
                    sender.sendto(key + data, ("127.0.0.1", port))
            return
        peer = self._peers.get(inbox)
        if peer is not None:
            try:
                peer.send(data)
                return
            except OSError as error:
                if _is_full(error):
                    raise
                self._disconnect(inbox)  # the receiving process has ended, or has replaced its socket
        peer = self._socket()
        try:
            peer.connect(self._address(inbox))
            peer.send(data)
        except BaseException:
            peer.close()
            raise
        while len(self._peers) >= PEERS:
            self._disconnect(next(iter(self._peers), ""))
        # Another thread may have connected to the same process meanwhile, or may have closed the other sockets.
        if self._peers.setdefault(inbox, peer) is not peer:
            peer.close()
        if self._closed:
            self._disconnect(inbox)

    def _disconnect(self, inbox: str) -> None:
        peer = self._peers.pop(inbox, None)
        if peer is not None:
            peer.close()

    @override
    def close(self) -> None:
        self._closed = True
        if self._sender is not None:
            self._sender.close()
        for inbox in list(self._peers):
            self._disconnect(inbox)

    def close_in_child(self) -> None:
        """Close all sockets that a forked child process inherited."""
        self.close()
        if self.receiver is not None:
            self.receiver.close()

    def _address(self, inbox: str) -> str:
        if self._short != self._folder and not os.path.islink(self._short):
            # macOS deletes temporary files after a few days. Without the symlink, all receivers would seem to be gone.
            with contextlib.suppress(Misuse):
                self._short = _short_path(self._folder, len(inbox) + len(SUFFIX) + 1)
        return f"{self._short}/{inbox}{SUFFIX}"


def _close_all(peers: dict[str, socket.socket]) -> None:
    for peer in peers.values():
        peer.close()


def remove(folder: Path, inbox: str) -> None:
    """Delete the socket of a process that has ended."""
    with contextlib.suppress(OSError):
        (folder / (inbox + SUFFIX)).unlink(missing_ok=True)


def prepare(folder: Path) -> None:
    """Import what only a long path needs. `Engine.blocking_link` says why that cannot wait until the first use."""
    if len(os.fsencode(folder)) + 32 > PATH_BYTES:  # more than the name of a socket
        for module in ("hashlib", "tempfile"):
            with forks.importing():
                importlib.import_module(module)


def _short_path(folder: Path, extra: int) -> Path:
    """Return ``folder``, or a symlink to it in a temporary folder if ``extra`` more bytes would make it too long for a
    Unix socket address.
    """
    if len(os.fsencode(folder)) + extra <= PATH_BYTES:
        return folder
    import hashlib  # `prepare` has loaded both
    import tempfile

    user = os.geteuid()  # type: ignore[attr-defined,unused-ignore]
    for base in dict.fromkeys([tempfile.gettempdir(), "/tmp"]):
        links = Path(base) / f"holdfast-{user}"
        link = links / hashlib.blake2b(os.fsencode(folder), digest_size=8).hexdigest()
        if len(os.fsencode(link)) + extra > PATH_BYTES:
            continue
        with contextlib.suppress(OSError):
            links.mkdir(mode=0o700, exist_ok=True)
            found = links.lstat()
            if found.st_uid != user or found.st_mode & 0o077:
                # Skip a folder that is not private to this user, because another user could replace its symlinks.
                continue
            with contextlib.suppress(FileExistsError):
                link.symlink_to(folder)
            return link
    raise Misuse(
        f"the path {folder} is too long for a socket, and no temporary folder with a shorter path can be used: set "
        "TMPDIR to a short path"
    )


_sockets: weakref.WeakSet[SignalSocket] = weakref.WeakSet()


def _after_fork() -> None:
    for signal_socket in list(_sockets):
        signal_socket.close_in_child()


forks.in_child(_after_fork)
