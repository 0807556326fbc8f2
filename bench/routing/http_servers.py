"""HTTP servers to route to, and proxies before them. ``python -m bench.routing.http_servers PORT`` runs one server."""

import http.client
import os
import random
import shutil
import sys
import time
from collections.abc import Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import NamedTuple

from holdfast.lab.servers.server import NotInstalled, ServerProcess

SLOW_S = 0.3


class Reply(NamedTuple):
    status: int
    node: str
    """The address of the server that has answered, or empty if a proxy did."""


def ask(node: str, method: str, key: str, timeout_s: float, id: str = "") -> Reply:
    """Make a request on a new connection. The server that gets it notes its ``id``."""
    connection = http.client.HTTPConnection(node, timeout=timeout_s)
    try:
        connection.request(method, f"/{key}", headers={"Id": id} if id else {})
        reply = connection.getresponse()
        return Reply(reply.status, reply.getheader("Node") or "")
    finally:
        connection.close()


class HttpServer(ServerProcess):
    """A server that answers each request with its own address."""

    @property
    def node(self) -> str:
        return f"127.0.0.1:{self.port}"

    def argv(self) -> list[str]:
        return [sys.executable, "-P", __file__, str(self.port)]

    def answers(self) -> bool:
        return ask(self.node, "GET", "", 5).status == 200

    def behave(self, mode: str) -> None:
        """Make the server ``slow``, ``overloaded`` or ``well``."""
        ask(self.node, "PUT", mode, 5)

    def received(self) -> list[str]:
        """Return the ids of the requests that the server has read."""
        return (self.folder / "ids").read_text().split()


class Proxy(HttpServer):
    """A proxy that hashes the path consistently, and sends no POST again that may have arrived."""

    def __init__(self, folder: Path, nodes: Sequence[str], timeout_s: float) -> None:
        super().__init__(folder)
        self._nodes, self._timeout_ms = nodes, round(timeout_s * 1000)


def _program(name: str) -> str:
    binary = shutil.which(name) or shutil.which(f"/usr/sbin/{name}")
    if binary is None:
        raise NotInstalled(name, name)
    return binary


class Nginx(Proxy):
    def argv(self) -> list[str]:
        folders = " ".join(f"{kind}_temp_path .;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        timeouts = " ".join(f"proxy_{kind}_timeout {self._timeout_ms}ms;" for kind in ("connect", "send", "read"))
        servers = " ".join(f"server {node} max_fails=3 fail_timeout=1s;" for node in self._nodes)
        (self.folder / "nginx.conf").write_text(
            f"""daemon off; master_process off; pid pid; events {{}}
            http {{
                access_log off; {folders} {timeouts} proxy_next_upstream error timeout http_503;
                upstream web {{ hash $uri consistent; {servers} }}
                server {{ listen {self.node}; location / {{ proxy_pass http://web; }} }}
            }}"""
        )
        return [_program("nginx"), "-p", str(self.folder), "-c", "nginx.conf", "-e", "stderr"]


class Haproxy(Proxy):
    def argv(self) -> list[str]:
        lines = [
            "global",
            "maxconn 1000",
            "listen web",
            f"bind {self.node}",
            "mode http",
            "timeout client 10s",
            *(f"timeout {kind} {self._timeout_ms}ms" for kind in ("connect", "server", "check")),
            "balance uri",
            "hash-type consistent",
            "retries 4",
            "option redispatch 1",
            "retry-on conn-failure empty-response response-timeout 503",
            "http-request disable-l7-retry if METH_POST",
            "option httpchk GET /",
            "default-server check inter 500ms fall 2 rise 1 observe layer7 error-limit 3 on-error mark-down",
            *(f"server s{number} {node}" for number, node in enumerate(self._nodes)),
        ]
        (self.folder / "haproxy.cfg").write_text("".join(f"{line}\n" for line in lines))
        return [_program("haproxy"), "-db", "-f", "haproxy.cfg"]


class _Handler(BaseHTTPRequestHandler):
    mode = "/well"
    ids: int

    def do_GET(self) -> None:
        if id := self.headers.get("Id"):
            os.write(self.ids, f"{id}\n".encode())
        if self.mode == "/slow":
            time.sleep(SLOW_S)
        self.send_response(503 if self.mode == "/overloaded" and random.random() < 0.5 else 200)
        self.send_header("Node", f"127.0.0.1:{sys.argv[1]}")
        self.send_header("Content-Length", "0")
        self.end_headers()

    def do_POST(self) -> None:
        self.do_GET()

    def do_PUT(self) -> None:
        _Handler.mode = self.path
        self.do_GET()

    def log_message(self, format: str, *args: object) -> None:
        pass


if __name__ == "__main__":
    _Handler.ids = os.open("ids", os.O_WRONLY | os.O_CREAT | os.O_APPEND)
    ThreadingHTTPServer.request_queue_size = 1024
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), _Handler).serve_forever()
