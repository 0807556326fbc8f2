"""etcd: one server, or an ensemble of three."""

import base64
import http.client
import json
import ssl
from pathlib import Path
from typing import Any, override

from .server import find_program, free_port
from .several import Ensemble, EnsembleMember


class EtcdServer(EnsembleMember):
    """An etcd server for tests, which keeps its data when it is restarted."""

    # In a cluster, `members` has the names and peer addresses of all servers, and `name` is the name of this one.

    def __init__(self, folder: Path, *options: str, name: str = "one", peer_port: int = 0, members: str = "") -> None:
        super().__init__(folder)
        self.name = name
        self.peer_port = peer_port or free_port()
        self.members = members
        self.options = options
        self.tls: ssl.SSLContext | None = None
        self.files: tuple[str, ...] = ()
        self.token = ""

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def url(self) -> str:
        return f"{'etcds' if self.tls else 'etcd'}://{self.address}"

    @override
    def argv(self) -> list[str]:
        binary = find_program("etcd", "etcd", package="etcd-server")
        client = f"{'https' if self.tls else 'http'}://{self.address}"
        peer = f"http://127.0.0.1:{self.peer_port}"
        # Without fsync the server is faster, and only a power failure can lose data.
        return [
            binary, "--name", self.name, "--data-dir", str(self.folder / "data"), "--unsafe-no-fsync",
            "--listen-client-urls", client, "--advertise-client-urls", client,
            "--listen-peer-urls", peer, "--initial-advertise-peer-urls", peer,
            "--initial-cluster", self.members or f"{self.name}={peer}", *self.options,
        ]  # fmt: skip

    def use_tls(self, ca: str, cert: str, key: str) -> None:
        """Let clients connect to etcd by TLS only."""
        self.tls = ssl.create_default_context(cafile=ca)
        self.options = (*self.options, "--cert-file", cert, "--key-file", key)

    @override
    def answers(self) -> bool:
        try:
            return "header" in self.request("kv/range", {"key": _text("health")}, timeout_s=2)
        except ssl.SSLError, http.client.HTTPException:
            return False

    def request(self, path: str, body: Any = None, timeout_s: float = 10) -> Any:
        """Send a request to etcd's JSON gateway, and return the parsed reply."""
        if self.tls is not None:
            connection: Any = http.client.HTTPSConnection(self.address, timeout=timeout_s, context=self.tls)
        else:
            connection = http.client.HTTPConnection(self.address, timeout=timeout_s)
        headers = {"Authorization": self.token} if self.token else {}
        connection.request("POST", f"/v3/{path}", json.dumps(body or {}), headers)
        try:
            return json.loads(connection.getresponse().read())
        finally:
            connection.close()

    def clear(self) -> None:
        """Delete all keys on the etcd server."""
        assert "header" in self.request("kv/deleterange", {"key": "AA==", "range_end": "AA=="})

    def keys(self) -> list[bytes]:
        """Return all keys on the etcd server."""
        found = self.request("kv/range", {"key": "AA==", "range_end": "AA==", "keys_only": True}).get("kvs", [])
        return [base64.b64decode(kv["key"]) for kv in found]

    def status(self) -> Any:
        """Return etcd's status, which names the current leader."""
        return self.request("maintenance/status", timeout_s=2)

    @override
    def leads(self) -> bool:
        try:
            status = self.status()
        except OSError, http.client.HTTPException:
            return False
        return bool(status.get("leader") == status["header"]["member_id"])

    def login(self, user: str, password: str) -> None:
        """Log in to etcd, and make all further requests as this user."""
        self.token = self.request("auth/authenticate", {"name": user, "password": password})["token"]

    def require_login(self, user: str, password: str, prefix: str = "holdfast/") -> None:
        """Turn on authentication in this etcd test server, and create an account for ``user`` with ``password``.

        That user may read and write all keys that begin with ``prefix``. The user root gets the same password, and may
        do everything.
        """
        permission = {"permType": "READWRITE", "key": _text(prefix), "range_end": _text(prefix[:-1] + "0")}
        for path, body in (
            ("auth/user/add", {"name": "root", "password": password}),
            ("auth/role/add", {"name": "root"}),
            ("auth/user/grant", {"user": "root", "role": "root"}),
            ("auth/user/add", {"name": user, "password": password}),
            ("auth/role/add", {"name": "ours"}),
            ("auth/role/grant", {"name": "ours", "perm": permission}),
            ("auth/user/grant", {"user": user, "role": "ours"}),
            ("auth/enable", {}),
        ):
            assert "header" in (reply := self.request(path, body)), reply


def _text(key: str) -> str:
    """Encode a key in base64, as etcd's JSON gateway expects it."""
    return base64.b64encode(key.encode()).decode()


class EtcdEnsemble(Ensemble[EtcdServer]):
    """A cluster of three etcd servers for tests."""

    def __init__(self, folder: Path, *options: str) -> None:
        peers = [(f"m{number}", free_port()) for number in range(3)]
        members = ",".join(f"{name}=http://127.0.0.1:{port}" for name, port in peers)
        self.servers = [
            EtcdServer(folder / name, *options, name=name, peer_port=port, members=members) for name, port in peers
        ]
        for server in self.servers:
            server.folder.mkdir()

    @property
    def url(self) -> str:
        return "etcd://" + ",".join(server.address for server in self.servers)
