"""Finds the address and credentials for a Kubernetes API server.

They come from the pod that this process runs in, or from a Kubernetes client object that the application passes in.
"""

from __future__ import annotations

import importlib
import os
import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from .....errors import Misuse, Unavailable
from ..http_client import HttpAccess

SERVICE_ACCOUNT = Path("/var/run/secrets/kubernetes.io/serviceaccount")
"""Where Kubernetes puts the token, the CA and the namespace of a pod. It replaces the token before that expires."""


class ClusterAccess(HttpAccess):
    """The address of a Kubernetes API server, the credentials for it, and the namespace."""

    namespace: str


def tls_context(ca_file: str | None = None, ca_text: str | None = None, *, verify: bool = True) -> ssl.SSLContext:
    """Return a TLS context for connecting to a Kubernetes API server.

    ``ca_file`` is a file of trusted CA certificates, and ``ca_text`` gives such certificates as a string. The keyword
    option ``verify=False`` switches off all checks of the server's certificate.

    Certificates need not follow RFC 5280 strictly, because those of many clusters do not.
    """
    # If neither `ca_file` nor `ca_text` is given, the system's default certificate authorities are trusted.
    context = ssl.create_default_context(cafile=ca_file, cadata=ca_text)
    # Since Python 3.13, certificates have to follow RFC 5280 in every detail. Those of many clusters do not, and their
    # users cannot change them. The signature, the dates and the host name are checked as always.
    context.verify_flags &= ~ssl.VERIFY_X509_STRICT
    if not verify:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    return context


class PodAccess(ClusterAccess):
    """The address of the Kubernetes API server for a pod, and the credentials of the pod's service account."""

    def __init__(self, namespace: str = "") -> None:
        host, port = os.environ["KUBERNETES_SERVICE_HOST"], os.environ.get("KUBERNETES_SERVICE_PORT", "443")
        self.server = f"https://{f'[{host}]' if ':' in host else host}:{port}"
        self.namespace = namespace or pod_namespace() or "default"

    @staticmethod
    def is_possible() -> bool:
        """Return whether service-account credentials are available, that is, whether this process runs in a Kubernetes
        pod that has a service account token.
        """
        return "KUBERNETES_SERVICE_HOST" in os.environ and (SERVICE_ACCOUNT / "token").exists()

    def headers(self) -> Mapping[str, str]:
        # The token file is read for every request, so that an expired token is never sent. That takes 20 µs, which is
        # little compared with the milliseconds that the API server takes.
        try:
            return {"Authorization": f"Bearer {(SERVICE_ACCOUNT / 'token').read_text().strip()}"}
        except OSError as error:
            raise Unavailable(f"the token of the pod's service account cannot be read: {error}") from error

    def tls(self) -> ssl.SSLContext:
        return tls_context(str(SERVICE_ACCOUNT / "ca.crt"))


def pod_namespace() -> str:
    """Return the namespace of the pod that this process runs in, or '' if it runs in none."""
    try:
        return (SERVICE_ACCOUNT / "namespace").read_text().strip()
    except OSError:
        return ""


class ClientAccess(ClusterAccess):
    """The address and credentials for a Kubernetes API server, taken from a client object of
    the ``kubernetes`` package.

    Only that client's settings are used, not its connections.
    """

    def __init__(self, client: Any, namespace: str) -> None:
        self._settings = getattr(client, "configuration", client)
        if not all(hasattr(self._settings, name) for name in ("host", "auth_settings", "ssl_ca_cert")):
            raise Misuse(
                "KubernetesStore() takes a URL such as kubernetes://, or a kubernetes.client.ApiClient, not "
                f"{type(client).__name__}"
            )
        self.server = self._settings.host
        self.namespace = namespace or pod_namespace() or "default"
        self.verifies = self._settings.verify_ssl
        if self._settings.proxy:
            library = importlib.import_module("kubernetes.client.rest")
            if not library.should_bypass_proxies(self.server, self._settings.no_proxy or ""):
                self.proxy = self._settings.proxy
        self.host_in_certificate = getattr(self._settings, "tls_server_name", None) or ""

    def headers(self) -> Mapping[str, str]:
        # Call `auth_settings()` every time, because that is where the `kubernetes` package renews an expired token.
        return {one["key"]: one["value"] for one in self._settings.auth_settings().values() if one["in"] == "header"}

    def tls(self) -> ssl.SSLContext:
        context = tls_context(self._settings.ssl_ca_cert, verify=self.verifies)
        if self._settings.cert_file:
            context.load_cert_chain(self._settings.cert_file, self._settings.key_file)
        return context
