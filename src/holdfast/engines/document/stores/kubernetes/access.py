"""Finds the API server and its credentials in a pod, or in a client of the package ``kubernetes``."""

import importlib
import os
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any, override

from ....._util import forks
from ....._util.text_input import NotUtf8, read_small_file
from ....._util.wrappers import unwrapped
from .....errors import Misuse, Unavailable
from ..http_client import HttpAccess

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
"""Where Kubernetes puts the token, the CA and the namespace of a pod. It replaces the token before that expires."""

KUBECONFIG = "~/.kube/config"


class ClusterAccess(HttpAccess):
    """The address of a Kubernetes API server, the credentials for it, and the namespace."""

    namespace: str


def tls_context(ca_file: str | None = None, ca_text: str | None = None, *, verify: bool = True) -> ssl.SSLContext:
    """Return TLS settings that trust the given CAs, or else the system's, by the rules of kubectl."""
    context = ssl.create_default_context(cafile=ca_file, cadata=ca_text)
    context.check_hostname = verify  # first, or `ssl` refuses the next line
    context.verify_mode = ssl.CERT_REQUIRED if verify else ssl.CERT_NONE
    # The certificates of many clusters do not follow RFC 5280 in every detail, and their CA may be an intermediate one.
    context.verify_flags = context.verify_flags & ~ssl.VERIFY_X509_STRICT | ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


def token_in(file: Path) -> str:
    """Return the token in a file, which may come late or be replaced at any time."""
    try:
        if token := read_small_file(file).strip():
            return token
    except (OSError, NotUtf8) as error:
        raise Unavailable(f"the token {file} cannot be read: {error}") from error
    raise Unavailable(f"the token {file} is empty")


class PodAccess(ClusterAccess):
    """The API server of a pod, and the credentials of its service account."""

    def __init__(self, namespace: str = "") -> None:
        host = os.environ["KUBERNETES_SERVICE_HOST"]
        port = os.environ.get("KUBERNETES_SERVICE_PORT", "443")
        url_host = f"[{host}]" if ":" in host else host
        self.server = f"https://{url_host}:{port}"
        self.namespace = namespace or pod_namespace() or "default"

    @staticmethod
    def is_possible(namespace: str) -> bool:
        """Return whether this process runs in a pod, and should use its service account.

        The pod's token may come late. It is worth waiting for if the namespace is known and there is no kubeconfig.
        """
        can_wait = bool(namespace or pod_namespace()) and not os.path.exists(os.path.expanduser(KUBECONFIG))
        return "KUBERNETES_SERVICE_HOST" in os.environ and ((SERVICE_ACCOUNT / "token").exists() or can_wait)

    @override
    def headers(self) -> Mapping[str, str]:
        return {"Authorization": f"Bearer {token_in(SERVICE_ACCOUNT / 'token')}"}

    @override
    def tls(self) -> ssl.SSLContext:
        return tls_context(str(SERVICE_ACCOUNT / "ca.crt"))


def pod_namespace() -> str:
    """Return the namespace of the pod that this process runs in, or '' if it runs in none."""
    try:
        return (SERVICE_ACCOUNT / "namespace").read_text().strip()
    except OSError:
        return ""


class ClientAccess(ClusterAccess):
    """The settings of a client of the package ``kubernetes``. Its connections are not used."""

    def __init__(self, client: Any, namespace: str) -> None:
        self._settings = unwrapped(getattr(client, "configuration", client), "auth_settings")
        if not all(hasattr(self._settings, name) for name in ("host", "auth_settings", "ssl_ca_cert")):
            raise Misuse(
                "KubernetesStore() takes a URL such as kubernetes://, or a kubernetes.client.ApiClient, not "
                f"{type(client).__name__}"
            )
        self.server = self._settings.host
        self.namespace = namespace or pod_namespace() or "default"
        self.verifies = self._settings.verify_ssl
        if self._settings.proxy:
            with forks.importing():
                library = importlib.import_module("kubernetes.client.rest")
            if not library.should_bypass_proxies(self.server, self._settings.no_proxy or ""):
                self.proxy = self._settings.proxy
        self.host_in_certificate = getattr(self._settings, "tls_server_name", None) or ""

    @override
    def headers(self) -> Mapping[str, str]:
        # The package renews an expired token in `auth_settings`.
        logins = self._settings.auth_settings().values()
        return {login["key"]: login["value"] for login in logins if login["in"] == "header"}

    @override
    def tls(self) -> ssl.SSLContext:
        context = tls_context(self._settings.ssl_ca_cert, verify=self.verifies)
        if self._settings.cert_file:
            context.load_cert_chain(self._settings.cert_file, self._settings.key_file)
        return context
