"""The program's side: starts and stops the helper process, and writes the leases into the shared table."""

import contextlib
import functools
import itertools
import json
import os
import signal
import socket
import sys
import threading
import weakref
from collections import deque

from .._util import clock, descriptors
from .._util.messages import get_logger
from .._util.secret_url import FileUrl
from ..core import claim_layers
from ..core.claim_state import ClaimState
from .shared_table import ROWS, TABLE_FD, SharedTable, TableHeader, TableLease

log = get_logger("holdfast.renewer")

CHECKS = 6
"""How many times per shortest TTL the helper reads the table, so that it sees a new lease before that is due."""

STARTS = 5
IN_S = 60.0
"""The helper is started at most ``STARTS`` times within ``IN_S``, in case it keeps crashing."""

_NO_SIGNAL = getattr(socket, "MSG_NOSIGNAL", 0) | getattr(socket, "MSG_DONTWAIT", 0)


class RenewerProcess:
    """A second process that renews the leases of one client. It is started when the client has its first lease."""

    def __init__(self, url: str, namespace: str, identity: str, hang_s: float) -> None:
        self._settings = {"url": url, "namespace": namespace, "identity": identity, "hang_s": hang_s}
        if isinstance(url, FileUrl):
            self._settings["url_file"] = url.path
        self._lock = threading.RLock()  # reentrant, because a signal handler may release a lease at any moment
        self._table: SharedTable | None = None
        self._child: _Child | None = None
        self._starts: deque[float] = deque(maxlen=STARTS)
        self._dismissed = False
        self._numbers = itertools.count(1)
        # The row and the number of each claim. Numbers are never reused.
        self._rows: dict[str, tuple[int, int]] = {}
        self._free: list[int] = []  # the rows below `_used` that have been erased
        self._used = 0
        self._warned_full = False
        self._check_s = float("inf")

    def add(self, claim_state: ClaimState) -> None:
        """Write a lease into the table, and start the helper if it is not running."""
        with self._lock:
            if claim_state.ended or self._dismissed or not self._make_table():
                return
            # The lease may still have a row.
            self.drop(claim_state)
            table = self._table
            assert table is not None
            row = self._take_row()
            if row is None:
                return
            number = next(self._numbers)
            table.write(row, _table_lease(number, claim_state))
            self._rows[claim_state.claim.id] = row, number
            claim_layers.renew_also_by(claim_state, functools.partial(table.renewed_until, row, number))
            check_s = claim_state.claim.ttl_s / CHECKS
            must_check_sooner = check_s < self._check_s
            self._check_s = min(check_s, self._check_s)
            self._write_header(table)
            if must_check_sooner and self._child is not None:
                self._child.wake()

    def _take_row(self) -> int | None:
        """Return a free row of the table. If the table is full, return None, and log that the first time."""
        row = self._free.pop() if self._free else self._used
        if row < ROWS:
            self._used = max(self._used, row + 1)
            return row
        if not self._warned_full:
            log.warning(
                "this client holds more than %d leases, the limit of the background process that "
                "renews them if this program stalls: the rest may expire during a stall",
                ROWS,
            )
            self._warned_full = True
        return None

    def update(self, claim_state: ClaimState) -> None:
        """Write a lease's new deadline."""
        with self._lock:
            if self._table is not None and (known := self._rows.get(claim_state.claim.id)):
                row, number = known
                self._table.write(row, _table_lease(number, claim_state))

    def drop(self, claim_state: ClaimState) -> None:
        """Stop the helper's renewals of a lease."""
        with self._lock:
            if self._table is not None and (known := self._rows.pop(claim_state.claim.id, None)):
                row, _ = known
                self._table.erase(row)
                self._free.append(row)

    def beat(self) -> None:
        """Show the helper that the program does not hang. Restart the helper if it has exited."""
        with self._lock:
            if self._table is not None and not self._dismissed:
                self._write_header(self._table)
                if self._rows:
                    self._make_table()

    def _write_header(self, table: SharedTable) -> None:
        table.write_header(TableHeader(clock.now(), self._used, self._check_s))

    def _make_table(self) -> bool:
        """Create the table and start the helper, where needed. Return whether there is a table. Errors are logged."""
        try:
            descriptors.check()
            if self._table is None:
                self._table = SharedTable.make()
                descriptors.watch(self, RenewerProcess._let_go)
            if self._child is not None and self._child.code is not None:
                error = self._table.read_error()
                log.warning(
                    "the renewer process ended (%s)%s; starting a new one to renew this client's leases",
                    self._child.code,
                    error and f": {error}",
                )
                self._child = None
            if self._child is None:
                self._start(self._table)
        except OSError as error:
            log.warning(
                "the renewer process (a helper that renews this client's leases) could not be started: %s", error
            )
        return self._table is not None

    def _let_go(self) -> None:
        """Forget the table, whose descriptor other code has closed. The next lease gets a new table and process."""
        table, self._table = self._table, None
        if table is not None:
            table.fd = -1
        self._rows = {}
        self._free = []
        self._used = 0

    def _start(self, table: SharedTable) -> None:
        now = clock.now()
        if len(self._starts) == STARTS and now - self._starts[0] < IN_S:
            return
        self._starts.append(now)
        self._write_header(table)
        self._child = _Child(table, {**self._settings, "program": os.getpid()})

    def dismiss(self) -> None:
        """Ask the helper to exit."""
        with self._lock:
            self._dismissed = True
            if self._child is not None:
                self._child.close()

    def has_ended(self, *, kill: bool) -> bool:
        """Return whether the helper has exited. If not, and with ``kill``, kill it: a later call confirms its end."""
        with self._lock:
            if self._child is not None:
                if self._child.code is None:
                    if kill:
                        self._child.kill()
                    return False
                self._child = None
            if self._table is not None:
                self._table.close()
                self._table = None
            self._rows.clear()
            return True

    def abandon(self) -> None:
        """In a forked child, close the inherited handles. The helper keeps working for the parent."""
        child, self._child = self._child, None
        table, self._table = self._table, None
        self._dismissed = True
        if child is not None:
            child.abandon()
        if table is not None:
            table.close()


class _Child:
    """A running helper, and the socket to it. It is a new interpreter, since a forked child forgets all leases."""

    def __init__(self, table: SharedTable, settings: dict[str, object]) -> None:
        self._code: int | None = None
        ours, theirs = socket.socketpair()
        with theirs:
            self._socket = ours
            descriptors.watch_socket(ours)
            try:
                self._pid = os.posix_spawn(
                    python := _python(),
                    [python, "-P", "-m", "holdfast._renewer_process"],
                    {**os.environ, "PYTHONPATH": os.pathsep.join(path or os.getcwd() for path in sys.path)},
                    file_actions=[
                        (os.POSIX_SPAWN_DUP2, theirs.fileno(), 0),
                        (os.POSIX_SPAWN_OPEN, 1, os.devnull, os.O_WRONLY, 0),
                        (os.POSIX_SPAWN_DUP2, 1, 2),
                        (os.POSIX_SPAWN_DUP2, table.fd, TABLE_FD),
                    ],
                    # In a process group of its own, the renewer process gets no Ctrl-C from the terminal.
                    setpgroup=0,
                )
                ours.sendall(json.dumps(settings).encode() + b"\n")
            except BaseException:
                ours.close()
                raise
        self._finalizer = weakref.finalize(self, _kill, self._pid, ours, os.getpid())
        # At exit, the helper ends by itself, because its socket is closed.
        self._finalizer.atexit = False

    @property
    def code(self) -> int | None:
        """The exit code; None while the process is running."""
        if self._code is None:
            try:
                pid, status = os.waitpid(self._pid, os.WNOHANG)
            except ChildProcessError:
                # Other code in this program has already reaped the child, so its real exit code is unknown.
                pid, status = self._pid, 0
            if pid:
                self._code = os.waitstatus_to_exitcode(status)
                self._finalizer.detach()
                self._socket.close()
        return self._code

    def wake(self) -> None:
        """Make the helper look for new leases at once."""
        with contextlib.suppress(OSError):
            self._socket.send(b"\n", _NO_SIGNAL)

    def close(self) -> None:
        """Close the socket, which ends the helper."""
        self._socket.close()

    def kill(self) -> None:
        if self.code is None:
            os.kill(self._pid, signal.SIGKILL)

    def abandon(self) -> None:
        self._finalizer.detach()
        self._socket.close()


def _python() -> str:
    """Return the path of the interpreter. Under uWSGI, `sys.executable` is the server."""
    if os.path.basename(sys.executable).startswith("uwsgi"):
        return os.path.join(sys.prefix, "bin", f"python{sys.version_info.major}.{sys.version_info.minor}")
    return sys.executable


def _kill(pid: int, ours: socket.socket, program: int) -> None:
    """End the helper of a client that was garbage-collected without being closed."""
    ours.close()
    if os.getpid() != program:  # a forked child may collect the client before it notices the fork
        return
    with contextlib.suppress(OSError):
        os.kill(pid, signal.SIGKILL)
        os.waitpid(pid, 0)


def _table_lease(number: int, claim_state: ClaimState) -> TableLease:
    return TableLease(
        number,
        claim_state.validity.deadline,
        claim_state.validity.hold_until,
        claim_state.turnstile,
        claim_state.claim,
        claim_state.token,
    )
