"""Sends requests to a Kubernetes API server, and converts its error responses to holdfast exceptions."""

from __future__ import annotations

import contextlib
import http.client
import json
import os
import selectors
import socket
from typing import Any, NamedTuple, cast
from urllib.parse import SplitResult, urlsplit

from .....clock import monotonic
from .....errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable
from .....secret_url import SecretUrl
from ....common.connection_pool import ConnectionPool
from ...store import Throttled
from .access import ClusterAccess

MAX_CONNECTIONS = 8
"""The maximum number of pooled connections to the Kubernetes API server per process. A few are enough, because each
request needs one only briefly.
"""

LONGEST_PAUSE_S = 30.0
"""The upper limit, in seconds, on a pause that the server requests with a Retry-After header."""

NOT_READY = (403, 500, 503)
"""The HTTP statuses that Kubernetes returns for ``/readyz`` while its API server is starting. 403 is among them,
because even that request is forbidden until the server has loaded its RBAC roles.
"""

VERBS = ("get", "create", "update", "watch", "delete", "list")
"""The RBAC verbs that holdfast must be allowed to use on the Kubernetes Lease objects in its namespace."""

RULE = f'{{apiGroups: ["coordination.k8s.io"], resources: ["leases"], verbs: [{", ".join(VERBS)}]}}'


class ApiReply(NamedTuple):
    """The status, the content and the ``Date`` header of an HTTP reply."""

    status: int
    content: dict[str, Any]
    date: str | None


class ApiServer:
    """The connections of one process to a Kubernetes API server."""

    def __init__(self, access: ClusterAccess) -> None:
        self.access = access
        self._pool = self._new_pool()
        self._streams: set[ApiConnection] = set()

    def _new_pool(self) -> ConnectionPool[ApiConnection]:
        return ConnectionPool(MAX_CONNECTIONS, lambda timeout_s: ApiConnection(self.access, timeout_s), str(self))

    def __str__(self) -> str:
        return f"Kubernetes at {self.access.server}"

    def request(self, method: str, path: str, body: Any, timeout_s: float, accept: str = "") -> ApiReply:
        """Send a request to the Kubernetes API server, and return the reply if its status is 200, 201, 404 or 409.

        Any other status raises a `HoldfastError`. A broken connection raises an `OSError`.
        """
        until = monotonic() + timeout_s
        status, headers, data = self._exchange(method, path, body, accept, until)
        if status == 401:
            self.access.refused()
            # The idle connections may have been opened with a client certificate that has since expired.
            self._pool.discard_idle()
            status, headers, data = self._exchange(method, path, body, accept, until)
        elif status == 403:
            # A Kubernetes API server that has just started answers every request with 403 until it has loaded its RBAC
            # roles, so check whether it is ready.
            if self._exchange("GET", "/readyz", None, "", until)[0] in NOT_READY:
                refusal = self.error(status, parsed(data), None, is_write=False)
                raise Unavailable(
                    "the Kubernetes API server refused the request; either the server is not ready, or this "
                    f"user may not check the server's readiness: {refusal}"
                )
            status, headers, data = self._exchange(method, path, body, accept, until)
        content = parsed(data)
        if status in (200, 201, 404, 409):
            return ApiReply(status, content, headers.get("Date"))
        raise self.error(status, content, headers.get("Retry-After"), is_write=method != "GET")

    def _exchange(
        self, method: str, path: str, body: Any, accept: str, until: float
    ) -> tuple[int, http.client.HTTPMessage, bytes]:
        """Send a request, and return the status, the headers and the content of the reply."""
        pool = self._pool  # Keep a reference, because `close` may replace `self._pool` during the request.
        connection = self._connect(pool, max(0.001, until - monotonic()))
        try:
            return connection.send(method, path, body, accept, max(0.001, until - monotonic()))
        except BaseException:  # after an interrupt, the reply may still arrive on this connection
            connection.close()
            raise
        finally:
            pool.give_back(connection)

    def _connect(self, pool: ConnectionPool[ApiConnection], timeout_s: float) -> ApiConnection:
        try:
            return pool.take(timeout_s)
        except OSError as error:
            if isinstance(error, HoldfastError):
                raise
            raise Unavailable(f"{self} cannot be reached: {error or type(error).__name__}") from error

    def error(self, status: int, content: dict[str, Any], retry_after: str | None, *, is_write: bool) -> HoldfastError:
        """Return the exception for an error status of the Kubernetes API server."""
        text = f"{self}: {content.get('message') or f'HTTP status {status}'}"
        pause_s = min(float(retry_after), LONGEST_PAUSE_S) if retry_after and retry_after.isdigit() else 0.5
        if status == 429:
            return Throttled(text, pause_s)
        if status == 401:
            # The API server may not know a newly issued access token yet. Treat this as temporary, so that the client
            # does not give up its locks because of it.
            return Unavailable(f"{text}: the Kubernetes API server does not accept the credentials of this client")
        if status == 403 and " cannot " in text:
            # Only a 403 that says "cannot" is a missing permission. Others mean that a quota is exceeded or the
            # namespace is being deleted.
            return Misuse(f"{text}; holdfast needs a Role in Kubernetes RBAC with this rule: {RULE}")
        if status < 500:
            return Misuse(text)
        return OutcomeUnknown(text) if is_write else Throttled(text, pause_s)

    def open_stream(self, timeout_s: float) -> ApiConnection:
        """Open a connection to the Kubernetes API server for a long-running streaming response, such as a watch."""
        connection = ApiConnection(self.access, timeout_s)
        self._streams.add(connection)
        return connection

    def close_stream(self, connection: ApiConnection) -> None:
        """Close a connection from `open_stream`."""
        self._streams.discard(connection)
        connection.close()

    def close(self) -> None:
        """Close all connections to the API server. Later requests open new ones."""
        self._pool.close()
        self._pool = self._new_pool()

    def abandon(self) -> None:
        """Close the connections that a forked child process inherited. The parent process can still use them."""
        for connection in (*self._pool, *self._streams):
            connection.abandon()
        self._streams.clear()
        self._pool = self._new_pool()


def _split(address: str, what: str, schemes: tuple[str, ...]) -> tuple[SplitResult, str, int]:
    """Parse the URL ``address``, and return the parsed URL, its host and its port.

    Raises `Misuse` if the URL is invalid. ``what`` says in that error message whose address it is.
    """
    with contextlib.suppress(ValueError):  # hide this error, since it may quote part of a password
        url = urlsplit(address)
        if url.scheme in schemes and url.hostname:
            return url, url.hostname, url.port or (443 if url.scheme == "https" else 80)
    forms = " or ".join(f"{scheme}://host:port" for scheme in schemes)
    raise Misuse(f"the address of {what} must have the form {forms}, not {SecretUrl(address)!r}")


class ApiConnection:
    """An HTTP connection to a Kubernetes API server or to Consul, used by one thread at a time."""

    def __init__(self, access: ClusterAccess, timeout_s: float) -> None:
        self.closed = False
        self.idle_since = monotonic()
        self._access = access
        url, host, port = _split(access.server, "the Kubernetes API server", ("https", "http"))
        self._prefix = url.path.rstrip("/")
        if access.proxy:
            _, proxy_host, proxy_port = _split(access.proxy, "the proxy for Kubernetes", ("http",))
            self._http = http.client.HTTPConnection(proxy_host, proxy_port, timeout=timeout_s)
            self._http.set_tunnel(host, port)
        else:
            self._http = http.client.HTTPConnection(host, port, timeout=timeout_s)
        self._http.auto_open = 0  # an automatic reconnect by http.client would not use TLS
        tls = access.tls() if url.scheme == "https" else None
        try:
            self._http.connect()
            if tls is not None:
                self._http.sock = tls.wrap_socket(self._socket, server_hostname=access.host_in_certificate or host)
        except BaseException:
            self._http.close()
            raise

    @property
    def _socket(self) -> socket.socket:
        found: socket.socket | None = self._http.sock
        if found is None:
            raise ConnectionResetError("the connection to the server is closed")
        return found

    def start(self, method: str, path: str, body: Any, accept: str, timeout_s: float) -> http.client.HTTPResponse:
        """Send an HTTP request, and return the reply as soon as its headers have arrived."""
        self._socket.settimeout(timeout_s)
        headers = {"Accept": accept or "application/json", "User-Agent": "holdfast", **self._access.headers()}
        text = None
        if body is not None:
            text, headers["Content-Type"] = json.dumps(body).encode(), "application/json"
        try:
            self._http.request(method, self._prefix + path, text, headers)
            return self._http.getresponse()
        except http.client.HTTPException as error:
            raise ConnectionError(f"the server's reply is not valid HTTP: {error!r}") from error

    def wait_for_data(self, timeout_s: float) -> None:
        """Prepare the socket for a long wait for the server's reply: set its timeout, and turn on TCP keepalive."""
        self._socket.settimeout(timeout_s)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        for option, value in (("TCP_KEEPIDLE", 15), ("TCP_KEEPINTVL", 5), ("TCP_KEEPCNT", 3)):
            if hasattr(socket, option):  # some operating systems lack these socket options
                self._socket.setsockopt(socket.IPPROTO_TCP, getattr(socket, option), value)

    def send(
        self, method: str, path: str, body: Any, accept: str, timeout_s: float
    ) -> tuple[int, http.client.HTTPMessage, bytes]:
        """Send a request, and return the status, the headers and the content of the reply."""
        reply = self.start(method, path, body, accept, timeout_s)
        try:
            data = reply.read()
        except http.client.HTTPException as error:
            raise ConnectionError(f"the reply was cut off: {error!r}") from error
        if reply.will_close:
            self.close()
        return reply.status, reply.headers, data

    def is_fresh(self) -> bool:
        """Return whether this idle connection can be reused, that is, whether the server has neither
        closed it nor sent anything.
        """
        try:
            with selectors.DefaultSelector() as selector:
                selector.register(self._socket, selectors.EVENT_READ)
                return not selector.select(0)
        except (OSError, ValueError):
            return False

    def interrupt(self) -> None:
        """Interrupt another thread that reads from this connection."""
        found = self._http.sock
        if found is not None:
            # The socket may already be closed, because the reply has ended meanwhile.
            with contextlib.suppress(OSError):
                # Call the plain socket's shutdown, because `ssl.SSLSocket.shutdown` would remove the TLS layer while
                # another thread is still reading through it.
                socket.socket.shutdown(found, socket.SHUT_RDWR)

    def close(self) -> None:
        self.closed = True
        self._http.close()

    def abandon(self) -> None:
        """In a forked child process, close the inherited socket.

        Use this there instead of `close`. `close` would hang if a thread of the parent was
        reading a reply during the fork.
        """
        self.closed = True
        if self._http.sock is not None:
            os.close(self._http.sock.detach())


def parsed(data: bytes) -> dict[str, Any]:
    """Parse the JSON object in a reply from the Kubernetes API server."""
    try:
        found: Any = json.loads(data)
    except ValueError:
        found = None
    if isinstance(found, dict):
        return cast(dict[str, Any], found)
    return {"message": " ".join(data.decode(errors="replace").split())[:300]}
