"""A reply counts only for its own call, whatever a pooler or a proxy in between does."""

import asyncio
import contextlib
import secrets
import select
import socket
import socketserver
import threading
from collections.abc import Callable, Iterator
from typing import Any

import pytest

import holdfast
from holdfast.contract import Request
from holdfast.engines.postgres import connection
from holdfast.engines.postgres.engine import PostgresEngine
from holdfast.engines.postgres.pipeline import CallPipeline, UnsentCall
from holdfast.engines.postgres.schema import ENTER, RENEW, TEXT, Statement
from holdfast.engines.postgres.system import System
from holdfast.errors import Misuse, OutcomeUnknown, Unavailable, Unsupported
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.model import Claim, State, Turnstile
from tests.support.postgres_live import behind

TIMEOUT_S = 30.0
READY = b"Z\0\0\0\5I"
SYNC = b"S\0\0\0\4"
PROCESS_ID = b"K\0\0\0\x0c"

type CallMany = Callable[..., list[Any]]


class DroppingProxy(socketserver.ThreadingTCPServer):
    """A proxy that can drop one whole reply, and announce a process id of its own."""

    daemon_threads = True

    def __init__(self, port: int) -> None:
        super().__init__(("127.0.0.1", 0), socketserver.BaseRequestHandler)
        self._port = port
        self.url = behind(self.server_address[1])
        self.has_own_id = False
        self.drops: list[bool] = []
        """For each of the next replies, whether to drop it."""
        self.most_in_flight = 0

    def finish_request(self, request: Any, client_address: Any) -> None:
        with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", self._port)) as server:
            in_flight = 0
            reply = b""
            while True:
                source = select.select([request, server], [], [])[0][0]
                if not (data := source.recv(1 << 16)):
                    return
                if source is request:
                    in_flight += data.count(SYNC)
                    self.most_in_flight = max(self.most_in_flight, in_flight)
                    server.sendall(data)
                    continue
                in_flight = max(0, in_flight - data.count(READY))
                reply += data
                while self.drops and READY in reply:
                    whole, _, reply = reply.partition(READY)
                    if not self.drops.pop(0):
                        request.sendall(whole + READY)
                if not self.drops:
                    request.sendall(self._with_id(reply))
                    reply = b""

    def _with_id(self, data: bytes) -> bytes:
        before, found, after = data.partition(PROCESS_ID)
        return before + found + bytes(4) + after[4:] if found and self.has_own_id else data


@pytest.fixture
def proxy(postgres_session: PostgresServer) -> Iterator[DroppingProxy]:
    with DroppingProxy(postgres_session.port) as proxy:
        threading.Thread(target=proxy.serve_forever, args=(0.01,), daemon=True).start()
        yield proxy
        proxy.shutdown()


@pytest.fixture
def engine(proxy: DroppingProxy, monkeypatch: pytest.MonkeyPatch) -> PostgresEngine:
    monkeypatch.setattr("holdfast.engines.postgres.cleanup.EVERY_S", 1e9)  # its reply would be the one dropped
    return PostgresEngine(proxy.url, secrets.token_hex(4))


@pytest.fixture(params=["threads", "tasks"])
def call_many(request: pytest.FixtureRequest, engine: PostgresEngine) -> Iterator[CallMany]:
    """Send several requests at once: as one batch of a thread, or each from a task of its own."""
    if request.param == "threads":
        with contextlib.closing(engine.blocking_link()) as blocking:
            yield lambda *requests, timeout_s=TIMEOUT_S: blocking.call_many(requests, timeout_s)
        return
    link = engine.async_link()

    async def gather(requests: tuple[Request[Any], ...], timeout_s: float) -> list[Any]:
        return await asyncio.gather(*(link.call(each, timeout_s) for each in requests), return_exceptions=True)

    with asyncio.Runner() as runner:
        yield lambda *requests, timeout_s=TIMEOUT_S: runner.run(gather(requests, timeout_s))
        runner.run(link.close())


def try_lock(engine: PostgresEngine, name: str) -> Request[Any]:
    return engine.enter(Turnstile("lock", name, 1), Claim(id=secrets.token_hex(8), weight=1, ttl_s=600.0), True)


def number(text: str) -> Request[int]:
    """Return a request that the server answers with ``text`` as a number, or with an error."""
    return Request("number", (Statement("number", (TEXT,), sql="SELECT $1::int"), (text.encode(),)), int)


KINDS: dict[str, Callable[[PostgresEngine], Request[Any]]] = {
    "grant": lambda engine: try_lock(engine, "free"),
    "no rows": lambda engine: engine.read("missing", None),
    "error": lambda engine: number("x"),
}


@pytest.mark.parametrize("following", KINDS)
@pytest.mark.parametrize("dropped", ["grant", "no rows"])
def test_no_call_takes_the_reply_of_the_next(
    proxy: DroppingProxy, engine: PostgresEngine, call_many: CallMany, dropped: str, following: str
) -> None:
    assert call_many(try_lock(engine, "taken"))[0].state == State.ADMITTED
    proxy.drops = [True]
    outcomes = call_many(KINDS[dropped](engine), KINDS[following](engine), number("3"))
    assert [type(outcome) for outcome in outcomes] == [OutcomeUnknown] * 3

    proxy.most_in_flight = 0
    outcomes = call_many(try_lock(engine, "taken"), try_lock(engine, "other"))
    assert [outcome.state for outcome in outcomes] == [State.BUSY, State.ADMITTED]
    assert proxy.most_in_flight == 1


def test_a_batch_whose_last_reply_is_dropped_is_not_pipelined_again(
    proxy: DroppingProxy, engine: PostgresEngine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "CANCEL_S", TIMEOUT_S)
    monkeypatch.setattr(connection, "GRACE_S", TIMEOUT_S)
    with contextlib.closing(engine.blocking_link()) as link:
        link.call(engine.ping(), TIMEOUT_S)
        proxy.drops = [False, True]
        assert isinstance(link.call_many([number("1"), number("2")], 0.2)[1], OutcomeUnknown)
    assert engine.target.drops_replies


@pytest.mark.parametrize("is_pooler", [False, True])
def test_errors_reach_their_own_calls(
    proxy: DroppingProxy, engine: PostgresEngine, call_many: CallMany, is_pooler: bool
) -> None:
    proxy.has_own_id = is_pooler
    call_many(engine.ping())
    outcomes = call_many(*map(number, "ab3d"))
    assert outcomes.pop(2) == 3
    for text, outcome in zip("abd", outcomes, strict=True):
        assert type(outcome) is Unavailable
        assert f'"{text}"' in str(outcome)
    assert not engine.target.drops_replies


def test_calls_are_pipelined_behind_a_pooler_until_it_drops_a_reply(proxy: DroppingProxy, call_many: CallMany) -> None:
    proxy.has_own_id = True
    requests = [number(str(value)) for value in range(30)]
    assert call_many(*requests) == list(range(30))
    proxy.drops = [True]
    assert all("was dropped" in str(outcome) for outcome in call_many(*requests[:2]))  # which only a second reply shows

    proxy.most_in_flight = 0
    assert call_many(*requests) == list(range(30))
    assert proxy.most_in_flight == 1


def test_no_session_of_a_pooler_gets_a_wakeup_lock(proxy: DroppingProxy, engine: PostgresEngine) -> None:
    proxy.has_own_id = True
    system = System()
    with contextlib.closing(connection.PostgresConnection(engine.target, system, TIMEOUT_S)) as pooled:
        pooled.prepare(system.monotonic() + TIMEOUT_S)
        assert not pooled.has_wakeup_locks


def test_renewals_are_sent_first_and_withdrawn_calls_never() -> None:
    pipeline = CallPipeline()
    for waiter, statement in enumerate([ENTER, RENEW, ENTER, RENEW, ENTER]):
        pipeline.hold_back(UnsentCall((statement, ()), waiter, False))
    pipeline.withdraw([2])
    assert pipeline.waiters == [1, 3, 0, 4]


def test_a_proxy_that_is_declared_direct_carries_signals_and_ties(proxy: DroppingProxy) -> None:
    proxy.has_own_id = True
    url = f"{proxy.url}?ends_with_connection=true"
    name = secrets.token_hex(4)
    with holdfast.connect(url) as client, pytest.raises(Unsupported, match="direct=true"):
        client.lock(name).acquire()
    with holdfast.connect(f"{url}&direct=true") as client, client.lock(name):
        assert client.capabilities.signals
    with pytest.raises(Misuse, match="direct"):
        holdfast.connect(f"{url}&direct=perhaps")
