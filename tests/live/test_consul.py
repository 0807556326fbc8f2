"""What is particular to Consul: tokens, restarts, and wrong URLs."""

from __future__ import annotations

import contextlib
from pathlib import Path
from unittest import mock

import pytest
from waiting import hand_over

import holdfast
from holdfast.engines.document.stores.consul import ConsulStore
from holdfast.errors import Misuse
from holdfast.lab.servers.consul import ConsulServer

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
        store._http._pool.take(1.0)
        store.abandon()
    assert connect.return_value.method_calls == [mock.call.abandon()]


def test_the_agents_clock_is_used_only_on_request(consul_url: str) -> None:
    for query, tells_time in (("", False), ("?clock=no", False), ("?clock=yes", True)):
        with contextlib.closing(ConsulStore(consul_url + query)) as store:
            assert (store.rough_time(60) is not None) is tells_time


@pytest.mark.parametrize(
    ("url", "says"),
    [
        ("consul://h?clock=off", "must be no or yes"),
        ("consul://:to/ken@h", "password or token, percent-encode"),
        ("consul://h:99999", "host or port"),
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
