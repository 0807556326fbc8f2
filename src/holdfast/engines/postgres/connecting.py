"""Connecting to PostgreSQL with libpq, cancelling a call, and waiting on sockets."""

import contextlib
import select
from collections import deque
from collections.abc import Collection, Generator
from typing import Any, NamedTuple

import psycopg
from psycopg import pq
from psycopg.conninfo import conninfo_to_dict

from ..._insides.interruptions import raise_interruption
from ..._transport import names
from ..._transport.dialing import head_start_s
from ..._util import forks
from ..._util.chance import chance
from ..._util.clock import monotonic
from ..._util.contexts import on_top_of
from ..._util.secret_url import hide_variables
from ...errors import HoldfastError, Misuse, Unavailable
from . import errors
from .hosts import name_to_look_up
from .target import Postgres
from .wake_socket import WakeSocket

AGAIN_S = 1.0
"""How often a host that has refused is asked again. Each attempt of each client costs it a process."""

CAN_CANCEL = psycopg.capabilities.has_cancel_safe()
"""Before version 17, libpq can only cancel without a timeout, and so would hang with its server."""

_CANNOT_SERVE = ("FATAL:", "session is read-only")
"""What libpq says about a server that is starting, stopping, full or a standby."""


@hide_variables
def connect(target: Postgres, timeout_s: float) -> Any:
    """Return a ``PGconn`` to the first host that accepts a connection.

    While one host hangs, those that have refused are asked again, since one of them may be promoted meanwhile.
    """
    with as_unavailable(target):
        return _connect_to_any(target, timeout_s)


def make(target: Postgres) -> Any:
    """Return a connection from the user's function, or None if ``target`` has none."""
    with as_unavailable(target):
        return None if target.make is None else on_top_of(target.context).run(target.make)


async def make_async(target: Postgres, timeout_s: float) -> Any:
    """Return a connection from the user's coroutine function."""
    with forks.importing():
        import asyncio

    with as_unavailable(target):
        async with asyncio.timeout(timeout_s):
            # A coroutine can have another context only as a task of its own.
            return await on_top_of(target.context).run(asyncio.ensure_future, make(target))


@contextlib.contextmanager
def as_unavailable(target: Postgres) -> Generator[None]:
    """Raise holdfast's own exception for an error of psycopg or of a socket, while a connection is being opened."""
    try:
        yield
    except (psycopg.Error, OSError) as error:
        raise_interruption(error)
        if isinstance(error, HoldfastError):
            raise
        raise _refusal(target, str(error) or type(error).__name__) from None


@hide_variables
def _connect_to_any(target: Postgres, timeout_s: float) -> Any:
    until = monotonic() + max(0.05, timeout_s)
    with contextlib.suppress(_NewCredentials), contextlib.closing(_HostRace(target, until, may_refresh=True)) as race:
        return race.run()
    with contextlib.closing(_HostRace(target, until, may_refresh=False)) as race:
        return race.run()


class _NewCredentials(Exception):
    """Ends a race whose login was refused, if the URL's file has another."""


class _Host(NamedTuple):
    """libpq's settings for one host. If it has a ``name``, libpq gets them only with one ``address`` of that name."""

    conninfo: bytes
    name: str
    address: str = ""


class _Attempt(NamedTuple):
    host: _Host
    began: float


class _Resolving(NamedTuple):
    host: _Host
    look_up: names.LookUp
    until: float


class _HostRace:
    """The attempts to connect to all addresses of a target. Each begins soon after the last. The first success wins."""

    def __init__(self, target: Postgres, until: float, *, may_refresh: bool) -> None:
        self._target = target
        self._credentials = target.credentials if may_refresh else None
        self._login = self._credentials.current if self._credentials else {}
        self._until = until
        self._untried = deque(
            _Host(conninfo, name_to_look_up(conninfo_to_dict(conninfo.decode()))) for conninfo in target.attempts()
        )
        self._refused: deque[_Host] = deque()
        self._next_at = monotonic()
        self._resolving: list[_Resolving] = []
        self._pending: dict[Any, _Attempt] = {}  # by each PGconn that is still connecting
        self._steps: dict[Any, int] = {}  # the last PollingStatus of each
        self._failure: HoldfastError | None = None
        self._wake = WakeSocket() if any(host.name for host in self._untried) else None

    def run(self) -> Any:
        """Return the first ``PGconn`` that is connected, or raise the most telling error."""
        while (self._pending or self._resolving or self._untried) and (now := monotonic()) < self._until:
            is_next_due = (self._untried or self._refused) and now >= self._next_at
            for pg in self._start_next(now) if is_next_due else self._wait():
                step = pq.PollingStatus.FAILED if pg.status == pq.ConnStatus.BAD else pg.connect_poll()
                self._steps[pg] = step
                if step == pq.PollingStatus.OK:
                    host, began = self._pending.pop(pg)
                    names.follow(host.address, pg.socket)
                    names.prefer(host.name, host.address)
                    self._target.handshake_s = monotonic() - began
                    return pg
                if step == pq.PollingStatus.FAILED:
                    self._note_refusal(pg)
            self._collect_addresses()
        if self._failure is None or (self._pending and isinstance(self._failure, Unavailable)):
            raise errors.not_connected("the server did not answer", self._target.where)
        raise self._failure

    def _start_next(self, now: float) -> list[Any]:
        """Begin to connect to the next host, or to look it up. Return the new ``PGconn``, if there is one."""
        host = (self._untried or self._refused).popleft()
        left_s = self._until - now
        self._next_at = now + (head_start_s(left_s, len(self._untried) + 1) if self._untried else AGAIN_S)
        if host.name and not host.address:
            assert self._wake is not None
            look_up = names.begin(host.name)
            look_up.on_done.add(self._wake.wake)
            self._resolving.append(_Resolving(host, look_up, now + look_up.wait_s(left_s)))
            return []
        # With both settings, libpq connects to `hostaddr`, and uses `host` for TLS, Kerberos and the password file.
        address = f" hostaddr={host.address}" if host.address else ""
        # libpq would wait for the earlier host. A standby must not overtake that, only to be refused afterwards.
        demand = " target_session_attrs=read-write" if self._pending or self._resolving else ""
        pg = pq.PGconn.connect_start(host.conninfo + (address + demand).encode())
        self._pending[pg] = _Attempt(host, now)
        return [pg]

    def _collect_addresses(self) -> None:
        """Have the addresses of each name tried next, once its look-up has ended or has taken too long."""
        now = monotonic()
        due = [resolving for resolving in self._resolving if resolving.look_up.is_done or now >= resolving.until]
        for resolving in due:
            self._stop_awaiting(resolving)
            host = resolving.host
            try:
                addresses = resolving.look_up.result()
            except names.LookUpBlockedError:
                addresses = []
            except OSError as error:
                raise_interruption(error)
                self._note_failure(host, error.strerror or str(error))
                continue
            if b"load_balance_hosts=random" in host.conninfo.split():
                addresses.sort(key=lambda _: chance.random())
            found = [host._replace(address=address) for address in addresses if names.is_numeric(address)]
            # A test may block or fake Python's sockets. libpq has its own, so it then looks the name up itself.
            self._untried.extendleft(reversed(found or [host._replace(name="")]))
            self._next_at = now

    def _stop_awaiting(self, resolving: _Resolving) -> None:
        assert self._wake is not None
        self._resolving.remove(resolving)
        if all(other.look_up is not resolving.look_up for other in self._resolving):  # hosts may share a name
            resolving.look_up.on_done.discard(self._wake.wake)

    def _wait(self) -> list[Any]:
        """Wait until some attempts can go on, a look-up ends, or the next host is due. Return those attempts."""
        reads = [pg.socket for pg in self._pending]
        writes = [pg.socket for pg in self._pending if self._steps[pg] == pq.PollingStatus.WRITING]
        moments = [self._until, *(resolving.until for resolving in self._resolving)]
        if self._untried or self._refused:
            moments.append(self._next_at)
        if self._wake is not None:
            reads.append(self._wake.fileno)
        sockets = ready_sockets(min(moments), *reads, writes=writes)
        if self._wake is not None:
            self._wake.clear()
        return [pg for pg in self._pending if pg.socket in sockets]

    def _note_refusal(self, pg: Any) -> None:
        text = pg.get_error_message()
        # A server may speak another language, and has other words for a role that was disabled.
        may_be_login = pg.used_password or errors.refuses_login(text)
        pg.finish()
        host, _ = self._pending.pop(pg)
        if may_be_login and self._credentials is not None and self._credentials.refresh(self._login):
            raise _NewCredentials
        self._note_failure(host, text)

    def _note_failure(self, host: _Host, text: str) -> None:
        now = monotonic()
        # Another host that is down must not hide a wrong password.
        if self._failure is None or isinstance(self._failure, Unavailable):
            self._failure = _refusal(self._target, text)
        self._refused.append(host)
        if self._untried:
            self._next_at = now

    def close(self) -> None:
        """End the attempts that are still under way. The look-ups go on, for the next race."""
        for pg in self._pending:
            pg.finish()
        for resolving in self._resolving.copy():
            self._stop_awaiting(resolving)
        if self._wake is not None:
            self._wake.close()


def _refusal(target: Postgres, text: str) -> HoldfastError:
    error = errors.not_connected(text, target.where)
    if isinstance(error, Unavailable) and any(words in text for words in _CANNOT_SERVE):
        target.history.continuity.is_reached = True
    return error


def cancel(pg: Any, until: float) -> None:
    """Ask the server to cancel what it is running for ``pg``, and wait until it has taken that request."""
    if not CAN_CANCEL:
        return
    with contextlib.suppress(psycopg.Error), contextlib.ExitStack() as stack:
        request = pg.cancel_conn()
        stack.callback(request.finish)
        request.start()
        step = pq.PollingStatus.WRITING
        while step in (pq.PollingStatus.READING, pq.PollingStatus.WRITING) and ready_sockets(
            until, request.socket, writes=[request.socket] if step == pq.PollingStatus.WRITING else []
        ):
            step = request.poll()


def libpq_connection(made: Any) -> Any:
    """Return the libpq connection inside what the user's connection factory has made.

    Raises `Misuse` if that is no psycopg connection or is in use, and `Unavailable` if it is closed.
    """
    if not isinstance(made, psycopg.Connection | psycopg.AsyncConnection):
        raise Misuse(f"the function that makes connections returned {type(made).__name__}, not a psycopg connection")
    pg: Any = made.pgconn
    if pg.status != pq.ConnStatus.OK:
        raise Unavailable("the connection factory that was passed to holdfast returned a closed connection")
    if pg.transaction_status != pq.TransactionStatus.IDLE or pg.pipeline_status != pq.PipelineStatus.OFF:
        raise Misuse(
            "your connection factory returned a connection that is already in use, in a transaction or "
            "pipeline: holdfast never joins your transactions, so the factory must open a new connection "
            "each time"
        )
    return pg


def ready_sockets(until: float, *sockets: int, writes: Collection[int] = ()) -> set[int]:
    """Wait until one of ``sockets`` is readable, one of ``writes`` among them is writable, or ``until`` has come."""
    left_s = max(0.0, until - monotonic())
    if not hasattr(select, "poll"):
        # Windows reports a connection that could not be made in the third list only.
        reads, writable, failed = select.select(sockets, writes, writes, left_s)
        return {*reads, *writable, *failed}
    poll = select.poll()
    for socket in sockets:
        poll.register(socket, select.POLLIN | (select.POLLOUT if socket in writes else 0))
    return {socket for socket, _ in poll.poll(left_s * 1000)}
