"""Three etcd members, with etcd's default timeouts."""

import http.client
import json
import secrets
from pathlib import Path
from typing import Any, override

from ..servers import ServerProcess
from ..servers.etcd import EtcdServer
from .deployment import CLIENT_TIMEOUT_S, Ground, StormCluster, Write

USER = "storm"
PROBE = {"key": "aG9sZGZhc3QvLXByb2Jl", "value": "MQ=="}
"""A write to ``holdfast/-probe``, which the user may make."""


class _AdvertisingEtcd(EtcdServer):
    peer_url = ""
    """Where the other members reach this one."""
    syncs = False

    @override
    def argv(self) -> list[str]:
        words = super().argv()
        words[words.index("--initial-advertise-peer-urls") + 1] = self.peer_url
        if self.syncs:
            words.remove("--unsafe-no-fsync")
        return words


class EtcdMembers(StormCluster[_AdvertisingEtcd]):
    """Three members. With a login, its tokens expire after half a lease."""

    def __init__(self, ground: Ground) -> None:
        super().__init__(ground)
        self._password = secrets.token_hex(8) if ground.has_login else ""
        options: tuple[str, ...] = ()
        if ground.has_login:
            (key := ground.folder / "key").write_text(secrets.token_hex(32))
            tokens = f"jwt,priv-key={key},sign-method=HS256,ttl={max(2, round(ground.ttl_s / 2))}s"
            options = ("--auth-token", tokens, "--bcrypt-cost", "4")
        for name in ("m0", "m1", "m2"):
            member = self.own(_AdvertisingEtcd(self.new_folder(name), *options, name=name))
            member.peer_url = f"http://127.0.0.1:{self.front(member.peer_port)}"
            member.syncs = ground.needs_sync
            self.members.append(member)
        for member in self.members:
            member.members = ",".join(f"{peer.name}={peer.peer_url}" for peer in self.members)

    @override
    def start(self) -> None:
        super().start()
        self._version = str(self.members[0].status()["version"])
        if self._password:
            self.primary().require_login(USER, self._password)

    @override
    def url(self, offset: int) -> str:
        login = f"{USER}:{self._password}@" if self._password else ""
        return f"etcd://{login}{self.addresses(self.members, offset)}"

    @override
    def version(self) -> str:
        return self._version

    @override
    def ports(self, server: ServerProcess) -> list[int]:
        assert isinstance(server, EtcdServer)
        return [server.port, server.peer_port]

    @override
    def leads(self, member: _AdvertisingEtcd) -> bool:
        return member.leads()

    @override
    def is_whole(self) -> bool:
        return all(member.answers() for member in self.members)

    @override
    def data(self, member: _AdvertisingEtcd) -> list[Path]:
        return [member.folder / "data"]

    @override
    def direct_write(self, member: _AdvertisingEtcd) -> Write:
        return _HttpWriter([member.port], 1.0, self._password)

    @override
    def client_write(self) -> Write:
        return _HttpWriter([self.front(member.port) for member in self.members], CLIENT_TIMEOUT_S, self._password)

    @override
    def hand_over(self) -> None:
        old = self.primary()
        heir = self.followers()[0]
        old.request("maintenance/transfer-leadership", {"targetID": heir.status()["header"]["member_id"]})
        self.primary(other_than=old)

    @override
    def replace(self, member: _AdvertisingEtcd) -> None:
        leader = self.primary()
        listed = leader.request("cluster/member/list")["members"]
        former = next(entry["ID"] for entry in listed if entry["name"] == member.name)
        # etcd refuses such changes until its members have been connected for five seconds.
        for path, body in (("remove", {"ID": former}), ("add", {"peerURLs": [member.peer_url]})):
            self._insist(leader, f"cluster/member/{path}", body)
        member.options += ("--initial-cluster-state", "existing")
        super().replace(member)

    def _insist(self, member: EtcdServer, path: str, body: Any) -> None:
        self.wait(f"etcd to accept {path}", lambda: member.request(path, body)["header"])


class _HttpWriter:
    """Writes to one member until that fails, and then to the next. It logs in again after each failure."""

    def __init__(self, ports: list[int], timeout_s: float, password: str) -> None:
        self._ports = ports
        self._timeout_s = timeout_s
        self._password = password
        self._token = ""

    def __call__(self) -> None:
        try:
            if self._password and not self._token:
                self._token = self._post("auth/authenticate", {"name": USER, "password": self._password})["token"]
            self._post("kv/put", PROBE)
        except Exception:
            self._ports = [*self._ports[1:], self._ports[0]]
            self._token = ""
            raise

    def _post(self, path: str, body: Any) -> Any:
        connection = http.client.HTTPConnection("127.0.0.1", self._ports[0], timeout=self._timeout_s)
        try:
            headers = {"Authorization": self._token} if self._token else {}
            connection.request("POST", f"/v3/{path}", json.dumps(body), headers)
            reply = json.loads(connection.getresponse().read())
        finally:
            connection.close()
        if "header" not in reply:
            raise ConnectionError(reply)
        return reply
