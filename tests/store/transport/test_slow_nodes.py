"""A slow answer is an answer, and a connection that stays silent is replaced."""

from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import pytest

from holdfast.lab.proxy import TcpProxy, existing
from holdfast.lab.servers.redis import RedisServer
from tests.support.store_live import open_store

pytestmark = pytest.mark.live


class CountingProxy(TcpProxy):
    requests = 0

    def rule_for(self, data: bytes) -> str:
        self.requests += data.count(b"wanted")
        return super().rule_for(data)


@pytest.fixture
def proxy(tmp_path: Path) -> Iterator[CountingProxy]:
    with RedisServer(tmp_path) as server, closing(CountingProxy(server.port)) as proxy:
        yield proxy


@pytest.mark.quick_on("aio")
def test_a_slow_node_gets_no_more_requests_than_a_quick_one(api_name: str, proxy: CountingProxy) -> None:
    with closing(open_store(api_name, [f"redis://127.0.0.1:{proxy.port}"], preset="cache", within_s=30)) as store:

        def count_requests() -> int:
            before = proxy.requests
            store.set("wanted", b"value")
            assert store.get("wanted") == b"value"
            assert store.get_many(["wanted"]) == {"wanted": b"value"}
            return proxy.requests - before

        calm = count_requests()
        proxy.slow(0.15)
        assert count_requests() == calm


def test_a_call_replaces_a_connection_that_a_firewall_has_forgotten(api_name: str, proxy: CountingProxy) -> None:
    with closing(open_store(api_name, [f"redis://127.0.0.1:{proxy.port}"], preset="cache", within_s=6)) as store:
        store.set("wanted", b"value")
        proxy.silence(existing)
        assert store.get("wanted") == b"value"
