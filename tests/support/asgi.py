"""Serve an ASGI application with uvicorn, in a thread of the test."""

import contextlib
import threading
from collections.abc import Iterator
from typing import Any

import httpx
import uvicorn

from holdfast.lab.servers import eventually, free_port


@contextlib.contextmanager
def served(app: Any) -> Iterator[httpx.Client]:
    """Over HTTP, from start-up to shutdown."""
    port = free_port()
    server = uvicorn.Server(uvicorn.Config(app, port=port, log_level="warning", ws="none"))
    thread = threading.Thread(target=server.run)
    thread.start()
    try:
        eventually(lambda: server.started or not thread.is_alive())
        with httpx.Client(base_url=f"http://127.0.0.1:{port}", timeout=50) as http:
            yield http
    finally:
        server.should_exit = True
        thread.join(20)
