"""A server that has stopped answering gets few connections, and a closed connection raises no error of its socket."""

import contextlib
import errno
import selectors
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import Mock

import pytest

from holdfast._transport import gate
from holdfast._transport.redis import driver
from holdfast._transport.redis.connections import RedisConnection
from holdfast._transport.redis.protocol import pack
from holdfast._transport.redis.target import target_at
from holdfast.engines import engine_for
from holdfast.errors import OutcomeUnknown, Unavailable
from holdfast.lab.servers import eventually
from holdfast.lab.servers.redis import RedisServer
from holdfast.model import Claim, Turnstile

PING = pack("PING")
LOCK = Turnstile("lock", "x", 1)


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RedisServer]:
    with RedisServer(tmp_path_factory.mktemp("silence")) as server:
        yield server


def ping(server: RedisServer, timeout_s: float) -> Any:
    try:
        with contextlib.closing(RedisConnection(target_at(server.url, False), timeout_s)) as connection:
            return connection.exchange(PING, 1, timeout_s)[0]
    except Unavailable as error:
        return error


def accepted(server: RedisServer) -> int:
    return int(server.command("INFO", "stats").partition(b"total_connections_received:")[2].split()[0])


def test_a_hung_server_gets_few_connections_until_it_answers_one(
    server: RedisServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(gate, "ATTEMPT_EVERY_S", 3600.0)
    driver.gate_of.cache_clear()
    before = accepted(server)
    with ThreadPoolExecutor(2) as threads:
        server.pause()
        try:
            ping(server, 0.05)
            patient = threads.submit(ping, server, 60.0)
            eventually(lambda: driver.gate_of(target_at(server.url, False).where)._attempt_at > float("-inf"))
            assert all(isinstance(ping(server, 0.01), Exception) for _ in range(40))
            without_turn = threads.submit(ping, server, 60.0)
        finally:
            server.resume()
        assert not isinstance(patient.result(), Exception)
        assert not isinstance(without_turn.result(), Exception)
    assert accepted(server) - before <= gate.FREE_ATTEMPTS + 3  # the first, the last, and that for INFO


def test_a_request_on_a_closed_connection_gets_an_error_as_its_reply(server: RedisServer) -> None:
    connection = RedisConnection(target_at(server.url, False), 30.0)
    connection.close()
    assert isinstance(connection.ask(PING, 30.0), OutcomeUnknown)
    assert [type(reply) for reply in connection.exchange(PING * 2, 2, 1.0)] == [OutcomeUnknown] * 2


def test_a_quorum_is_unavailable_to_a_process_without_free_descriptors(monkeypatch: pytest.MonkeyPatch) -> None:
    engine = engine_for("redis+quorum://127.0.0.1:1,127.0.0.1:2,127.0.0.1:3")
    monkeypatch.setattr(selectors, "DefaultSelector", Mock(side_effect=OSError(errno.EMFILE, "Too many open files")))
    with contextlib.closing(engine.blocking_link()) as link, pytest.raises(Unavailable, match="Too many open files"):
        link.call(engine.ping(), 30.0)


def test_only_a_batch_of_renewals_gets_a_connection_beyond_the_pool(server: RedisServer) -> None:
    engine = engine_for(server.url)
    link: Any = engine.blocking_link()
    link._pool._size = 1
    is_lent, may_end = threading.Event(), threading.Event()
    with contextlib.closing(link), ThreadPoolExecutor(1) as threads:
        threads.submit(link._pool.lend, lambda _: (is_lent.set(), may_end.wait(60)), 60.0)
        is_lent.wait(60)
        (release,) = link.call_many([engine.leave(LOCK, "a", True)], 0.05)
        (renewal,) = link.call_many([*engine.renew([(LOCK, Claim("a", 1, 60.0))])], 30.0)
        may_end.set()
    assert "were in use" in str(release)
    assert not isinstance(renewal, Exception)
