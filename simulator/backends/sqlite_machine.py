"""The one machine on which all clients of the SQLite engine run: its file, lock files and datagram sockets.

The database is a real one, in memory. All processes share one connection to it, since a transaction runs within a
single step of the scheduler.
"""

import contextlib
import errno
import sqlite3
from collections import deque
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

from holdfast.engines.sqlite import liveness, signals
from holdfast.engines.sqlite.engine import SqliteEngine
from holdfast.engines.sqlite.file import PAGE_BYTES, prepare_tables
from holdfast.engines.sqlite.file_locks import NO_FILE, FileBusy
from holdfast.engines.sqlite.signals import SignalPort
from holdfast.engines.sqlite.system import OperatingSystem
from holdfast.errors import OutcomeUnknown, Unavailable

from ..environment import Environment
from ..scheduler import Process

PATH = Path("/simulated/holdfast.db")

SLOWEST = 10.0
"""The longest delay of a thread, in shortest ones. A longer delay is a fault, such as a pause."""


class Machine:
    """What the processes of a run share."""

    def __init__(self, environment: Environment) -> None:
        self.scheduler, self.random = environment.scheduler, environment.random
        (self.clock,) = environment.server_clocks
        self.shortest_s = environment.plan.base_s / 5
        self.db = sqlite3.connect(":memory:", isolation_level=None)
        self.db.execute(f"PRAGMA page_size = {PAGE_BYTES}")
        self.inode = 1
        self.noticed_loss = environment.breaches.noticed_loss
        self.boots = 0
        self.booted_at = 0.0
        self.opened_in: int | None = None
        """The boot in which a client last opened the file."""
        self.processes: dict[str, Process] = {}
        """All clients that were ever started, by inbox."""
        self.lock_files: dict[str, Process] = {}
        self.sockets: dict[str, Receiver] = {}
        self.writer: object = None
        """Whoever has the file's write lock."""
        self.wait_to_write: list[Callable[[], None]] = []
        self.began_at: float | None = None
        """When the running transaction got the write lock and read the clock, which may be long ago."""
        self.after_commit: list[Callable[[], None]] = []
        self.on_begin: Callable[[str], None] | None = None
        """A fault that strikes the next client to get the write lock."""
        self.on_send: Callable[[str], None] | None = None
        """A fault that strikes the next client that has committed, and is about to send its signals."""
        self.disk_errors = 0.0
        """The share of transactions that fail."""
        self.send_errors = 0.0
        """The share of datagrams that cannot be sent."""

    def engine(self, process: Process, inbox: str, namespace: str = "") -> SqliteEngine:
        """Return the production engine for a new process."""
        self.processes[inbox] = process
        engine = SqliteEngine(PATH, namespace)
        engine.system = System(self, process, inbox)
        engine.clock, engine.tokens_us = self.uptime, lambda: self.clock.wall() * 1e6
        return engine

    @property
    def boot_id(self) -> str:
        return f"boot {self.boots}"

    @property
    def is_in_use(self) -> bool:
        """Whether a client has opened the file since the last boot. Until then, its claims mean nothing."""
        return self.opened_in == self.boots

    def held_by(self, inbox: str) -> list[str]:
        """Return the addresses at which a client has claims that have not expired."""
        query = "SELECT DISTINCT turnstile FROM claim WHERE inbox = ? AND ends > ?"
        return [address for (address,) in self.db.execute(query, (inbox, self.uptime()))] if self.is_in_use else []

    def uptime(self) -> float:
        """Return the time since the last boot, as the running transaction sees it."""
        return (self.clock.now() if self.began_at is None else self.began_at) - self.booted_at

    def soon(self) -> float:
        """Return the time at which a thread that is runnable now will run."""
        return self.scheduler.now + self.shortest_s * min(SLOWEST, (1.0 - self.random.random()) ** -0.7)

    def unlock(self) -> None:
        """Give up the write lock. Those who wait for it try again, in no fixed order."""
        self.writer = None
        waiting, self.wait_to_write = self.wait_to_write, []
        for try_again in waiting:
            try_again()

    def has_living_client(self) -> bool:
        return any(map(self.is_alive, self.lock_files))

    def is_alive(self, inbox: str) -> bool:
        """Return whether the lock file of a client is locked, or missing."""
        process = self.lock_files.get(inbox)
        return process is None or not process.dead


class System(OperatingSystem):
    """The machine as one process sees it."""

    def __init__(self, machine: Machine, process: Process, inbox: str) -> None:
        super().__init__(PATH)
        self._machine, self._process, self._inbox = machine, process, inbox

    def boot_id(self) -> str:
        return self._machine.boot_id

    def new_inbox(self) -> str:
        return self._inbox

    def database(self, creates: bool) -> Any:
        return Connection(self._machine)

    def has_folder(self) -> bool:
        return True

    def show_alive(self, inbox: str) -> Any:
        return LockFile(self._machine, self._process, inbox)

    def liveness_check(self) -> Callable[[str], bool]:
        return self._machine.is_alive

    def clients(self) -> list[str]:
        return list(self._machine.lock_files)

    def dead_processes(self, among: list[str] | None) -> Iterator[str]:
        machine = self._machine
        if among is None:
            among = machine.random.sample(self.clients(), min(liveness.MAX_STALE_CHECKS, len(machine.lock_files)))
        for inbox in among:
            if not machine.is_alive(inbox):
                yield inbox
                del machine.lock_files[inbox]

    def signal_port(self, inbox: str) -> Port:
        return Port(self._machine, self._process, inbox)

    def remove_signal_port(self, inbox: str) -> None:
        self._machine.sockets.pop(inbox, None)

    def uninterrupted[T](self, function: Callable[[], T]) -> T:
        return function()


class Connection:
    """A client's connection. It never waits for the write lock: the link does that, in virtual time."""

    is_stand_in = is_used_by_this_thread = False

    def __init__(self, machine: Machine) -> None:
        self._machine = machine
        self.file = NO_FILE

    @property
    def is_open(self) -> bool:
        return self.file != NO_FILE

    def sync_log(self) -> None:
        """Do nothing, since a simulated power cut loses neither cells nor marks."""

    def run[T](self, work: Callable[[sqlite3.Connection], T], timeout_s: float) -> T:
        machine = self._machine
        db = machine.db
        if machine.writer is not None:
            raise FileBusy("another process is in a transaction")
        if self.file[1] != machine.inode:
            if self.is_open:
                machine.noticed_loss()
            prepare_tables(db, PATH, machine.boot_id, machine.uptime, machine.has_living_client)
            self.file, machine.opened_in = (1, machine.inode), machine.boots
        fails = machine.disk_errors and machine.random.random() < machine.disk_errors
        stage = machine.random.choice(("in the work", "before the commit", "after the commit")) if fails else None
        db.execute("BEGIN IMMEDIATE")
        try:
            result = work(db)
            if stage is None or stage == "after the commit":
                db.execute("COMMIT")
                for note in machine.after_commit:
                    note()
        finally:
            db.rollback()
        if stage is not None:
            raise (Unavailable if stage == "in the work" else OutcomeUnknown)(f"disk I/O error {stage}")
        return result

    def close(self, timeout_s: float) -> None:
        self.file = NO_FILE


class LockFile:
    """The file that a process keeps locked while it lives."""

    fd = -1

    def __init__(self, machine: Machine, process: Process, inbox: str) -> None:
        self._files, self._inbox = machine.lock_files, inbox
        self._files[inbox] = process

    @property
    def exists(self) -> bool:
        return self._inbox in self._files

    def close(self, *, remove: bool) -> None:
        if remove:
            self._files.pop(self._inbox, None)


class Receiver:
    """A bound datagram socket, with the kernel's short queue."""

    def __init__(self, machine: Machine, process: Process) -> None:
        self._machine, self.process = machine, process
        self._queue: deque[bytes] = deque()
        self._reader: Callable[[], object] | None = None
        self._woken = False

    def put(self, data: bytes) -> None:
        """Add a datagram. Raises `BlockingIOError` if the queue is full."""
        if len(self._queue) >= signals.FULL:
            raise BlockingIOError
        self._queue.append(data)
        self._wake()

    def read_by(self, reader: Callable[[], object] | None) -> None:
        """Call ``reader`` whenever there is something to read."""
        self._reader = reader
        self._wake()

    def _wake(self) -> None:
        if self._queue and self._reader is not None and not self._woken:
            self._woken = True
            self._machine.scheduler.at(self._machine.soon(), self.process, self._read)

    def _read(self, _: None) -> None:
        self._woken = False
        if self._reader is not None:
            self._reader()

    def recv(self, size: int) -> bytes:
        if not self._queue:
            raise BlockingIOError
        return self._queue.popleft()[:size]

    def shutdown(self, how: int) -> None:
        pass

    def close(self) -> None:
        pass


class Port(SignalPort):
    """Carries the datagrams of one client."""

    def __init__(self, machine: Machine, process: Process, inbox: str) -> None:
        super().__init__(inbox)
        self._machine, self._process = machine, process

    def bind(self) -> Any:
        receiver: Any = Receiver(self._machine, self._process)
        self.receiver = self._machine.sockets[self._inbox] = receiver
        return receiver

    @property
    def exists(self) -> bool:
        return self._inbox in self._machine.sockets

    def _send(self, inbox: str, data: bytes) -> None:
        machine = self._machine
        if machine.on_send is not None:
            machine.on_send(self._inbox)
        if self._process.backlog is not None:  # it was stopped just now
            machine.scheduler.at(machine.scheduler.now, self._process, self._send_late, (inbox, data))
            return
        if machine.send_errors and machine.random.random() < machine.send_errors:
            raise OSError(errno.EMFILE, "too many open files")
        receiver = machine.sockets.get(inbox)
        if receiver is None or receiver.process.dead:
            raise OSError(errno.ECONNREFUSED, "nobody receives there")
        receiver.put(data)

    def _send_late(self, datagram: tuple[str, bytes]) -> None:
        with contextlib.suppress(OSError):
            self._send(*datagram)

    def close(self) -> None:
        pass
