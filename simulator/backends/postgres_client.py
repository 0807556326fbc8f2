"""What the links to PostgreSQL run on in a simulated process: a `System` with its sockets, and a stand-in for libpq."""

import itertools
from collections import deque
from collections.abc import Callable, Collection
from random import Random
from typing import Any, cast

import psycopg
from psycopg import pq

from holdfast.engines.postgres import errors, listener, target
from holdfast.engines.postgres.system import System

from ..checks.breaches import Assumption
from ..environment import Environment
from ..network import Route
from ..scheduler import Process
from . import green_threads
from .green_threads import Threads
from .postgres_sessions import Reply, Request, Session, SessionServer
from .real_postgres import Command
from .rollbacks import RollbackReporter

LATE_S = 3.0
"""The longest time that a request stays in the network after its connection was reset."""

_KERNELS = Process()
"""Receives the data of all sockets, since a paused process does not stop its kernel."""


class Stream:
    """One direction of a TCP connection. A message that is lost holds up all later ones for good.

    A listener finds that out by a ping and its timeout, so the disturbance outlasts the fault by that time.
    """

    def __init__(self, environment: Environment, route: Route, receive: Callable[[Any], None]) -> None:
        self._environment, self._route, self._receive = environment, route, receive
        self.numbers = itertools.count()
        self._next = 0
        self._early: dict[int, Any] = {}

    def send(self, message: Any) -> None:
        self._route.carry(_KERNELS, self.arrive, (next(self.numbers), message))
        if self._route.loss:  # which may have begun with this message
            noticed_at = self._environment.scheduler.now + 2 * listener.PING_S
            self._environment.breaches.delayed(Assumption.CONNECTED, noticed_at)

    def arrive(self, numbered: tuple[int, Any]) -> None:
        self._early[numbered[0]] = numbered[1]
        while self._next in self._early:
            self._next += 1
            self._receive(self._early.pop(self._next - 1))


class Libpq:
    """Stands for psycopg's ``PGconn``. It carries commands and the real server's results over the simulated network."""

    user = db = b"postgres"
    host, port = b"server", b"5432"
    hostaddr = b""
    transaction_status = pq.TransactionStatus.ACTIVE  # only read after a query has failed, which here is a timeout
    nonblocking = 1

    def __init__(self, system: SimulatedSystem, server: SessionServer, host: int, is_pooled: bool) -> None:
        self.socket = system.add_socket(self)
        self.status = pq.ConnStatus.STARTED
        self.server_version = server.real.version
        self.backend_pid = 0 if is_pooled else server.real.pid
        self.is_readable = False
        self._threads, self._server, self._host = system.threads, server, host
        self._there = server.environment.request_routes[host][0]
        self._back = server.environment.reply_routes[host][0]
        self._requests = Stream(server.environment, self._there, self._serve)
        self._replies = Stream(server.environment, self._back, self._arrive)
        self._rollbacks = system.rollbacks
        self._session: Session | None = None
        self._is_reset = False
        self._commands: list[Command] = []
        self._unsent: list[Request] = []
        self._unanswered = 0
        self._arrived: list[Any] = []
        self._results: deque[Any] = deque()
        self._notifications: deque[Any] = deque()
        self._there.carry(_KERNELS, self._accept, None)

    # -- the network

    def _accept(self, _: None) -> None:
        if self._server.process is None:
            self._send_reset()
        else:
            self._session = Session(self._server, self._host, self._replies.send, self._send_reset)
            self._replies.send(Reply([]))

    def _serve(self, requests: list[Request]) -> None:
        for request in requests:
            if self._session is not None:
                self._session.receive(request)

    def _send_reset(self) -> None:
        self._back.carry(_KERNELS, self._reset, None)

    def _reset(self, _: None = None) -> None:
        self._is_reset = self.is_readable = True
        self._threads.changed()

    def _arrive(self, message: Any) -> None:
        if not self._is_reset:
            self._arrived.append(message)
            self.is_readable = True
            self._threads.changed()

    def wait_until_connected(self, timeout_s: float) -> None:
        self._unanswered = 1
        if not self._threads.wait(lambda: self.is_readable, timeout_s):
            raise psycopg.OperationalError("the server did not answer")
        self.status = pq.ConnStatus.OK
        self.consume_input()

    def cancel(self, timeout_s: float) -> None:
        """Send a cancel beside the connection. One that is late hits whichever call is running then."""
        taken: list[None] = []

        def take(_: None) -> None:
            if self._session is not None:
                self._session.cancel()
            self._back.carry(_KERNELS, confirm, None)

        def confirm(_: None) -> None:
            taken.append(None)
            self._threads.changed()

        self._there.carry(_KERNELS, take, None)
        self._threads.wait(lambda: bool(taken), timeout_s)

    # -- what `PostgresConnection` calls

    def enter_pipeline_mode(self) -> None:
        pass

    def send_query(self, text: bytes) -> None:
        self._queue(text)

    def send_query_params(self, *arguments: Any) -> None:
        self._commands.append(Command(*arguments))

    def send_query_prepared(self, name: bytes, values: Any, formats: Any, result_format: int) -> None:
        self._commands.append(Command(name, values, None, formats, result_format, is_prepared=True))

    def pipeline_sync(self) -> None:
        commands, self._commands = self._commands, []
        self._queue(commands)

    def _queue(self, request: Request) -> None:
        self._refuse_closed()
        self._unsent.append(request)
        self._unanswered += 1

    def _refuse_closed(self) -> None:
        if self.status != pq.ConnStatus.OK:
            raise psycopg.OperationalError("the connection is closed")

    def flush(self) -> int:
        unsent, self._unsent = self._unsent, []
        if unsent and self._there.is_doubled():
            # TCP repeats nothing. The client does, if a proxy resets its connection and passes the request on later.
            scheduler = self._threads.scheduler
            when = scheduler.now + LATE_S * self._server.random.random() ** 3
            scheduler.at(when, None, self._requests.arrive, (next(self._requests.numbers), unsent))
            self._reset()
        elif unsent:
            self._requests.send(unsent)
        return 0

    def consume_input(self) -> None:
        if self._arrived and self._session is not None:  # the one real server shows no sign of a rollback
            self._rollbacks.note_answer_of(self._session.copy)
        self._refuse_closed()
        if self._is_reset and not self._arrived:
            self.status = pq.ConnStatus.BAD
            raise psycopg.OperationalError("server closed the connection unexpectedly")
        for message in self._arrived:
            if isinstance(message, Reply):
                self._results += message.results
                self._unanswered -= 1
            else:
                self._notifications.append(message)
        self._arrived.clear()
        self.is_readable = self._is_reset

    def is_busy(self) -> bool:
        return self._unanswered > 0 and not self._results and self.status == pq.ConnStatus.OK

    def get_result(self) -> Any:
        return self._results.popleft() if self._results else None

    def notifies(self) -> Any:
        return self._notifications.popleft() if self._notifications else None

    def finish(self) -> None:
        if self._unsent != [None]:
            self._unsent = [None]
            self._requests.send([None])
            self.status = pq.ConnStatus.BAD
            self._reset()


class _WakeSocket:
    is_closed = False

    def __init__(self, system: SimulatedSystem) -> None:
        self.fileno = system.add_socket(self)
        self.is_readable = False
        self._threads = system.threads

    def wake(self) -> None:
        self.is_readable = True
        self._threads.changed()

    def clear(self) -> None:
        self.is_readable = False

    close = finish = clear


class SimulatedSystem(System):
    """The operating system of one simulated process. Connections to the host "pooler" seem to go through a pooler."""

    def __init__(
        self,
        server: SessionServer,
        host: int,
        threads: Threads,
        random: Random,
        inbox: str,
        rollbacks: RollbackReporter,
    ) -> None:
        self.monotonic, self.random = threads.clock.now, random.random
        self.threads = threads
        self.rollbacks = rollbacks
        self.host_name = f"h{host}"
        self._server, self._host, self._inbox = server, host, inbox
        self._sockets: list[Libpq | _WakeSocket] = []
        self.cancellations = 0
        """How many requests to cancel are under way."""
        threads.at_exit(self._close_sockets)

    def add_socket(self, socket: Libpq | _WakeSocket) -> int:
        self._sockets.append(socket)
        return len(self._sockets) - 1

    def is_readable(self, socket: int) -> bool:
        return self._sockets[socket].is_readable

    @property
    def connections(self) -> int:
        return sum(isinstance(one, Libpq) and one.status != pq.ConnStatus.BAD for one in self._sockets)

    def _close_sockets(self) -> None:
        for socket in self._sockets:
            socket.finish()

    def thread_id(self) -> int:
        return self.threads.ident(self.threads.scheduler.running)

    def new_inbox(self) -> str:
        return self._inbox

    def connect(self, target: target.Postgres, timeout_s: float) -> Any:
        connection = Libpq(self, self._server, self._host, is_pooled=target.where.startswith("pooler"))
        try:
            connection.wait_until_connected(timeout_s)
        except BaseException as error:
            connection.finish()
            if isinstance(error, psycopg.Error):
                raise errors.not_connected(str(error), target.where) from None
            raise
        return connection

    def cancel(self, pg: Any, until: float) -> None:
        self.cancellations += 1
        try:
            pg.cancel(until - self.monotonic())
        finally:
            self.cancellations -= 1

    def ready_sockets(self, until: float, *sockets: int, writes: Collection[int] = ()) -> set[int]:
        self.threads.wait(lambda: any(map(self.is_readable, sockets)), until - self.monotonic())
        return set(filter(self.is_readable, sockets))

    def wake_socket(self) -> Any:
        return _WakeSocket(self)

    def thread(self, function: Callable[[], None], name: str) -> Any:
        return green_threads.Thread(self.threads, function)

    def in_own_thread[T](self, function: Callable[[], T], timeout_s: float | None = None) -> T:
        done = self.queue()

        def call() -> None:
            try:
                done.put((function(), None))
            except Exception as error:
                done.put((None, error))

        self.threads.start(call)
        result, error = done.get()
        if error is not None:
            raise error
        return cast(T, result)

    def thread_local(self) -> Any:
        return green_threads.Local(self.threads)

    def lock(self) -> Any:
        return green_threads.Lock(self.threads)

    def event(self) -> Any:
        return green_threads.Event(self.threads)

    def condition(self) -> Any:
        return green_threads.Condition(self.threads)

    def queue(self) -> Any:
        return green_threads.Queue(self.threads)
