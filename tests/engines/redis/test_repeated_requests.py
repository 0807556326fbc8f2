"""A repeated request writes again, since WAIT covers only the writes of its own connection."""

from typing import Any

import pytest

pytest.importorskip("redis")

from holdfast.model import Claim, Fence, Turnstile
from tests.support.redis_scripts import ScriptClient, ScriptServer

FENCE = Fence("lock:x", 1, "a", 1)


def count_writes(server: ScriptServer) -> int:
    return int(server.command("INFO", "persistence").partition(b"rdb_changes_since_last_save:")[2].split()[0])


@pytest.mark.parametrize(
    ("operation", "arguments"),
    [
        pytest.param("enter", (Turnstile("semaphore", "x", 2), Claim("a", 1, 10.0), False), id="enter"),
        pytest.param("open", ("x", FENCE), id="open a cell"),
        pytest.param("put", ("x", FENCE, 1, "put", b"value", []), id="write a cell"),
    ],
)
def test_a_repeated_request_writes_even_on_a_full_server(operation: str, arguments: tuple[Any, ...]) -> None:
    server = ScriptServer()
    client = ScriptClient(server)
    client.call(client.engine.open("x", FENCE))
    request = getattr(client.engine, operation)(*arguments)
    first_reply = client.call(request)
    writes = count_writes(server)
    server.command("CONFIG", "SET", "maxmemory", "1")
    try:
        assert client.call(request) == first_reply
    finally:
        server.command("CONFIG", "SET", "maxmemory", "0")
    assert count_writes(server) > writes
