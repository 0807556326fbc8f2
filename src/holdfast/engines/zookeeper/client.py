"""A KazooClient that does all its work on the thread of its connection.

kazoo's own client passes each reply through two more threads, and polls the socket before each read and write. What
holdfast does with replies and events never blocks, so the connection's thread can do it at once.
"""

import logging
import math
import select
import socket
import ssl
import threading
from collections.abc import Callable, Sequence
from importlib import import_module
from typing import Any, ClassVar, override

from ..._transport import dialing
from ..._transport.opener import LONGEST_S
from ..._transport.tls import client_context, reason
from ..._util.clock import monotonic
from ..._util.contexts import BackgroundThread
from ..._util.messages import get_logger
from ...continuity import Continuity
from .connection import HUNG_UP, BufferedSocket, ZooKeeperClient
from .target import KAZOO_NAMES, ZooKeeperTarget

# kazoo has no type annotations.
_retry: Any = import_module("kazoo.retry")
_serialization: Any = import_module("kazoo.protocol.serialization")
_threading: Any = import_module("kazoo.handlers.threading")

log = get_logger("holdfast.zookeeper")

CONNECT_S = 2.0
"""The timeout for connecting to one server. It is short, so that the next can be tried before the session expires."""

LONGEST_SESSION_S = 2**31 // 1000
"""The protocol has 31 bits for the milliseconds of a session timeout."""

_HAS_POLL = hasattr(select, "poll")


def _with_tls(sock: socket.socket, hostname: str, options: dict[str, Any]) -> ssl.SSLSocket:
    try:
        given = {name: options[theirs] for name, theirs in KAZOO_NAMES.items()}
        context = client_context(given | {"cert": given["cert"] or None})
        # kazoo has an option for each of the two checks.
        context.check_hostname = options["check_hostname"]
        context.verify_mode = ssl.CERT_REQUIRED if options["verify_certs"] else ssl.CERT_NONE
        return context.wrap_socket(sock, server_hostname=hostname)
    except BaseException:
        sock.close()
        raise


class _ImmediateQueue:
    """Replaces kazoo's queue of callbacks: each callback is called as soon as it is added."""

    def put(self, callback: Callable[[], None]) -> None:
        callback()


class _Handler(_threading.SequentialThreadingHandler):  # type: ignore[misc]
    """A kazoo handler that, unlike kazoo's own, uses only a single thread."""

    queue_impl: ClassVar[Any] = _ImmediateQueue
    thread: threading.Thread | None = None
    last_error = ""  # why the last attempt to connect to ZooKeeper failed
    refusals = 0  # how many attempts to connect were refused in a row
    other_addresses: Sequence[str] = ()  # of the host that is tried next; they race with the one that kazoo has chosen
    host = ""  # the name that was tried last
    address = ""  # the winner of the last race
    step_s = math.inf  # a further limit for each step of the present attempt to connect
    _handshake_s = CONNECT_S

    def start(self) -> None:
        """Start no threads."""

    stop = start

    def spawn(self, func: Callable[..., Any], *args: Any, **kwargs: Any) -> threading.Thread:
        self.thread = BackgroundThread(target=func, args=args, kwargs=kwargs, name="holdfast-zookeeper", daemon=True)
        self.thread.start()
        return self.thread

    def dispatch_callback(self, callback: Any) -> None:
        try:
            callback.func(*callback.args)
        except Exception:
            log.exception("a callback raised an exception while handling a ZooKeeper watch event; the event is skipped")

    def create_connection(self, address: Any, hostname: str = "", use_ssl: bool = False, **options: Any) -> Any:
        try:
            chosen, port = address
            timeout_s = min(CONNECT_S, self.step_s)
            sock, self.address = dialing.connect_to_any([chosen, *self.other_addresses], port, timeout_s)
            self.refusals = 0
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if use_ssl:
                return self._shake_hands(sock, hostname, options)
        except OSError as error:
            self.refusals = self.refusals + 1 if isinstance(error, ConnectionRefusedError) else 0
            self.last_error = HUNG_UP if isinstance(error, (BrokenPipeError, ConnectionResetError)) else reason(error)
            raise
        return BufferedSocket(sock) if _HAS_POLL else sock

    def _shake_hands(self, sock: socket.socket, hostname: str, options: dict[str, Any]) -> ssl.SSLSocket:
        sock.settimeout(min(self._handshake_s, self.step_s))
        try:
            secured = _with_tls(sock, hostname, options)
        except TimeoutError:
            self._handshake_s = min(2 * self._handshake_s, LONGEST_S)  # it may only be slow
            raise
        self._handshake_s = CONNECT_S
        return secured

    def select(self, reads: Any, writes: Any, excepts: Any, timeout: float | None = None) -> Any:
        for sock in reads:
            # poll does not see data that is already in the socket object's buffer.
            if isinstance(sock, (BufferedSocket, ssl.SSLSocket)) and sock.pending():
                return [sock], [], []
        if not _HAS_POLL:
            return self._select_without_poll(reads, writes, excepts, timeout)
        poller = select.poll()
        sockets = dict[int, Any]()
        for group, event in ((reads, select.POLLIN), (writes, select.POLLOUT)):
            for sock in group:
                poller.register(sock, event)
                sockets[sock.fileno()] = sock
        ready = [sockets[fd] for fd, _ in poller.poll(None if timeout is None else max(0.0, timeout * 1000))]
        return [sock for sock in reads if sock in ready], [sock for sock in writes if sock in ready], []

    def _select_without_poll(self, reads: Any, writes: Any, excepts: Any, timeout: float | None) -> Any:
        # If two sockets were ready at once, eventlet ends the next wait early. kazoo would take that for a timeout.
        base: Any = super()
        until = monotonic() + (math.inf if timeout is None else timeout)
        while True:
            ready = base.select(reads, writes, excepts, None if timeout is None else max(0.0, until - monotonic()))
            if any(ready) or monotonic() >= until:
                return ready


class _LogFilter(logging.Filter):
    """Drops kazoo's log records that contain passwords, and logs kazoo's warnings at the level INFO."""

    secret = (_serialization.Auth, _serialization.SASL, _serialization.Connect)

    @override
    def filter(self, record: logging.LogRecord) -> bool:
        if record.levelno == logging.WARNING:  # kazoo logs a warning at each attempt to connect
            record.levelno = logging.INFO
            record.levelname = "INFO"
        args = record.args if isinstance(record.args, tuple) else ()
        return _log.isEnabledFor(record.levelno) and not any(isinstance(arg, self.secret) for arg in args)


_log = logging.getLogger("holdfast.zookeeper.kazoo")
_log.addFilter(_LogFilter())


def new_client(target: ZooKeeperTarget, continuity: Continuity) -> Any:
    """Return a new KazooClient. It is not connected yet, and never stops trying to reconnect."""
    return ZooKeeperClient(
        target.silence_s,
        continuity,
        hosts=target.hosts + target.chroot,
        timeout=min(target.session_timeout_s, LONGEST_SESSION_S),
        handler=_Handler(),
        connection_retry=_retry.KazooRetry(max_tries=-1, delay=0.02, max_delay=1.0),
        logger=_log,
        **target.options,
    )
