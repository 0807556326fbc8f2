"""The sessions of a simulated PostgreSQL server: what each has received, listens to, has locked, and waits for."""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from random import Random
from typing import Any, NamedTuple, Protocol

from holdfast.engines.postgres.connection import ERROR, READ_COMMITTED, SQLSTATE, SYNC
from holdfast.engines.postgres.names import SqlSignal
from holdfast.engines.postgres.schema import rows_of

from ..clocks import Clock
from ..environment import Environment
from ..reach_sql import METER
from ..scheduler import Process
from .real_postgres import Command, Executed, RealPostgres, message_of

type Request = bytes | Sequence[Command] | None
"""What a client sends: a simple query, the commands of a pipeline up to its sync, or None as it closes."""

WAKE_S = 0.0002
"""The longest time that a session needs to wake when the lock that it waits for is released."""

PAUSE_S = 0.0002
"""The longest time between an asynchronous commit and the next request of its pipeline."""

_BLOCKS = b"SIM01"
_DEADLOCK = Command(b"SELECT sim.deadlock()")
SHORTENED = b"SELECT convert_from(id, 'UTF8') FROM holdfast.claim WHERE left(inbox, 1) = '-'"
_SETTINGS = Command(
    b"SELECT current_setting('holdfast.turn'), current_setting('holdfast.entered'),"
    b" current_setting('synchronous_commit'), txid_current_if_assigned()"
)


class EnterSettings(NamedTuple):
    """The session settings that a claim's enter leaves for the statements behind it."""

    turn: bytes = b""
    entered: bytes = b""


class Reply(NamedTuple):
    """The results of a request, in the order in which libpq returns them."""

    results: list[Any]


class _Synced:
    status = SYNC


def _pipelined(results: list[Any]) -> list[Any]:
    """Return what libpq hands out for the results of one transaction of a pipeline."""
    return [*(one for result in results for one in (result, None)), _Synced]


class SessionServer(Protocol):
    """What sessions and their clients need of the simulated server."""

    environment: Environment
    clock: Clock
    process: Process | None
    real: RealPostgres
    random: Random
    sessions: dict[Session, None]
    deadlocks: float

    @property
    def pids(self) -> Iterator[int]: ...

    def copy_of(self, host: int) -> int: ...

    def execute_in(
        self,
        copy: int,
        commands: Sequence[Command],
        pid: int,
        settings: EnterSettings,
        locked: list[int],
        timed_out: bool,
    ) -> Executed: ...

    def committed(self, copy: int, is_asynchronous: bool) -> None: ...


class Session:
    """The server's end of one connection. ``send`` takes a `Reply` or a notification, and ``reset`` breaks it."""

    def __init__(
        self, server: SessionServer, host: int, send: Callable[[Any], None], reset: Callable[[], None]
    ) -> None:
        self.pid = next(server.pids)
        self.copy = server.copy_of(host)
        self.channels: set[bytes] = set()
        self.locks: list[int] = []
        self.send = send
        self._server = server
        self._reset = reset
        self._requests: deque[Request] = deque()
        self._enter_settings = EnterSettings()
        self._is_paused = False
        self._blocked_by: int | None = None
        self._waits = 0
        server.sessions[self] = None

    def receive(self, request: Request) -> None:
        process, scheduler = self._server.process, self._server.environment.scheduler
        if self not in self._server.sessions:
            self._reset()
            return
        self._requests.append(request)
        scheduler.at(scheduler.now, process, self._work, False)

    def cancel(self) -> None:
        """End the wait for a lock, if there is one. `await_turn` takes that like its timeout."""
        scheduler = self._server.environment.scheduler
        if self in self._server.sessions:
            scheduler.at(scheduler.now, self._server.process, self._wake, (self._waits, True))

    def end(self) -> None:
        """End the session, which releases its locks."""
        del self._server.sessions[self]
        self._requests.clear()
        self._reset()
        for key in list(self.locks):
            self._unlock(key)

    def _work(self, timed_out: bool) -> None:
        # Like a real session, a blocked one does not notice that its client has gone.
        while self._requests and self._blocked_by is None and not self._is_paused:
            request = self._requests[0]
            if request is None:
                self.end()
                return
            results = self._query(request) if isinstance(request, bytes) else self._transaction(request, timed_out)
            if results is not None:
                self._requests.popleft()
                self.send(Reply(results))
            timed_out = False

    def _query(self, text: bytes) -> list[Any]:
        """Execute a simple query. Clients use those to set up a connection, and to listen."""
        real = self._server.real
        results: list[Any] = []
        for statement in text.split(b"; "):
            verb, _, rest = statement.partition(b" ")
            if verb == b"UNLISTEN":
                self.channels.discard(rest.strip(b'"'))
            elif b".tie(" in rest or b".attend(" in rest:
                results += self._execute([Command(statement)]).results
            elif verb not in (b"SET", b"BEGIN", b"ROLLBACK"):  # the real session keeps its own settings
                results.append(real.once(statement))
                if verb == b"LISTEN":
                    self.channels.add(rest.strip(b'"'))
        return [*results, None]

    def _transaction(self, commands: Sequence[Command], timed_out: bool) -> list[Any] | None:
        """Execute the commands of a pipeline. Return None if they have to wait for a lock."""
        if commands[0].text.startswith((b"LISTEN ", b"UNLISTEN ", b"SELECT 1")):
            results = self._query(commands[0].text)[:-1] or [self._server.real.once(b"SELECT 1")]
            if echo := commands[1:]:
                results += self._execute(echo).results
            return _pipelined(results)
        server = self._server
        begins = commands[0].text == READ_COMMITTED
        deadlocks = server.deadlocks and not begins and server.random.random() < server.deadlocks
        *results, last = self._execute([*commands, _DEADLOCK if deadlocks else _SETTINGS], timed_out).results
        for result in results:
            if result.status == ERROR:
                if result.error_field(SQLSTATE) != _BLOCKS:
                    raise RuntimeError(f"a function of the engine failed: {result.error_message.decode()}")
                self._block(*map(int, message_of(result).split()))
                return None
        if deadlocks:
            results = [last]
        else:
            turn, entered, commit_level, transaction = (last.get_value(0, column) for column in range(last.nfields))
            self._enter_settings = EnterSettings(turn, entered)
            if transaction or begins:  # after a COMMIT, nothing shows what the transaction did
                is_asynchronous = commit_level == b"off"
                server.committed(self.copy, is_asynchronous)
                if is_asynchronous and len(self._requests) > 1:
                    self._pause()
        return _pipelined(results)

    def _pause(self) -> None:
        """Put off the next request, so that other sessions or a crash can come between a commit and its flush."""
        server, scheduler = self._server, self._server.environment.scheduler
        self._is_paused = True
        scheduler.at(scheduler.now + PAUSE_S * server.random.random(), server.process, self._resume, None)

    def _resume(self, _: None) -> None:
        self._is_paused = False
        self._work(False)

    def _execute(self, commands: Sequence[Command], timed_out: bool = False) -> Executed:
        server = self._server
        others = [other for other in server.sessions if other.copy == self.copy and other is not self]
        locked = [key for other in others for key in other.locks]
        executed = server.execute_in(self.copy, commands, self.pid, self._enter_settings, locked, timed_out)
        for notice in executed.notices:
            verb, what = notice.split()
            if verb == b"lock":
                self.locks.append(int(what))
            elif verb == b"unlock" and int(what) in self.locks:
                self._unlock(int(what))
            elif verb == b"ran" and METER.ran is not None:
                METER.ran.add(what)
        if any(one.extra.startswith(SqlSignal.CHECK.encode()) for one in executed.notifications):
            shortened = rows_of(server.real.command(SHORTENED))
            server.environment.cut_claims.update(row.octets(0).decode() for row in shortened)
        # The order in which one statement notifies several claims depends on its plan.
        for one in sorted(executed.notifications, key=lambda one: (one.relname, one.extra[1:])):
            for session in (*others, self):
                if one.relname in session.channels:
                    session.send(one)
        return executed

    def _block(self, key: int, timeout_ms: int) -> None:
        self._blocked_by = key
        self._waits += 1
        if timeout_ms:
            clock, process = self._server.clock, self._server.process
            assert process is not None
            clock.at(clock.now() + timeout_ms / 1000, process, self._wake, (self._waits, True))

    def _unlock(self, key: int) -> None:
        self.locks.remove(key)
        server, scheduler = self._server, self._server.environment.scheduler
        for other in server.sessions:
            if other._blocked_by == key:
                when = scheduler.now + WAKE_S * server.random.random()
                scheduler.at(when, server.process, other._wake, (other._waits, False))

    def _wake(self, why: tuple[int, bool]) -> None:
        wait, timed_out = why
        if wait == self._waits and self._blocked_by is not None:
            self._blocked_by = None
            self._work(timed_out)
