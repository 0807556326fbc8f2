"""A connection of PyMySQL that insists on TLS if it was asked for, and gives access to its timeouts and socket."""

import socket
import ssl
from typing import Any

import pymysql  # type: ignore[import-untyped]
from pymysql.constants import CLIENT, CR  # type: ignore[import-untyped]


class PyMySqlConnection(pymysql.connections.Connection):  # type: ignore[misc]
    _wants_tls = False
    _sock: Any
    address = ""

    def _create_ssl_ctx(self, sslp: Any) -> Any:
        if sslp:
            self._wants_tls = True
            return super()._create_ssl_ctx(sslp)  # pyright: ignore[reportAttributeAccessIssue, reportUnknownMemberType, reportUnknownVariableType]
        # Without TLS settings, newer PyMySQL releases encrypt if they can, but do not verify the server. They still
        # load the system's CA certificates, which is the slowest part of connecting. This context skips that.
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
        return context

    def _request_authentication(self: Any) -> None:
        if self._wants_tls and not self.server_capabilities & CLIENT.SSL:  # PyMySQL 1.1 would log in unencrypted
            raise pymysql.err.OperationalError(CR.CR_SSL_CONNECTION_ERROR, "TLS is required, but the server has none")
        super()._request_authentication()  # pyright: ignore[reportAttributeAccessIssue, reportUnknownMemberType]

    def set_timeout(self, timeout_s: float) -> None:
        """Limit each later read and write."""
        self._read_timeout = self._write_timeout = timeout_s

    def current_socket(self) -> socket.socket | None:
        sock: socket.socket | None = self._sock
        return sock

    def abandon(self) -> None:
        """Close the socket, and send nothing."""
        # Closing the reader would wait for ever for a thread that was reading at the fork.
        sock = self._sock
        self._sock = None
        self._rfile = None
        if sock is not None and (fd := sock.detach()) >= 0:
            socket.close(fd)


def wants_tls(connection: Any) -> bool:
    # Newer releases of PyMySQL set `ssl` even if the user did not ask for TLS.
    return bool(getattr(connection, "_ssl_required", connection.ssl))
