"""HTTP servers to route to, and nginx before them. ``python -m bench.http_servers PORT`` runs one server."""

from __future__ import annotations

import http.client
import shutil
import sys
from collections.abc import Sequence
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

from holdfast.lab.servers.server import NotInstalled, ServerProcess


def get(node: str, key: str, timeout_s: float) -> str:
    """Return the address of the server that answers a request to ``node``, on a new connection."""
    connection = http.client.HTTPConnection(node, timeout=timeout_s)
    try:
        connection.request("GET", f"/{key}")
        reply = connection.getresponse()
        if reply.status != 200 or not (address := reply.getheader("Node")):
            raise ConnectionError(f"{node} answered {reply.status} without a server's address")
        return address
    finally:
        connection.close()


class HttpServer(ServerProcess):
    """A server that answers each GET with its own address."""

    @property
    def node(self) -> str:
        return f"127.0.0.1:{self.port}"

    def argv(self) -> list[str]:
        return [sys.executable, "-P", __file__, str(self.port)]

    def answers(self) -> bool:
        return bool(get(self.node, "", 5))


class Nginx(HttpServer):
    """nginx as one process, with ``hash … consistent`` and its default handling of failures."""

    def __init__(self, folder: Path, nodes: Sequence[str], timeout_s: float) -> None:
        super().__init__(folder)
        self._nodes, self._timeout_ms = nodes, round(timeout_s * 1000)

    def argv(self) -> list[str]:
        binary = shutil.which("nginx") or shutil.which("/usr/sbin/nginx")
        if binary is None:
            raise NotInstalled("nginx", "nginx")
        folders = " ".join(f"{kind}_temp_path .;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
        timeouts = " ".join(f"proxy_{kind}_timeout {self._timeout_ms}ms;" for kind in ("connect", "send", "read"))
        servers = " ".join(f"server {node};" for node in self._nodes)
        (self.folder / "nginx.conf").write_text(
            f"""daemon off; master_process off; pid pid; events {{}}
            http {{
                access_log off; {folders} {timeouts}
                upstream web {{ hash $uri consistent; {servers} }}
                server {{ listen {self.node}; location / {{ proxy_pass http://web; }} }}
            }}"""
        )
        return [binary, "-p", str(self.folder), "-c", "nginx.conf", "-e", "stderr"]


class _Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(200)
        self.send_header("Node", f"127.0.0.1:{sys.argv[1]}")
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


if __name__ == "__main__":
    ThreadingHTTPServer.request_queue_size = 128
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), _Handler).serve_forever()
