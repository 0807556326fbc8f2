"""etcd, Consul and MongoDB take a new login from the URL's file when the old one is refused."""

import contextlib
import http.client
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from holdfast import Misuse
from holdfast.lab.proxy import TcpProxy
from holdfast.lab.servers.consul import ConsulServer
from holdfast.lab.servers.etcd import EtcdServer
from tests.support import blocking

pytestmark = pytest.mark.live

type Rotate = Callable[[str, Callable[[], object], str], None]


@pytest.fixture
def rotate(api_name: str, tmp_path: Path) -> Rotate:
    def rotate(old_url: str, revoke: Callable[[], object], new_url: str) -> None:
        file = tmp_path / "url"
        file.write_text(old_url)
        with contextlib.closing(blocking.connect(api_name, f"file:{file}", patience_s=30.0)) as client:
            lease = client.lock("x", ttl_s=120.0).acquire()
            revoke()
            with pytest.raises(Misuse):
                client.cell("c").read()
            file.write_text(new_url)
            client.cell("c").open(lease).put(b"still mine")
            lease.release()

    return rotate


@pytest.mark.quick_on("aio")
def test_etcd_takes_a_new_password(etcd_server: EtcdServer, rotate: Rotate) -> None:
    def revoke() -> None:
        etcd_server.login("root", "old")
        etcd_server.request("auth/user/changepw", {"name": "ann", "password": "new"})

    etcd_server.require_login("ann", "old")
    rotate(f"etcd://ann:old@{etcd_server.address}", revoke, f"etcd://ann:new@{etcd_server.address}")


def test_consul_takes_a_new_token(tmp_path: Path, rotate: Rotate) -> None:
    def ask(method: str, path: str, body: object = None) -> Any:
        with contextlib.closing(http.client.HTTPConnection("127.0.0.1", server.port, timeout=30)) as connection:
            connection.request(method, f"/v1/acl/{path}", json.dumps(body), {"X-Consul-Token": server.token})
            return json.load(connection.getresponse())

    with ConsulServer(tmp_path, "the-new-token") as server:
        old = ask("PUT", "token", {"Policies": [{"Name": "global-management"}]})
        old_url = server.url.replace(server.token, old["SecretID"])
        rotate(old_url, lambda: ask("DELETE", f"token/{old['AccessorID']}"), server.url)


def test_mongodb_takes_a_new_password(mongodb_session: Any, api_name: str, rotate: Rotate) -> None:
    import pymongo

    def revoke() -> None:
        admin[api_name].command("updateUser", "ann", pwd="new")
        proxy.cut()

    admin: Any = pymongo.MongoClient(mongodb_session.url)
    with admin, contextlib.closing(TcpProxy(mongodb_session.port)) as proxy:
        admin[api_name].command("createUser", "ann", pwd="old", roles=["readWrite"])
        where = f"127.0.0.1:{proxy.port}/{api_name}?directConnection=true"
        rotate(f"mongodb://ann:old@{where}", revoke, f"mongodb://ann:new@{where}")
