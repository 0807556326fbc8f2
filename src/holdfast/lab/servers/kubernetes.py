"""Starts a Kubernetes API server and its etcd, without worker nodes."""

import http.client
import json
import ssl
from pathlib import Path
from types import TracebackType
from typing import Any, override

from ...engines.document.stores.kubernetes.api import VERBS
from .etcd import EtcdServer
from .server import ServerProcess, eventually, find_program

ADMIN = "token-of-the-admin"
WORKER = "token-of-the-worker"
RIGHTS = "rbac.authorization.k8s.io"


class KubernetesServer(ServerProcess):
    """A Kubernetes API server for tests, with access control (RBAC)."""

    patience_s = 180.0

    def __init__(self, folder: Path) -> None:
        super().__init__(folder)
        self.users = {"admin": ADMIN, "worker": WORKER}
        """The token of each user. Only the admin has all rights."""
        self._count = 0
        (folder / "etcd").mkdir()
        self.etcd = EtcdServer(folder / "etcd")

    @property
    def address(self) -> str:
        return f"127.0.0.1:{self.port}"

    @property
    def ca(self) -> Path:
        """The path of the certificate with which clients verify the Kubernetes API server."""
        return self.folder / "certs" / "apiserver.crt"

    @override
    def argv(self) -> list[str]:
        binary = find_program("kubernetes", "kube-apiserver", package="kubernetes-server of conda-forge")
        key = self.folder / "certs" / "apiserver.key"  # kube-apiserver creates this file on its first start
        return [
            binary, "--etcd-servers", f"http://{self.etcd.address}", "--bind-address", "127.0.0.1",
            "--secure-port", str(self.port), "--cert-dir", str(self.folder / "certs"),
            "--authorization-mode", "RBAC", "--token-auth-file", str(self.folder / "tokens"),
            "--service-account-issuer", "https://localhost", "--service-account-key-file", str(key),
            "--service-account-signing-key-file", str(key), "--service-cluster-ip-range", "10.96.0.0/24",
            "--client-ca-file", str(self.folder / "clients.crt"),
            "--endpoint-reconciler-type", "none", "--disable-admission-plugins", "ServiceAccount",
        ]  # fmt: skip

    @override
    def start(self) -> None:
        try:
            if self.etcd.process is None:
                self.etcd.apart = self.apart
                self.etcd.start()
                self._openssl("req -x509 -subj /CN=clients -keyout clients.key -out clients.crt")
            super().start()
        except BaseException:
            self.etcd.kill()
            raise

    @override
    def launch(self) -> None:
        lines = [
            f"{token},{user},{user}{',system:masters' if user == 'admin' else ''}\n"
            for user, token in self.users.items()
        ]
        (self.folder / "tokens").write_text("".join(lines))
        super().launch()

    def _openssl(self, command: str) -> None:
        key = "-newkey ec -pkeyopt ec_paramgen_curve:prime256v1 -nodes -days 2"
        name, _, options = command.partition(" ")
        arguments = [name, *(key.split() if name == "req" else ()), *options.split()]
        self.run_program(["openssl", *arguments])

    def certificate(self, user: str) -> tuple[Path, Path]:
        """Return the files of a new client certificate and its key."""
        self._openssl(f"req -subj /CN={user} -keyout {user}.key -out {user}.csr")
        self._openssl(f"x509 -req -in {user}.csr -CA clients.crt -CAkey clients.key -CAcreateserial -out {user}.crt")
        return self.folder / f"{user}.crt", self.folder / f"{user}.key"

    @override
    def answers(self) -> bool:
        try:
            # Kubernetes can take seconds to answer /readyz if many clients are waiting.
            return self.request("GET", "/readyz")[0] == 200
        except ssl.SSLError, http.client.HTTPException:
            return False

    @override
    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        super().__exit__(kind, error, trace)
        self.etcd.__exit__(kind, error, trace)

    def request(
        self, method: str, path: str, body: Any = None, timeout_s: float = 30, token: str = ADMIN
    ) -> tuple[int, Any]:
        """Return the status and the parsed reply of a request."""
        tls = ssl.create_default_context(cafile=str(self.ca))
        connection = http.client.HTTPSConnection(self.address, timeout=timeout_s, context=tls)
        try:
            headers = {"Authorization": f"Bearer {token}", "Content-Type": "application/json"}
            connection.request(method, path, None if body is None else json.dumps(body), headers)
            reply = connection.getresponse()
            text = reply.read()
            return reply.status, json.loads(text) if text.startswith(b"{") else text.decode()
        finally:
            connection.close()

    def create(self, path: str, kind: str, name: str, **fields: Any) -> None:
        """Create a Kubernetes object such as a namespace or a role."""
        version = "v1" if path.startswith("/api/v1") else path.removeprefix("/apis/").partition("/namespaces/")[0]
        body = {"apiVersion": version, "kind": kind, "metadata": {"name": name}, **fields}
        status, reply = self.request("POST", path, body)
        assert status == 201, reply

    @property
    def _newest_namespace(self) -> str:
        return f"space-{self._count}"

    def new_namespace(self) -> str:
        """Create a namespace in which the worker has only the rights that holdfast needs."""
        self._count += 1
        name = self._newest_namespace
        self.create("/api/v1/namespaces", "Namespace", name)
        path = f"/apis/{RIGHTS}/v1/namespaces/{name}"
        rule = {"apiGroups": ["coordination.k8s.io"], "resources": ["leases"], "verbs": list(VERBS)}
        self.create(f"{path}/roles", "Role", "locks", rules=[rule])
        worker = {"apiGroup": RIGHTS, "kind": "User", "name": "worker"}
        role = {"apiGroup": RIGHTS, "kind": "Role", "name": "locks"}
        self.create(f"{path}/rolebindings", "RoleBinding", "locks", subjects=[worker], roleRef=role)
        lease = f"/apis/coordination.k8s.io/v1/namespaces/{name}/leases/none"
        eventually(lambda: self.request("GET", lease, token=WORKER)[0] == 404, what="the rights are not in force")
        return name

    def kubeconfig(self, namespace: str, user: dict[str, Any] | None = None, port: int = 0) -> Path:
        """Write a kubeconfig, by default with the worker's token and the server's own port."""
        cluster = {"server": f"https://127.0.0.1:{port or self.port}", "certificate-authority": str(self.ca)}
        content = {
            "current-context": "test",
            "contexts": [{"name": "test", "context": {"cluster": "c", "user": "u", "namespace": namespace}}],
            "clusters": [{"name": "c", "cluster": cluster}],
            "users": [{"name": "u", "user": user or {"token": WORKER}}],
        }
        stem = f"{namespace}-{port}" if port else namespace
        file = self.folder / f"{stem}.kubeconfig"
        file.write_text(json.dumps(content))  # A kubeconfig is a YAML file, and JSON is valid YAML.
        return file

    def new_url(self) -> str:
        """Return a URL with a new, empty Kubernetes namespace."""
        return f"kubernetes://?kubeconfig={self.kubeconfig(self.new_namespace())}"

    def url_by_port(self, port: int) -> str:
        """Return the URL of the newest namespace through ``port``, such as a proxy's."""
        return f"kubernetes://?kubeconfig={self.kubeconfig(self._newest_namespace, port=port)}"

    @property
    def url(self) -> str:
        """A URL with a new, empty namespace each time."""
        return self.new_url()
