"""Programs on a PostgreSQL server that is far away, or has few connections to give."""

import contextlib
import time
from concurrent.futures import ThreadPoolExecutor
from urllib.parse import urlsplit

import psycopg
import pytest

import holdfast
from holdfast.lab.proxy import TcpProxy


@pytest.mark.slow
@pytest.mark.fails_on("fourth")
def test_many_threads_get_their_own_locks_from_a_distant_server(postgres_url):
    def handle_request(user):
        with client.lock(f"user:{user}") as lease:
            return lease.token

    port = urlsplit(postgres_url).port
    with (
        contextlib.closing(TcpProxy(port)) as network,
        holdfast.connect(postgres_url.replace(f":{port}", f":{network.port}"), patience_s=15) as client,
        ThreadPoolExecutor(100) as threads,
    ):
        handle_request("first")
        network.slow(0.1)  # one connection needs 20 s for the acquisitions alone
        assert all(threads.map(handle_request, range(100)))


@pytest.mark.fails_on("first", "second", "third", "fourth")
def test_as_many_workers_can_wait_as_their_role_has_connections(postgres_url):
    def work(_):
        with holdfast.connect(url) as client, client.lock("job"):
            return True

    url = postgres_url.replace("postgres@", "five@") + "?schema=five"
    with psycopg.connect(postgres_url, autocommit=True) as admin:
        admin.execute("CREATE ROLE five LOGIN CONNECTION LIMIT 5; CREATE SCHEMA AUTHORIZATION five")
        try:
            with ThreadPoolExecutor(4) as threads, holdfast.connect(url) as client, client.lock("job"):
                workers = [threads.submit(work, number) for number in range(4)]
                renewed_waiters = "SELECT count(*) FROM five.claim WHERE ends - since > ttl"
                while admin.execute(renewed_waiters).fetchone()[0] < 4 and not any(w.done() for w in workers):
                    time.sleep(0.02)
            assert all(worker.result() for worker in workers)
        finally:
            admin.execute("DROP SCHEMA five CASCADE; DROP ROLE five")
