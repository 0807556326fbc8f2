"""HTTP servers that find their clients through a group. One is killed, one drains, one joins, and no request fails.

python examples/routed_service.py                              # on the embedded engine; or on yours:
python examples/routed_service.py --engine redis://localhost
"""

from __future__ import annotations

import http.client
import secrets
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from multiprocessing import get_context

import harness

import holdfast
from holdfast.hooks import RouteEvent


class Handler(BaseHTTPRequestHandler):
    def do_GET(self) -> None:
        self.send_response(204)
        self.end_headers()

    def log_message(self, format: str, *args: object) -> None:
        pass


def serve(url: str, group: str, ttl_s: float) -> None:
    """Serve until SIGTERM. Then leave the rings, finish the open requests, and leave the group."""
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    with holdfast.connect(url) as hf, ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        member = hf.group(group).join(f"127.0.0.1:{server.server_port}".encode(), ttl_s)
        while not stop.is_set():
            time.sleep(0.1)
        member.drain()
        server.shutdown()


def get(node: str) -> str:
    connection = http.client.HTTPConnection(node, timeout=5)
    try:
        connection.request("GET", "/")
        connection.getresponse().read()
    finally:
        connection.close()
    return node


def main() -> None:
    given, group = harness.options(__doc__, ttl=3.0), f"web-{secrets.token_hex(4)}"
    arguments = given.engine, group, given.ttl
    servers = [get_context("spawn").Process(target=serve, args=arguments, daemon=True) for _ in range(4)]
    answers = Counter[str]()

    def show(event: RouteEvent) -> None:
        if event.kind in ("added", "avoided", "removed"):
            print(" ", event.kind, event.node, event.why)

    with holdfast.connect(given.engine) as hf, hf.group(group).ring(hooks=[show]) as ring:
        router = holdfast.Router(ring, hooks=[show])

        def call_until(is_done: Callable[[], bool]) -> None:
            while not is_done():
                if len(ring):
                    answers[router.call(f"user:{answers.total()}", get)] += 1
                time.sleep(0.01)

        print("three servers start")
        for server in servers[:3]:
            server.start()
        call_until(lambda: len(answers) == 3)
        print("one is killed, and another starts")
        servers[0].kill()
        servers[3].start()
        call_until(lambda: len(answers) == 4 and len(ring) == 3)
        print("one drains")
        servers[1].terminate()
        call_until(lambda: not servers[1].is_alive())
    print(f"{answers.total()} requests were answered by {len(answers)} servers, and none failed")


if __name__ == "__main__":
    main()
