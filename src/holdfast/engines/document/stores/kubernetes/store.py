"""Stores each document in an annotation of a Lease. The right to write Leases allows no other change to a cluster."""

import json
import os
from collections.abc import Callable, Mapping, Sequence
from typing import Any, override
from urllib.parse import quote, urlsplit

from ....._transport.urls import BackendUrl
from ....._util.clock import monotonic
from .....errors import Misuse, Unavailable
from ....common.facts import ServerAccess
from ...names import LAYOUT_KEY
from ...store import Document, DocumentWatch
from ..http_client import MAX_CONNECTIONS
from ..http_date import seconds_of
from ..server_store import ServerStore
from .access import KUBECONFIG, ClientAccess, ClusterAccess, PodAccess
from .api import ApiServer, fields
from .kubeconfig import KubeconfigAccess
from .lease import DOCUMENT, KEY, MOVED, PREFIX, absent, document_in, holder_in, lease_of, tail_of, with_rival
from .watch import LeaseWatch

LISTING_S = 10.0
"""How long the names of Leases are kept for later pages. Kubernetes cannot start a listing after a given name."""

NAMES_ONLY = "application/json;as=Table;v=v1;g=meta.k8s.io"
"""The Accept header that asks for a table of names instead of whole objects."""


class KubernetesStore(ServerStore):
    """A backend that keeps holdfast's data in Lease objects in one namespace of a Kubernetes cluster.

    ``target`` is a URL such as ``kubernetes://``, ``kubernetes://CONTEXT/NAMESPACE`` or
    ``kubernetes://?kubeconfig=FILE``, or a client object of the package ``kubernetes``. Without a context or a
    kubeconfig, a pod uses its service account. ``namespace`` overrides the namespace that ``target`` names.
    ``lease``, or ``?lease=``, names the elections that client-go may take part in, separated by commas: each is held on
    the Lease of its name.
    """

    name = "kubernetes"
    _most_calls_at_once = MAX_CONNECTIONS
    is_reentrant = True
    most_bytes = 256 * 1024 - 1024  # Kubernetes allows 256 KiB for all annotations of an object

    def __init__(self, target: Any = "kubernetes://", *, namespace: str = "", lease: str = "") -> None:
        if isinstance(target, str):
            parts = BackendUrl(target, ("kubeconfig", "lease"), has_login=False)
            access = _access(parts, namespace)
            lease = lease or parts.options.get("lease", "")
        else:
            access = ClientAccess(target, namespace)
        self.namespace = access.namespace
        self.api = ApiServer("Kubernetes", access)
        self._path = f"/apis/coordination.k8s.io/v1/namespaces/{quote(self.namespace, safe='')}/leases"
        url = urlsplit(access.server)
        has_tls = url.scheme == "https"
        self._where = f"{self.api.access.server}, namespace {self.namespace}"
        self._identity = f"kubernetes:{self.api.access.server}/{self.namespace}"
        self.access = ServerAccess(
            (url.hostname or "",), login=True, encrypted=has_tls, verified=has_tls and access.verifies
        )
        self._listing: tuple[str, float, list[str]] = ("", 0.0, [])
        """The prefix, the time and the keys of the last listing."""
        self._named = {tail_of(name): name for name in lease.split(",") if lease}
        """The names of the named Leases, by the end of their elections' keys."""
        self._moved: dict[str, int] = {}
        """The keys that are known to be in named Leases, with the last token from before."""

    @override
    def settings(self, timeout_s: float) -> Mapping[str, str]:
        return {"version": fields(self.api.request("GET", "/version", None, timeout_s).content)["gitVersion"]}

    @override
    def read(self, key: str, timeout_s: float) -> Document | None:
        until = monotonic() + timeout_s
        name = self._name_of(key, until)
        found = self._get(name, until)
        if found and found.text.startswith(MOVED):
            # `_name_of` has left a note here, whose first value is "of ?lease=NAME".
            option = found.text.split('"')[3].removeprefix("of ")
            raise Misuse(f"other clients hold this election on a named Lease: add {option} to the URL")
        if key not in self._moved:
            return found
        return with_rival(name, found or Document("", absent(name)), self._moved[key])

    @override
    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        until = monotonic() + timeout_s
        return self._put(lease_of(self._name_of(key, until), key, text, version), until)

    def _get(self, name: str, until: float) -> Document | None:
        # Without the parameter resourceVersion, the reply is never stale.
        lease = self.api.request("GET", f"{self._path}/{name}", None, until - monotonic()).content
        return document_in(lease) if lease else None

    def _put(self, lease: dict[str, Any], until: float) -> Any:
        sent = lease["metadata"]
        method, path = ("PUT", f"{self._path}/{sent['name']}") if "uid" in sent else ("POST", self._path)
        if not (stored := self.api.request(method, path, lease, until - monotonic()).content):
            return None
        text, version = document_in(stored)
        label = fields(version.metadata.get("labels")).get(KEY)
        if text != sent["annotations"][DOCUMENT] or label != sent["labels"].get(KEY):
            raise Misuse(f"{self.api} has changed {DOCUMENT} or {KEY} of {sent['name']}: exempt them from its webhooks")
        return version

    def _name_of(self, key: str, until: float) -> str:
        """Return the name of a key's Lease.

        Before a named Lease is first used, this writes the note `MOVED` to the election's usual Lease. Clients without
        ``?lease=`` then refuse the election, instead of electing a second leader there.
        """
        name = self._named.get(key.split(".", 2)[-1]) if key.startswith("queue.") else None
        while name and key not in self._moved:
            text, version = self._get(PREFIX + key, until) or Document("{}", None)
            if holder_in(text):
                raise Unavailable(
                    f"the election {name} has candidates without ?lease=: stop them, or if they are dead, delete the "
                    f"Lease {PREFIX}{key}"
                )
            token = json.loads(text).get("token", 0)
            note = lease_of(PREFIX + key, key, f'{MOVED}{name}","token":{token}}}', version)
            del note["metadata"]["labels"][KEY]  # listings skip it
            if text.startswith(MOVED) or self._put(note, until):
                self._moved[key] = token
        return name or PREFIX + key

    @override
    def delete(self, key: str, version: Any, timeout_s: float) -> bool:
        metadata = version.metadata
        # A finalizer would put off the deletion until a time at which the queue may be in use again.
        if key in self._moved or (key.startswith("queue.") and metadata.get("finalizers")):
            return False
        condition = {"preconditions": {field: metadata[field] for field in ("uid", "resourceVersion")}}
        return self.api.request("DELETE", f"{self._path}/{PREFIX}{key}", condition, timeout_s).content is not None

    @override
    def list(self, prefix: str, after: str, timeout_s: float) -> Sequence[str]:
        listed_prefix, listed_at, keys = self._listing
        if not after or listed_prefix != prefix or monotonic() - listed_at > LISTING_S:
            path = f"{self._path}?labelSelector={quote(KEY, safe='')}&includeObject=None"
            rows = fields(self.api.request("GET", path, None, timeout_s, NAMES_ONLY).content).get("rows") or ()
            names = {str(row["cells"][0]) for row in rows}
            if prefix.startswith("queue.") and prefix.endswith("."):
                names |= {PREFIX + prefix + tail for tail in self._named}
            keys = sorted(name.removeprefix(PREFIX) for name in names if name.startswith(PREFIX + prefix))
            self._listing = prefix, monotonic(), keys
        return [key for key in keys if key > after][:1000]

    @override
    def rough_time(self, timeout_s: float) -> float | None:
        return seconds_of(self.api.request("GET", f"{self._path}/{PREFIX}{LAYOUT_KEY}", None, timeout_s).date)

    @override
    def watch(self, report: Callable[[str, Document | None], None]) -> DocumentWatch:
        def changed(name: str, found: Document | None) -> None:
            if name.startswith(PREFIX):
                report(name.removeprefix(PREFIX), found)
            for key, token in list(self._moved.items()):
                if name == self._named[key.split(".", 2)[2]]:
                    report(key, found and with_rival(name, found, token))

        return LeaseWatch(self.api, self._path, changed)

    @override
    def close(self) -> None:
        self.api.close()

    @override
    def abandon(self) -> None:
        self.api.abandon()


def _access(parts: BackendUrl, namespace: str) -> ClusterAccess:
    if "/" in parts.path:
        raise Misuse("a kubernetes:// URL is kubernetes://CONTEXT/NAMESPACE: write a / in the name of a context as %2F")
    context = parts.server
    namespace = namespace or parts.path
    files = parts.options.get("kubeconfig") or os.environ.get("KUBECONFIG", "")
    if not files and not context and PodAccess.is_possible(namespace):
        return PodAccess(namespace)
    return KubeconfigAccess(files or KUBECONFIG, context, namespace)
