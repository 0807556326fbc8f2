"""Stores holdfast's locks and values in Kubernetes, each as JSON in an annotation of a Lease object.

Lease objects are used because they are meant for locks, and permission to write them allows no other changes to the
cluster. An annotation has room for 256 KiB.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any
from urllib.parse import quote, urlsplit

from .....clock import monotonic
from .....errors import Misuse
from ....common.facts import ServerAccess
from ....common.urls import StoreUrl
from ...names import LAYOUT_KEY
from ...store import Document, DocumentStore, DocumentWatch
from ..http_date import seconds_of
from .access import ClientAccess, ClusterAccess, PodAccess
from .api import ApiServer, fields
from .kubeconfig import KubeconfigAccess
from .lease import KEY, PREFIX, document_in, lease_of
from .watch import LeaseWatch

LISTING_S = 10.0
"""For how many seconds the list of Kubernetes Lease names is cached. Kubernetes cannot start a listing after a given
name. So all names are fetched for the first page, and later pages come from the cache.
"""

NAMES_ONLY = "application/json;as=Table;v=v1;g=meta.k8s.io"
"""The value of the Accept header that makes Kubernetes return a table of names instead of whole objects."""


class KubernetesStore(DocumentStore):
    """A document store that keeps holdfast's data in Lease objects in one namespace of a Kubernetes cluster.

    ``target`` is a URL such as ``kubernetes://``, ``kubernetes://CONTEXT/NAMESPACE`` or
    ``kubernetes://?kubeconfig=FILE``, or a client object of the package ``kubernetes``. Without a context or a
    kubeconfig, a pod uses its service account. ``namespace`` overrides the namespace that ``target`` names.
    """

    name = "kubernetes"
    is_reentrant = True
    # The size limit for one stored record. A record is kept in an annotation, and Kubernetes allows 256 KiB
    # of annotations per object.
    most_bytes = 256 * 1024 - 1024

    def __init__(self, target: Any = "kubernetes://", *, namespace: str = "") -> None:
        access = _access(target, namespace) if isinstance(target, str) else ClientAccess(target, namespace)
        self.namespace = access.namespace
        self.api = ApiServer("Kubernetes", access)
        self._path = f"/apis/coordination.k8s.io/v1/namespaces/{quote(self.namespace, safe='')}/leases"
        url = urlsplit(access.server)
        has_tls = url.scheme == "https"
        self.access = ServerAccess((url.hostname or "",), True, has_tls, has_tls and access.verifies)
        self._listing: tuple[str, float, list[str]] = ("", 0.0, [])

    @property
    def identity(self) -> str:
        return f"kubernetes:{self.api.access.server}/{self.namespace}"

    @property
    def where(self) -> str:
        return f"{self.api.access.server}, namespace {self.namespace}"

    def settings(self, timeout_s: float) -> Mapping[str, str]:
        return {"version": fields(self.api.request("GET", "/version", None, timeout_s).content)["gitVersion"]}

    def read(self, key: str, timeout_s: float) -> Document | None:
        # A GET without the parameter resourceVersion makes Kubernetes return the latest state, never a stale one.
        reply = self.api.request("GET", f"{self._path}/{PREFIX}{key}", None, timeout_s)
        return document_in(reply.content) if reply.content else None

    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        lease = lease_of(key, text, version)
        if version is None:
            reply = self.api.request("POST", self._path, lease, timeout_s)
        else:
            reply = self.api.request("PUT", f"{self._path}/{PREFIX}{key}", lease, timeout_s)
        return document_in(reply.content).version if reply.content else None

    def delete(self, key: str, version: Any, timeout_s: float) -> bool:
        condition = {"preconditions": {"uid": version[0], "resourceVersion": version[1]}}
        return self.api.request("DELETE", f"{self._path}/{PREFIX}{key}", condition, timeout_s).content is not None

    def list(self, prefix: str, after: str, timeout_s: float) -> Sequence[str]:
        listed, at, keys = self._listing
        if not after or listed != prefix or monotonic() - at > LISTING_S:
            # Kubernetes cannot start a listing after a given name, so fetch all names, and cache
            # them for the following pages.
            path = f"{self._path}?labelSelector={quote(KEY, safe='')}&includeObject=None"
            rows = fields(self.api.request("GET", path, None, timeout_s, NAMES_ONLY).content).get("rows") or ()
            names = (str(row["cells"][0]).removeprefix(PREFIX) for row in rows)
            keys = sorted(name for name in names if name.startswith(prefix))
            self._listing = prefix, monotonic(), keys
        return [key for key in keys if key > after][:1000]

    def rough_time(self, timeout_s: float) -> float | None:
        return seconds_of(self.api.request("GET", f"{self._path}/{PREFIX}{LAYOUT_KEY}", None, timeout_s).date)

    def watch(self, report: Callable[[str, Document | None], None]) -> DocumentWatch:
        return LeaseWatch(self.api, self._path, report)

    def close(self) -> None:
        self.api.close()

    def abandon(self) -> None:
        self.api.abandon()


def _access(url: str, namespace: str) -> ClusterAccess:
    parts = StoreUrl(url, ("kubeconfig",), has_login=False)
    if "/" in parts.path:
        raise Misuse("a kubernetes:// URL is kubernetes://CONTEXT/NAMESPACE: write a / in the name of a context as %2F")
    context, namespace = parts.server, namespace or parts.path
    files = parts.options.get("kubeconfig") or os.environ.get("KUBECONFIG", "")
    if not files and not context and PodAccess.is_possible():
        return PodAccess(namespace)
    return KubeconfigAccess(files or "~/.kube/config", context, namespace)
