"""What is particular to Consul: tokens, restarts, and wrong URLs."""

import contextlib
import socket
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import pytest

import holdfast
from holdfast.engines.document.stores.consul import ConsulStore
from holdfast.errors import Misuse
from holdfast.lab.servers.consul import ConsulServer
from holdfast.lab.servers.server import eventually, free_port
from tests.support.waiting import hand_over

pytestmark = pytest.mark.live


def test_an_agent_that_is_killed_forgets_no_lock_and_knows_its_clients_by_tokens(tmp_path: Path) -> None:
    with ConsulServer(tmp_path, token="s3cret/token") as server:
        hand_over(server.url.replace("s3cret/token", "s3cret%2Ftoken"))
        with holdfast.connect(f"consul://127.0.0.1:{server.port}") as hf, pytest.raises(Misuse, match="needs a token"):
            hf.lock("x").acquire()
        with holdfast.connect(f"consul://s3cret%2Ftoken@127.0.0.1:{server.port}", patience_s=60) as hf:
            with hf.lock("x", ttl_s=300) as lease:
                server.restart()
                assert hf.lock("x").try_acquire() is None
                assert lease.state == "HELD"
            assert hf.lock("x").try_acquire() is not None


def test_a_forked_child_abandons_its_connections_and_does_not_close_them() -> None:
    """Closing would wait for a thread of the parent that was reading a reply."""
    with mock.patch("holdfast.engines.document.stores.http_client.HttpConnection") as connect:
        store = ConsulStore("consul://127.0.0.1:1")
        connect.return_value.closed = False
        store._http._pool.lend(lambda connection: None, 1.0)
        store.abandon()
    assert connect.return_value.method_calls == [mock.call.abandon()]


def test_a_servers_clock_is_used_unless_the_url_forbids_it(consul_url: str) -> None:
    for query, tells_time in (("", True), ("?clock=no", False), ("?clock=yes", True)):
        with contextlib.closing(ConsulStore(consul_url + query)) as store:
            assert (store.rough_time(60) is not None) is tells_time


def test_a_namespace_is_refused_where_consul_has_none(consul_url: str) -> None:
    with holdfast.connect(consul_url + "?ns=jobs", patience_s=60) as hf, pytest.raises(Misuse, match="leave ns= out"):
        hf.lock("x").acquire()


@pytest.mark.slow
def test_an_idle_client_keeps_one_connection_and_is_still_woken(
    consul_url: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("holdfast.engines.document.link_operations.WAIT_S", 1.1)
    monkeypatch.setattr("holdfast.engines.document.observed_queues.WAITING_S", 3600.0)
    monkeypatch.setattr("holdfast.engines.document.observed_queues.HELD_S", 3600.0)
    monkeypatch.setattr("holdfast._transport.shrinking_pool.SPARE_S", 0.1)
    store = ConsulStore(consul_url)
    http = store._http
    with (
        holdfast.connect(consul_url, patience_s=60) as holder,
        holdfast.connect(store, patience_s=60) as worker,
        ThreadPoolExecutor(1) as thread,
    ):
        for _ in range(2):
            with holder.lock("x", ttl_s=3600):
                waiter = thread.submit(lambda: worker.lock("x", ttl_s=3600).acquire(timeout_s=60).release())
                eventually(lambda: http._waiting)
            waiter.result()
            eventually(lambda: not http._waiting and len(list(http._pool)) == 1)


@pytest.mark.slow
def test_the_error_names_the_limit_if_an_address_has_too_many_connections(tmp_path: Path) -> None:
    with ConsulServer(tmp_path) as server, contextlib.ExitStack() as stack:
        for _ in range(200):
            stack.enter_context(socket.create_connection(("127.0.0.1", server.port)))
        hf = stack.enter_context(holdfast.connect(server.url, patience_s=1))
        with pytest.raises(holdfast.Unavailable, match="http_max_conns_per_client"):
            hf.lock("x").acquire()


class Datacenter(ConsulServer):
    def __init__(self, folder: Path, name: str, other: Datacenter | None = None) -> None:
        (folder / name).mkdir()
        super().__init__(folder / name)
        self._ports["serf_wan"] = free_port()
        joins = [] if other is None else ["-retry-join-wan", f"127.0.0.1:{other._ports['serf_wan']}"]
        self._more = ["-datacenter", name, "-node", name, *joins]

    def argv(self) -> list[str]:
        return super().argv() + self._more


@pytest.mark.slow
def test_datacenters_share_a_lock_if_the_url_names_one_and_else_the_client_warns(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    with Datacenter(tmp_path, "east") as east, Datacenter(tmp_path, "west", east) as west:
        for server in (east, west):
            with contextlib.closing(ConsulStore(server.url)) as store:
                eventually(lambda store=store: store.settings(60) == {"datacenters": "east, west"})
        with (
            holdfast.connect(east.url, patience_s=60) as near,
            holdfast.connect(west.url + "?dc=East", patience_s=60) as far,
        ):
            with near.lock("x", ttl_s=300):
                assert far.lock("x").try_acquire() is None
            with far.lock("x", ttl_s=300):
                assert near.lock("x").try_acquire() is None
    assert sum("?dc=NAME" in record.getMessage() for record in caplog.records) == 1


@pytest.mark.parametrize(
    ("url", "says"),
    [
        ("consul://h?clock=off", "must be servers or yes or no"),
        ("consul://:to/ken@h", "password or token, percent-encode"),
        ("consul://h:99999", "host or port"),
        ("consul://h/a//b", "needless slashes"),
        ("consul://", "host or port"),
        ("consul://h?ca=file", "write consuls://"),
        ("consuls://h?token=x", "has no option 'token'"),
        ("consuls://h?verify=never", "verify= must be yes or no"),
    ],
)
def test_a_wrong_url_is_refused_without_showing_its_token(url: str, says: str) -> None:
    with pytest.raises(Misuse, match=says) as refused:
        holdfast.connect(url)
    assert "ken@" not in str(refused.value)
