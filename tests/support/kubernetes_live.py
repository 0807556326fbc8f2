"""An API server of Kubernetes behind a proxy that refuses requests, or loses their replies."""

import contextlib
import http.client
import json
import ssl
import threading
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, NamedTuple

from holdfast.lab.servers.kubernetes import KubernetesServer

WRITES = ("POST", "PUT", "DELETE")
STATUS = b'{"kind": "Status", "message": "refused by the test"}'


class Refusal(NamedTuple):
    """What the proxy answers to the next requests of some kinds in place of the server's reply."""

    methods: tuple[str, ...]
    status: int
    headers: dict[str, str]
    is_done: bool
    """Whether the server gets the request nevertheless."""
    body: bytes


class RefusingApi:
    """A proxy for one namespace. `refuse` says what it does with the next requests."""

    def __init__(self, server: KubernetesServer) -> None:
        self.refusals: list[Refusal] = []
        self.refused = 0
        self.watches = 0
        self.mutate: Callable[[bytes], bytes] = lambda body: body
        """What a webhook does to the body of a request."""
        self.is_silent = False
        """Whether replies to a watch have no events, as behind a load balancer that has lost the server."""
        self.events: list[dict[str, Any]] = []
        """Events that begin the next replies to a watch, and end them."""
        api = self

        class Handler(BaseHTTPRequestHandler):
            protocol_version = "HTTP/1.1"

            def log_message(self, *args: Any) -> None:
                pass

            def do_GET(self) -> None:
                api.answer(self, server)

            do_PUT = do_POST = do_DELETE = do_GET  # noqa: N815

        self._http = ThreadingHTTPServer(("127.0.0.1", 0), Handler)
        self._http.daemon_threads = True
        threading.Thread(target=self._http.serve_forever, daemon=True).start()
        file = server.kubeconfig(server.new_namespace())
        config = json.loads(file.read_text())
        config["clusters"][0]["cluster"] = {"server": f"http://127.0.0.1:{self._http.server_address[1]}"}
        self.kubeconfig = Path(f"{file}.proxy")
        self.kubeconfig.write_text(json.dumps(config))
        self.url = f"kubernetes://?kubeconfig={self.kubeconfig}"

    def refuse(
        self,
        *methods: str,
        status: int,
        times: int = 1,
        is_done: bool = False,
        headers: dict[str, str] | None = None,
        body: bytes = STATUS,
    ) -> None:
        """Answer the next requests with an error. A watch has the method WATCH."""
        self.refusals += [Refusal(methods, status, headers or {}, is_done, body)] * times

    def answer(self, client: BaseHTTPRequestHandler, server: KubernetesServer) -> None:
        body = client.rfile.read(int(client.headers.get("Content-Length", 0)))
        is_watch = "watch=1" in client.path
        method = "WATCH" if is_watch else client.command
        refusal = next((one for one in self.refusals if method in one.methods), None)
        if refusal is not None:
            self.refusals.remove(refusal)
            self.refused += 1
        if is_watch:
            self.watches += 1
            if self.events:
                return self.reply(client, 200, {}, json.dumps(self.events.pop(0)).encode() + b"\n")
        upstream = http.client.HTTPSConnection(
            server.address, timeout=300, context=ssl.create_default_context(cafile=str(server.ca))
        )
        with contextlib.closing(upstream), contextlib.suppress(OSError):
            if refusal is None or refusal.is_done:
                headers = {
                    name: value for name, value in client.headers.items() if name not in ("Host", "Content-Length")
                }
                upstream.request(client.command, client.path, self.mutate(body), headers)
                found = upstream.getresponse()
                if is_watch:
                    return self.stream(client, found)
                status, data = found.status, found.read()
            if refusal is None:
                return self.reply(client, status, {}, data)
            return self.reply(client, refusal.status, refusal.headers, refusal.body)

    @staticmethod
    def reply(client: BaseHTTPRequestHandler, status: int, headers: dict[str, str], data: bytes) -> None:
        client.send_response(status)
        for name, value in {**headers, "Content-Length": str(len(data))}.items():
            client.send_header(name, value)
        client.end_headers()
        client.wfile.write(data)

    def stream(self, client: BaseHTTPRequestHandler, found: http.client.HTTPResponse) -> None:
        client.send_response(found.status)
        client.send_header("Transfer-Encoding", "chunked")
        client.end_headers()
        for line in found:
            if self.is_silent:
                continue
            client.wfile.write(b"%x\r\n%s\r\n" % (len(line), line))
        client.wfile.write(b"0\r\n\r\n")

    def close(self) -> None:
        self._http.shutdown()
        self._http.server_close()
