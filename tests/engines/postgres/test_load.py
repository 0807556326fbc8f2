"""A quiet client has one connection. It opens more while calls queue, up to a bound, and gives them back."""

import asyncio
import contextlib
import itertools
import threading
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any
from unittest.mock import Mock

import psycopg
import pytest

import holdfast
import holdfast.aio
from holdfast import Unavailable
from holdfast.engines.postgres import async_pool, growth, pool
from holdfast.lab.servers import eventually
from tests.support import blocking
from tests.support.postgres_live import LivePostgres
from tests.support.redis_live import renewed

pytestmark = [pytest.mark.live, pytest.mark.quick_on("sync", "aio")]

type Connect = Callable[..., Any]
PATIENCE_S = 100.0
_role_numbers = itertools.count()


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LivePostgres]:
    server = LivePostgres(tmp_path_factory.mktemp("postgres"), "log_connections=on")
    yield server
    server.close()


class Role:
    """An ordinary role with a schema of its own, which may have ``limit`` connections."""

    def __init__(self, server: LivePostgres, limit: int = -1) -> None:
        self._server = server
        self.name = f"app{next(_role_numbers)}x"
        self.url = f"{server.url.replace('postgres@', f'{self.name}@')}?schema={self.name}"
        server.sql(f"CREATE ROLE {self.name} LOGIN CONNECTION LIMIT {limit}; CREATE SCHEMA AUTHORIZATION {self.name}")

    def connections(self) -> int:
        return len(self._server.sql("SELECT 1 FROM pg_stat_activity WHERE usename = %s", self.name))

    def attempts(self) -> int:
        """Return how often the role has tried to connect."""
        return (self._server.folder / "log").read_text().count(f"connection authorized: user={self.name}")

    def waiters(self) -> int:
        return sum(count for (count,) in self._server.sql(f"SELECT waiting FROM {self.name}.turnstile"))

    @contextlib.contextmanager
    def load(self, client: Any) -> Iterator[None]:
        """Keep twelve threads at locks of their own, on a server that takes 50 ms for each change."""
        client.ping()
        self._server.sql(
            f"CREATE FUNCTION {self.name}.slow() RETURNS trigger LANGUAGE plpgsql AS"
            " 'BEGIN PERFORM pg_sleep(0.05); RETURN NULL; END';"
            f"CREATE TRIGGER slow AFTER INSERT OR UPDATE ON {self.name}.turnstile"
            f" FOR EACH ROW EXECUTE FUNCTION {self.name}.slow()"
        )
        is_over = threading.Event()

        def work(number: int) -> None:
            while not is_over.is_set():
                client.lock(f"own {number}", ttl_s=300).acquire().release()

        with ThreadPoolExecutor(12) as threads:
            workers = [threads.submit(work, number) for number in range(12)]
            try:
                yield
            finally:
                is_over.set()
        for worker in workers:
            worker.result()


@pytest.fixture(autouse=True)
def _queues_count_at_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(async_pool, "QUEUED_S", 0.0)
    monkeypatch.setattr(async_pool, "LONGEST_OPENING_S", 0.0)


def test_a_client_waits_renews_and_is_woken_on_one_connection(server: LivePostgres, connect: Connect) -> None:
    role = Role(server, limit=2)
    holder, waiter = (connect(role.url, patience_s=PATIENCE_S) for _ in range(2))
    lease = holder.lock("x", ttl_s=600).acquire()
    kept = waiter.lock("kept", ttl_s=600).acquire()
    with ThreadPoolExecutor(1) as thread:
        for _ in ("on the first connection", "on its successor"):
            following = thread.submit(waiter.lock("x", ttl_s=600).acquire)
            eventually(lambda: role.waiters() == 1)
            renewed(kept, waiter)
            lease.release()
            following.result(PATIENCE_S).release()
            server.sql("SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE usename = %s", role.name)
            lease = holder.lock("x", ttl_s=600).acquire()
    lease.release()
    kept.release()


@pytest.mark.parametrize(("option", "most"), [("", 3), ("&max_connections=2", 2)])
def test_connections_are_opened_up_to_the_bound_and_given_back(
    server: LivePostgres, connect: Connect, option: str, most: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("holdfast.engines.postgres.target.MAX_CONNECTIONS", 3)
    monkeypatch.setattr(growth, "SPARE_S", PATIENCE_S)
    role = Role(server)
    with role.load(connect(role.url + option, patience_s=PATIENCE_S)):
        eventually(lambda: role.connections() == most, PATIENCE_S)
    assert role.attempts() == most
    monkeypatch.setattr(growth, "SPARE_S", 0.1)
    eventually(lambda: role.connections() == 1, PATIENCE_S)


@pytest.mark.parametrize("limit", [1, 2], ids=["refused", "the last one"])
def test_a_server_without_room_is_no_error_and_is_left_alone(
    server: LivePostgres, connect: Connect, limit: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(growth, "REFUSED_S", 600.0)
    role = Role(server, limit)
    with role.load(connect(role.url, patience_s=PATIENCE_S)):
        eventually(lambda: role.attempts() == 2, PATIENCE_S)
        eventually(lambda: role.connections() == 1, PATIENCE_S)
    assert role.attempts() == 2


def test_a_chosen_max_connections_may_take_the_last_one(server: LivePostgres, connect: Connect) -> None:
    role = Role(server, limit=2)
    with role.load(connect(f"{role.url}&max_connections=4", patience_s=PATIENCE_S)):
        eventually(lambda: role.attempts() > 2, PATIENCE_S)


def test_a_connection_counts_until_its_owner_has_closed_it(server: LivePostgres) -> None:
    role = Role(server)
    with holdfast.connect(f"{role.url}&max_connections=2", patience_s=PATIENCE_S) as client:
        client.ping()
        link: Any = client.session.runtime.link
        (closing,) = link._pool
        closing.relay = Mock()  # an owner that is still cancelling a call
        link._pool.discard_idle()
        client.ping()
        link._pool._open_more(1)
        assert role.attempts() == 2
        closing.finish()
        link._pool._open_more(1)
        assert role.attempts() == 3


def test_a_busy_client_has_a_connection_beside_the_listeners_until_it_is_quiet(
    server: LivePostgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(growth, "SPARE_S", PATIENCE_S)
    monkeypatch.setattr(pool, "BUSY_CALLS", 1)
    role = Role(server)
    with holdfast.connect(role.url, patience_s=PATIENCE_S) as client:
        client.ping()
        link: Any = client.session.runtime.link
        link.listen(print, print, PATIENCE_S)
        eventually(lambda: role.connections() == 2, PATIENCE_S)
        # Rare calls, such as a holder's renewals, do not keep it open.
        monkeypatch.setattr(pool, "BUSY_CALLS", 10**6)
        monkeypatch.setattr(growth, "SPARE_S", 0.2)
        link._pool._busy_until = 0.0
        eventually(lambda: client.ping() or role.connections() == 1, PATIENCE_S)


def test_a_busy_client_reviews_its_connections_only_once_calls_queue(
    server: LivePostgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(growth, "SPARE_S", PATIENCE_S)
    monkeypatch.setattr(growth, "REVIEW_S", 0.001)
    monkeypatch.setattr(pool, "BUSY_CALLS", 1)
    monkeypatch.setattr(pool, "REST_S", 10 * PATIENCE_S)
    role = Role(server)
    with holdfast.connect(role.url, patience_s=PATIENCE_S) as client:
        client.ping()
        link: Any = client.session.runtime.link
        reviews = Mock(wraps=link._pool._close_spares)
        monkeypatch.setattr(link._pool, "_close_spares", reviews)
        link.listen(print, print, PATIENCE_S)
        eventually(lambda: reviews.called, PATIENCE_S)
        for _ in range(500):
            client.ping()
        assert reviews.call_count <= 2  # the thread's first review, and one that its start may have asked for
        with role.load(client):
            eventually(lambda: role.connections() > 2, PATIENCE_S)


def test_tasks_join_a_queue_in_their_order_on_any_number_of_connections(
    server: LivePostgres, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(growth, "SPARE_S", PATIENCE_S)
    role = Role(server)

    async def main() -> list[int]:
        async def token() -> int:
            async with client.lock("shared", ttl_s=300) as lease:
                return lease.token

        async with holdfast.aio.connect(role.url, patience_s=PATIENCE_S) as client:
            await client.ping()
            link: Any = client.session.runtime.link
            for _ in range(3):
                await link._pool._open_another(1)
            assert role.connections() == 4
            return await asyncio.gather(*(token() for _ in range(15)))

    tokens = asyncio.run(main())
    assert tokens == sorted(tokens)


@pytest.mark.parametrize("error", [psycopg.OperationalError("too many clients"), ConnectionResetError("reset")])
def test_an_error_of_a_function_that_connects_is_unavailable(api_name: str, error: Exception) -> None:
    def make() -> None:
        raise error

    client = blocking.connect(api_name, make, patience_s=0.1)
    with contextlib.closing(client), pytest.raises(Unavailable, match=str(error)):
        client.ping()
