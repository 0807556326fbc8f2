"""Opens connections of `http.client` through `dialing`."""

import http.client
import socket
import ssl

from . import dialing


def on_socket(sock: socket.socket, host: str, port: int) -> http.client.HTTPConnection:
    """Return a connection that owns ``sock``, and whose requests are for ``host``."""
    try:
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        connection = http.client.HTTPConnection(host, port)
    except BaseException:
        sock.close()
        raise
    connection.sock = sock
    connection.auto_open = 0  # an automatic reconnect would use neither TLS nor `dialing`
    return connection


def connect(host: str, port: int, timeout_s: float, tls: ssl.SSLContext | None = None) -> http.client.HTTPConnection:
    """Return a connection for a caller that makes a single attempt. Raises `OSError`."""
    sock = dialing.connect(host, port, timeout_s)
    return on_socket(sock if tls is None else tls.wrap_socket(sock, server_hostname=host), host, port)


def open_tunnel(sock: socket.socket, host: str, port: int, login: str) -> None:
    """Have the proxy at the other end of ``sock`` connect it to ``host``. The proxy looks that name up."""
    server = f"[{host}]:{port}" if ":" in host else f"{host.encode('idna').decode()}:{port}"
    authorization = f"Proxy-Authorization: {login}\r\n" if login else ""
    sock.sendall(f"CONNECT {server} HTTP/1.1\r\nHost: {server}\r\n{authorization}\r\n".encode())
    with http.client.HTTPResponse(sock, method="CONNECT") as response:
        response.begin()
    if response.status != 200:
        raise OSError(f"Tunnel connection failed: {response.status} {response.reason}")
