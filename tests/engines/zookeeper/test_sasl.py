"""Logins by SASL, on a server that serves no other clients."""

import sys
from collections.abc import Iterator
from typing import Any

import pytest
from kazoo.client import KazooClient
from kazoo.protocol.serialization import SASL
from kazoo.security import CREATOR_ALL_ACL

import holdfast
from holdfast.engines.zookeeper.connection import ZooKeeperConnection, break_connection
from holdfast.lab.servers import eventually
from holdfast.lab.servers.zookeeper import ZooKeeperServer
from tests.support.zookeeper_live import session_of

pytestmark = pytest.mark.live


@pytest.fixture(scope="module")
def address(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    pytest.importorskip("puresasl")
    folder = tmp_path_factory.mktemp("sasl")
    users = folder / "jaas.conf"
    users.write_text('Server { org.apache.zookeeper.server.auth.DigestLoginModule required user_shop="secret"; };')
    settings = (
        "authProvider.1=org.apache.zookeeper.server.auth.SASLAuthenticationProvider\n"
        "sessionRequireClientSASLAuth=true\n"
    )
    with ZooKeeperServer(folder, settings, f"-Djava.security.auth.login.config={users}") as server:
        yield server.address


def connect(address: str, password: str = "secret") -> holdfast.sync.Client:
    login = {"mechanism": "DIGEST-MD5", "username": "shop", "password": password}
    zk = KazooClient(address, timeout=24, sasl_options=login, default_acl=CREATOR_ALL_ACL)
    return holdfast.connect(zk, patience_s=20)


def test_each_session_logs_in(address: str) -> None:
    with connect(address) as hf, hf.lock("x") as first, hf.lock("y", ttl_s=20) as second:
        assert second.token > first.token


def test_a_wrong_password_is_reported_with_its_user(address: str) -> None:
    with connect(address, "wrong") as hf, pytest.raises(holdfast.Misuse, match="credentials of user shop"):
        hf.lock("x").acquire()


def test_a_connection_that_breaks_during_the_login_costs_no_lease(
    address: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    submit = ZooKeeperConnection._submit
    broken: list[SASL] = []

    def break_first_login(connection: Any, request: Any, *args: Any) -> None:
        if isinstance(request, SASL) and not broken:
            broken.append(request)
            break_connection(connection.client)
        else:
            submit(connection, request, *args)

    with connect(address) as hf, hf.lock("z") as lease:
        monkeypatch.setattr(ZooKeeperConnection, "_submit", break_first_login)
        break_connection(session_of(hf).client)
        eventually(lambda: broken and lease.state != "UNSURE")
        assert lease.state == "HELD"


def test_the_missing_library_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "puresasl", None)
    with pytest.raises(holdfast.Unsupported, match="pip install pure-sasl"):
        connect("127.0.0.1:1")
