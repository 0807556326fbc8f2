"""Send a service more requests at once than it has threads or connections, to see whether it starves a lock's holder.

A starved holder goes on only after waiters have timed out. So these tests give the service timeouts that never run out,
and expect a 200 for every request: a slow machine only takes longer, and a starved holder hangs.
"""

import contextlib
import json
import re
import socket
from collections.abc import Callable, Mapping, Sequence
from http.client import HTTPConnection
from typing import Any, NamedTuple

import holdfast
from holdfast.lab.servers import eventually

PATIENCE_S = 120


class Post(NamedTuple):
    path: str
    headers: Mapping[str, str] = {}


class Answer(NamedTuple):
    status: int
    body: bytes

    def json(self) -> Any:
        assert self.status == 200, self
        return json.loads(self.body)


def without_timeouts(program: str) -> str:
    """Return ``program`` with timeouts and a circuit breaker that outlast any test."""
    patient, count = re.subn(r"""\b(timeout_s=|fail_fast_s=|FAIL_FAST_S": )\d+""", r"\g<1>3600", program)
    assert count, "this program has no timeout"
    return patient


def burst(
    port: int,
    posts: Sequence[Post],
    busy: Sequence[holdfast.Lock],
    has_arrived: Callable[[], bool] = lambda: True,
) -> list[Answer]:
    """Send all of ``posts`` while the locks ``busy`` are taken, then release the locks, and return the answers.

    The locks are released once the service waits for one of them, and ``has_arrived()`` is true.
    """
    eventually(lambda: _is_listening(port), PATIENCE_S)
    with contextlib.ExitStack() as connections:
        sent: list[HTTPConnection] = []
        with contextlib.ExitStack() as leases:
            for lock in busy:
                leases.enter_context(lock)
            for post in posts:
                connection = HTTPConnection("127.0.0.1", port, timeout=PATIENCE_S)
                connections.callback(connection.close)
                connection.request("POST", post.path, headers={"Connection": "close", **post.headers})
                sent.append(connection)
            eventually(lambda: has_arrived() and any(lock.waiters() for lock in busy), PATIENCE_S)
        return [_answer(connection) for connection in sent]


def _is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _answer(connection: HTTPConnection) -> Answer:
    # gunicorn waits until the client closes, so the next answer may depend on this close.
    with contextlib.closing(connection), connection.getresponse() as response:
        return Answer(response.status, response.read())
