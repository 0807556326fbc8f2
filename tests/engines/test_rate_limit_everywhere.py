"""Rate limits on every engine that has them."""

import asyncio
import contextlib
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from datetime import timedelta
from pathlib import Path
from unittest.mock import Mock

import pytest

import holdfast
from holdfast import Unavailable, Unsupported, aio
from holdfast._runtime.threads import drive
from holdfast.core import rate_limit
from holdfast.engines.etcd import turnstile as etcd_turnstile
from holdfast.engines.postgres.connection import PostgresConnection
from holdfast.errors import OutcomeUnknown
from holdfast.lab.servers import eventually
from holdfast.lab.servers.postgres import PostgresServer
from holdfast.lab.servers.redis import RedisServer
from holdfast.model import Turnstile, WaitingPermit
from tests.support.apis import Api, go

pytestmark = pytest.mark.live

HOUR_S = 3600.0


@pytest.mark.quick_on("redis")
@pytest.mark.parametrize("engine", ["sqlite", "redis", "etcd", "postgres", "zookeeper"])
def test_a_call_counts_until_its_time_is_over_also_if_its_client_is_gone(
    request: pytest.FixtureRequest, engine: str
) -> None:
    url = str(request.getfixturevalue(f"{engine}_url"))
    with holdfast.connect(url) as hf:
        assert [hf.rate_limit("long", 2, per_s=HOUR_S).take() for _ in range(3)] == [True, True, False]
        assert hf.rate_limit("short", 1, per_s=3).take()
    with holdfast.connect(url) as hf:
        assert not hf.rate_limit("long", 2, per_s=HOUR_S).take()
        hf.rate_limit("short", 1, per_s=3).wait(timeout_s=60)


def test_a_take_with_a_timeout_fails_while_the_server_is_frozen_and_does_not_count(
    api: Api, redis_server: RedisServer
) -> None:
    async def main() -> None:
        hf = api.connect(redis_server.url, patience_s=HOUR_S)  # without the timeout, the test would hang
        limit = hf.rate_limit("api", 2, HOUR_S)
        assert await go(limit.take(timeout_s=60))
        redis_server.pause()
        try:
            with pytest.raises(Unavailable):
                await go(limit.take(timeout_s=timedelta(milliseconds=100)))
        finally:
            redis_server.resume()
        await go(limit.wait(60))  # the last permit is free, at the latest after the clean-up
        await go(hf.close() if api.name == "sync" else hf.aclose())

    api.run_main(main())


def test_a_take_with_a_timeout_leaves_the_cancel_on_a_frozen_postgresql_to_another_thread(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cancel_calls = PostgresConnection._cancel_calls
    cancels = []

    def note_cancel(connection: PostgresConnection) -> None:
        cancels.append((threading.current_thread(), connection))
        cancel_calls(connection)

    with PostgresServer(tmp_path) as server, holdfast.connect(server.url) as hf:
        limit = hf.rate_limit("api", 2, HOUR_S)
        assert limit.take()
        monkeypatch.setattr(PostgresConnection, "_cancel_calls", note_cancel)
        server.pause()
        try:
            with pytest.raises(Unavailable):
                limit.take(timeout_s=0.5)
            eventually(lambda: cancels and all(connection.is_finished for _, connection in cancels))
        finally:
            server.resume()
        assert threading.current_thread() not in [thread for thread, _ in cancels]
        limit.wait(60)


def test_an_engine_without_semaphores_has_no_rate_limits(quorum_url: str) -> None:
    with holdfast.connect(quorum_url) as hf, pytest.raises(Unsupported, match="rate limits"):
        hf.rate_limit("api", 1)


@pytest.mark.slow
@pytest.mark.parametrize("engine", ["sqlite", "redis", "etcd", "postgres", "zookeeper", "mysql"])
def test_a_client_that_comes_back_when_it_was_told_to_is_let_in(request: pytest.FixtureRequest, engine: str) -> None:
    url = str(request.getfixturevalue(f"{engine}_url"))
    with holdfast.connect(url, patience_s=60) as hf:
        hf.rate_limit("api", 1, per_s=3).wait()
        time.sleep(0.3)  # an engine that counts in whole seconds must not round down
        time.sleep(hf.rate_limit("api", 1, per_s=3).retry_after_s())
    with holdfast.connect(url, patience_s=60) as hf:
        assert hf.rate_limit("api", 1, per_s=3).take()


@pytest.mark.quick_on("sqlite", "redis", "postgres")
@pytest.mark.parametrize("engine", ["sqlite", "redis", "etcd", "postgres", "mysql", "zookeeper"])
def test_weights_count_until_a_reset_which_serves_the_waiters(request: pytest.FixtureRequest, engine: str) -> None:
    url = str(request.getfixturevalue(f"{engine}_url"))
    with ThreadPoolExecutor() as pool, holdfast.connect(url) as hf, holdfast.connect(url) as other:
        ours, theirs = (client.rate_limit("tokens", 100, HOUR_S) for client in (hf, other))
        assert all(ours.take(weight=3) for _ in range(20))
        assert not theirs.take(weight=41)
        assert theirs.remaining() == 40
        assert theirs.retry_after_s(weight=40) == 0
        assert theirs.retry_after_s(weight=41) == pytest.approx(HOUR_S, abs=200)
        waiter = pool.submit(ours.wait, 60, weight=70)
        eventually(lambda: theirs.remaining() == 0)
        theirs.reset()
        waiter.result()
        assert theirs.remaining() == 30


@pytest.mark.quick_on("sqlite", "redis", "postgres")
@pytest.mark.parametrize("engine", ["sqlite", "redis", "postgres"])
@pytest.mark.parametrize(
    ("trouble", "requests", "remaining"),
    [
        (None, ["enter"], 2),
        (OutcomeUnknown, ["enter", "enter", "renew"], 2),
        (KeyboardInterrupt, ["enter", "leave"], 5),
    ],
)
def test_a_take_is_one_request_unless_its_reply_is_lost(request, monkeypatch, engine, trouble, requests, remaining):
    async def call_with_trouble(runtime, asked, timeout_s):
        reply = await call(runtime, asked, timeout_s)
        if threading.current_thread() is caller or asked.op == "leave":  # a shielded leave has its own thread
            sent.append(asked.op)
            if trouble and len(sent) == 1:
                raise trouble("the reply is lost")
        return reply

    sent = []
    caller = threading.current_thread()
    url = str(request.getfixturevalue(f"{engine}_url"))
    with holdfast.connect(url, patience_s=60) as hf, monkeypatch.context() as patch:
        call = type(hf.session.runtime).call
        patch.setattr(type(hf.session.runtime), "call", call_with_trouble)
        with contextlib.suppress(KeyboardInterrupt):
            assert hf.rate_limit("api", 5, HOUR_S).take(weight=3)
        assert sent == requests
    with holdfast.connect(url) as hf:
        assert hf.rate_limit("api", 5, HOUR_S).remaining() == remaining


@pytest.mark.quick_on("sqlite", "redis", "postgres", "etcd")
@pytest.mark.parametrize("engine", ["sqlite", "redis", "etcd", "postgres", "mysql", "zookeeper"])
@pytest.mark.parametrize("queues", [True, False])
def test_a_waiter_has_a_short_lease_and_no_late_renewal_shortens_its_permit(request, engine, queues):
    def claims():
        return drive(hf.session.call(hf.session.engine.look(turnstile)))

    url = str(request.getfixturevalue(f"{engine}_url"))
    with ThreadPoolExecutor() as pool, holdfast.connect(url) as hf:
        turnstile = rate_limit.rules(hf.session.engine.capabilities, "api", 100, HOUR_S).turnstile
        limit = hf.rate_limit("api", 100, HOUR_S)
        if queues:
            assert limit.take(weight=20)
        waiter = pool.submit(limit.wait, 60, weight=90)
        if queues:
            eventually(lambda: claims().waiting)
            assert claims().waiting[0].remaining_s < 100
            limit.reset()
        waiter.result()
        late = WaitingPermit(claims().admitted[0].id, 90, 60.0, hf.session.runtime.inbox)
        (renewal,) = hf.session.engine.renew([(turnstile, late)])
        drive(hf.session.call(renewal))
        assert limit.retry_after_s(weight=11) == pytest.approx(HOUR_S, abs=200)


@pytest.mark.quick_on("sqlite", "redis", "postgres", "etcd")
@pytest.mark.parametrize("engine", ["sqlite", "redis", "etcd", "postgres", "mysql"])
def test_a_semaphore_that_is_named_like_a_rate_limit_can_be_attached(request, engine):
    with holdfast.connect(str(request.getfixturevalue(f"{engine}_url"))) as hf:
        text = hf.semaphore("rate:api", 2, ttl_s=60).acquire().detach(ttl_s=HOUR_S)
        with hf.attach(text):
            queue = drive(hf.session.call(hf.session.engine.look(Turnstile("semaphore", "rate:api", 2))))
            assert queue.admitted[0].remaining_s < 100


def test_a_burst_of_takes_on_etcd_does_not_race_itself(etcd_url, monkeypatch):
    async def burst():
        async with aio.connect(etcd_url, patience_s=60) as hf:
            limit = hf.rate_limit("api", 100, HOUR_S)
            return await asyncio.gather(*(limit.take() for _ in range(100)))

    transactions = Mock(wraps=etcd_turnstile._enter)
    monkeypatch.setattr(etcd_turnstile, "_enter", transactions)
    assert all(asyncio.run(burst()))
    assert transactions.call_count < 1000
