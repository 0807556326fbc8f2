"""The HTTP client of the backends on Kubernetes and Consul."""

import base64
import contextlib
import http.client
import json
import os
import selectors
import socket
import ssl
from abc import ABC, abstractmethod
from collections.abc import Generator, Mapping, Sequence
from typing import Any, Literal, NamedTuple, override
from urllib.parse import SplitResult, unquote, urlsplit

from ...._insides.interruptions import raise_interruption
from ...._transport import dialing, handshakes, http_dialing
from ...._transport.gate import connection_gate
from ...._transport.green_sockets import peek, shut_down
from ...._transport.opener import Opener
from ...._transport.shrinking_pool import ShrinkingPool
from ...._transport.tls import reason
from ...._util.clock import SHORTEST_TIMEOUT_S, monotonic
from ...._util.secret_url import SecretUrl
from ....errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable
from ..store import Throttled
from .http_date import pause_of

MAX_CONNECTIONS = 8
"""The size of a process's pool. Requests that wait for a change may open more connections."""

PAUSE_S = 0.5
"""The pause after a refusal without ``Retry-After``."""

type Purpose = Literal["document", "listing", "wait"]
"""What a request is for. A ``Retry-After`` pauses the requests of its purpose, and that of a "document" pauses all.

Kubernetes refuses watches and listings for up to 30 s while its cache is not ready, but still accepts renewals.
"""

BACKLOG = 512
"""A number of bytes that the framing of HTTP and TLS never reaches by itself."""

_Selector = getattr(selectors, "PollSelector", selectors.SelectSelector)  # neither needs a descriptor of its own


class HttpAccess(ABC):
    """The address of a server, and the credentials for it. The credentials may change at any time."""

    server: str
    """The server's URL."""
    host_in_certificate: str = ""
    """The name that the server's certificate has, if it is not the one in the URL."""
    proxy: str = ""
    """The URL of an HTTP proxy, or '' to connect directly."""
    verifies: bool = True
    """Whether TLS checks the server's certificate."""

    @abstractmethod
    def headers(self) -> Mapping[str, str | Sequence[str]]:
        """Return the headers that authenticate a request. A header with several values is repeated."""

    @abstractmethod
    def tls(self) -> ssl.SSLContext:
        """Return the TLS settings for a new connection."""

    def log_in(self, timeout_s: float) -> None:  # noqa: B027
        """Get the credentials for the next request, if that can take time."""

    def refused(self) -> None:  # noqa: B027
        """Note that the server has refused the credentials."""

    def close(self) -> None:  # noqa: B027
        """End a login that is under way."""

    def abandon(self) -> None:  # noqa: B027
        """Forget the parent's login in a forked child."""


class HttpReply(NamedTuple):
    """A reply of the server, or of whatever stands in front of it."""

    status: int
    headers: http.client.HTTPMessage
    data: bytes

    @property
    def json(self) -> Any:
        """The parsed content, or None if it is not JSON."""
        try:
            return json.loads(self.data)
        except ValueError, RecursionError:
            return None

    @property
    def excerpt(self) -> str:
        """The status and the start of the content, as one line for a message."""
        return f"HTTP status {self.status} {' '.join(self.data[:300].decode(errors='replace').split())}".strip()

    @property
    def pause_s(self) -> float:
        """The seconds that ``Retry-After`` asks for, as a number or a date, or 0."""
        return pause_of(self.headers.get("Retry-After", ""), self.headers.get("Date"))


class HttpClient:
    """The connections of one process to a server. ``service`` names it in messages."""

    def __init__(self, service: str, access: HttpAccess) -> None:
        self.access = access
        self._service = service
        self._opener = Opener[socket.socket](str(self))
        self._gate = connection_gate(str(self))
        self._pool = self._new_pool()
        self._waiting: set[HttpConnection] = set()
        self._paused_until: dict[Purpose, float] = {"document": 0.0, "listing": 0.0, "wait": 0.0}

    @override
    def __str__(self) -> str:
        return f"{self._service} at {self.access.server}"

    def _new_pool(self) -> ShrinkingPool[HttpConnection]:
        # In a smaller pool, the requests that wait for a change could take all places.
        return ShrinkingPool(MAX_CONNECTIONS, self._connect, str(self), least_size=MAX_CONNECTIONS)

    def _connect(self, timeout_s: float) -> HttpConnection:
        try:
            return HttpConnection(self._service, self.access, self._opener, self._gate.wait(timeout_s))
        except HoldfastError:
            raise
        except (OSError, http.client.HTTPException) as error:  # a proxy may answer CONNECT with anything
            self._gate.failed(error)
            raise Unavailable(f"{self} cannot be reached: {reason(error) or type(error).__name__}") from error

    def _prepare(self, purpose: Purpose, timeout_s: float) -> None:
        paused_until = max(self._paused_until["document"], self._paused_until[purpose])
        if (left_s := paused_until - monotonic()) > 0:
            raise Throttled(f"{self} has asked for a pause, of which {left_s:.1f} s are left", left_s)
        self.access.log_in(timeout_s)

    def exchange(
        self, method: str, path: str, body: Any, timeout_s: float, *, accept: str = "", purpose: Purpose = "document"
    ) -> HttpReply:
        """Send a request with ``body`` as JSON, and return the reply, whatever its status.

        A "wait" for a change does not queue for a connection, and `close` interrupts it. Raises
        `Unavailable` if nothing was sent, as during the pause that a refusal has asked for, and else an `OSError`.
        """
        until = monotonic() + timeout_s
        waits = purpose == "wait"
        self._prepare(purpose, timeout_s)

        def send(connection: HttpConnection) -> HttpReply:
            try:
                if waits:
                    self._waiting.add(connection)
                response = connection.start(method, path, body, accept, until - monotonic())
                return self.finish(connection, response, purpose)
            except OSError as error:
                self._gate.failed(error)
                connection.pass_over()
                connection.close()  # the pool then closes the idle ones too
                raise
            finally:
                self._waiting.discard(connection)

        return self._pool.lend(send, max(SHORTEST_TIMEOUT_S, until - monotonic()), not waits)

    def finish(self, connection: HttpConnection, response: http.client.HTTPResponse, purpose: Purpose) -> HttpReply:
        """Read the rest of a response, and note the pause that it asks for."""
        try:
            reply = HttpReply(response.status, response.headers, response.read())
        except http.client.HTTPException as error:
            raise ConnectionError(f"the reply was cut off: {error!r}") from error
        connection.is_reusable = True
        self._gate.answered()
        if response.will_close:
            connection.close()
        if reply.status >= 400 and reply.pause_s:
            self._paused_until[purpose] = max(self._paused_until[purpose], monotonic() + reply.pause_s)
        return reply

    def outage(self, reply: HttpReply, *, is_write: bool) -> HoldfastError:
        """Return the error for a reply that is not the service's own. A write may have got through nevertheless."""
        text = f"{self} did not answer itself; check the address, and any proxy in front of it: {reply.excerpt}"
        return OutcomeUnknown(text) if is_write else Throttled(text, reply.pause_s or PAUSE_S)

    @contextlib.contextmanager
    def stream(self, timeout_s: float) -> Generator[HttpConnection]:
        """Open a connection outside the pool, for a response that goes on for long."""
        self._prepare("wait", timeout_s)
        connection = self._connect(timeout_s)
        try:
            self._waiting.add(connection)
            yield connection
        finally:
            self._waiting.discard(connection)
            connection.close()

    def close(self) -> None:
        """Close all connections. Later requests open new ones."""
        self.access.close()
        for connection in list(self._waiting):
            connection.interrupt()
        self._opener.dismiss()
        self._pool.close()
        self._pool = self._new_pool()

    def abandon(self) -> None:
        """Close the connections that a forked child has inherited. The parent can still use them."""
        self.access.abandon()
        for connection in {*self._pool, *self._waiting}:
            connection.abandon()
        self._waiting.clear()
        self._opener = Opener[socket.socket](str(self))
        self._pool = self._new_pool()


def basic(user: str, password: str) -> str:
    """Return the value of a header that logs in by a password."""
    return f"Basic {base64.b64encode(f'{user}:{password}'.encode()).decode()}"


def _split(address: str, what: str, schemes: tuple[str, ...]) -> tuple[SplitResult, str, int]:
    """Return a URL's parts, host and port, or raise `Misuse`."""
    with contextlib.suppress(ValueError):  # that error may quote part of a password
        url = urlsplit(address)
        if url.scheme in schemes and url.hostname:
            return url, url.hostname, url.port or (443 if url.scheme == "https" else 80)
    forms = " or ".join(f"{scheme}://host:port" for scheme in schemes)
    raise Misuse(f"the address of {what} must have the form {forms}, not {SecretUrl(address)!r}")


class HttpConnection:
    """A connection that one thread uses at a time."""

    def __init__(self, service: str, access: HttpAccess, opener: Opener[socket.socket], timeout_s: float) -> None:
        self.closed = False
        self.is_reusable = True
        self.idle_since = monotonic()
        self._access = access
        url, host, port = _split(access.server, service, ("https", "http"))
        self._prefix = url.path.rstrip("/")
        proxy: SplitResult | None = None
        self._peer = host, port
        if access.proxy:
            proxy, proxy_host, proxy_port = _split(access.proxy, f"the proxy for {service}", ("http",))
            self._peer = proxy_host, proxy_port
        tls = access.tls() if url.scheme == "https" else None

        def shake(sock: socket.socket) -> socket.socket:
            if proxy is not None:
                login = basic(unquote(proxy.username), unquote(proxy.password or "")) if proxy.username else ""
                http_dialing.open_tunnel(sock, host, port, login)
            return sock if tls is None else tls.wrap_socket(sock, server_hostname=access.host_in_certificate or host)

        if tls is None and proxy is None:
            sock = dialing.connect(host, port, timeout_s)
        else:
            sock = handshakes.connect(opener, self._peer, shake, timeout_s)
        self._http = http_dialing.on_socket(sock, host, port)

    @property
    def _socket(self) -> socket.socket:
        found: socket.socket | None = self._http.sock
        if found is None:
            raise ConnectionResetError("the connection to the server is closed")
        return found

    def start(self, method: str, path: str, body: Any, accept: str, timeout_s: float) -> http.client.HTTPResponse:
        """Send a request, and return the response as soon as its headers have arrived."""
        self.is_reusable = False  # until `HttpClient.finish`, or the next request would get this one's response
        self._socket.settimeout(max(0.001, timeout_s))
        headers = {"Accept": accept or "application/json", "User-Agent": "holdfast", **self._access.headers()}
        text = None if body is None else json.dumps(body).encode()
        if text is not None:
            headers |= {"Content-Type": "application/json", "Content-Length": str(len(text))}
        try:
            self._http.putrequest(method, self._prefix + path)
            for name, values in headers.items():
                for value in [values] if isinstance(values, str) else values:
                    try:
                        self._http.putheader(name, str(value).encode())
                    except ValueError:  # it quotes the value
                        raise Misuse(f"the value for the header {name} has a line break") from None
            self._http.endheaders(text)
            return self._http.getresponse()
        except http.client.HTTPException as error:
            raise ConnectionError(f"the server's reply is not valid HTTP: {error!r}") from error

    def wait_for_data(self, timeout_s: float) -> None:
        """Prepare the socket for a long wait: set its timeout, and turn on TCP keepalive."""
        self._socket.settimeout(timeout_s)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        # TCP_KEEPALIVE is the name that macOS has for TCP_KEEPIDLE.
        for option, value in (("TCP_KEEPIDLE", 15), ("TCP_KEEPALIVE", 15), ("TCP_KEEPINTVL", 5), ("TCP_KEEPCNT", 3)):
            if hasattr(socket, option):
                self._socket.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)

    def has_backlog(self, response: http.client.HTTPResponse) -> bool:
        """Return whether more of ``response`` has arrived than the end of what was read last, such as of a chunk."""
        sock = self._socket
        size = 0
        timeout_s = self._socket.gettimeout()
        sock.settimeout(0)
        # It may be in the buffer of Python, of TLS or of the system.
        with contextlib.suppress(BlockingIOError, ssl.SSLWantReadError):
            size += 0 if response.isclosed() else len(response.fp.peek())
            size += sock.pending() if isinstance(sock, ssl.SSLSocket) else 0
            size += len(peek(sock, BACKLOG))
        sock.settimeout(timeout_s)
        return size >= BACKLOG

    def is_fresh(self) -> bool:
        """Return whether the server has neither closed this idle connection nor sent anything."""
        try:
            with _Selector() as selector:
                selector.register(self._socket, selectors.EVENT_READ)
                return not selector.select(0)
        except (OSError, ValueError) as error:
            raise_interruption(error)
            return False

    def pass_over(self) -> None:
        """Have the next connection try another of the server's addresses first."""
        if self._http.sock is not None:
            dialing.pass_over(self._peer[0], self._http.sock)

    def interrupt(self) -> None:
        """Interrupt another thread that reads from this connection."""
        found = self._http.sock
        if found is not None:
            with contextlib.suppress(OSError):  # the reply may have ended meanwhile
                shut_down(found)

    def close(self) -> None:
        self.closed = True
        self._http.close()

    def abandon(self) -> None:
        """Close the socket in a forked child. `close` would hang there if a thread was reading during the fork."""
        self.closed = True
        if self._http.sock is not None:
            os.close(self._http.sock.detach())
