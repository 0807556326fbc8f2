"""Sends requests to a Kubernetes API server, and tells its answers from those of a proxy in front of it."""

from typing import Any, NamedTuple, cast

from ....._util.clock import monotonic
from .....errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable
from ...store import Throttled
from ..http_client import PAUSE_S, HttpClient, HttpReply, Purpose

NOT_READY = (403, 500, 503)
"""The statuses of ``/readyz`` while a server starts. It forbids every request until it has loaded its RBAC roles."""

VERBS = ("get", "create", "update", "watch", "delete", "list")
"""The RBAC verbs that holdfast needs on the Leases of its namespace."""

RULE = f'{{apiGroups: ["coordination.k8s.io"], resources: ["leases"], verbs: [{", ".join(VERBS)}]}}'


class ApiReply(NamedTuple):
    """The requested object, or None if the Lease is missing or has another version; and the ``Date`` header."""

    content: dict[str, Any] | None
    date: str | None


class ApiServer(HttpClient):
    """The connections of one process to a Kubernetes API server."""

    def request(self, method: str, path: str, body: Any, timeout_s: float, accept: str = "") -> ApiReply:
        """Send a request. Raises a `HoldfastError` unless the server itself tells about Leases, or an `OSError`."""
        until = monotonic() + timeout_s
        purpose: Purpose = "listing" if _is_listing(path) else "document"
        reply = self.exchange(method, path, body, timeout_s, accept=accept, purpose=purpose)
        if reply.status in (401, 403) and self._after_refusal(reply, method, until):
            reply = self.exchange(method, path, body, until - monotonic(), accept=accept, purpose=purpose)
        content = fields(reply.json)
        if reply.status in (200, 201) and _answers(method, path, content):
            return ApiReply(content, reply.headers.get("Date"))
        about = fields(content.get("details")).get("kind") if content.get("kind") == "Status" else None
        missing_or_conflict = {"GET": (404,), "POST": (409,)}.get(method, (404, 409))
        if about in ("leases", "Lease") and reply.status in missing_or_conflict:
            return ApiReply(None, reply.headers.get("Date"))
        if about == "namespaces" and reply.status == 404:
            raise Misuse(f"{self}: {content.get('message')}")
        raise self.error(reply, is_write=method != "GET")

    def _after_refusal(self, reply: HttpReply, method: str, until: float) -> bool:
        """Renew the credentials, and return whether the request is worth repeating."""
        if reply.status == 401 or b"system:anonymous" in reply.data:
            self.access.refused()
            self._pool.discard_idle()  # they may have been opened with a client certificate that has expired
        if method != "GET" and fields(reply.json).get("kind") != "Status":
            return False
        if reply.status == 403 and self.exchange("GET", "/readyz", None, until - monotonic()).status in NOT_READY:
            raise Unavailable(
                "the Kubernetes API server refused the request; either the server is not ready, or this "
                f"user may not check the server's readiness: {self.error(reply, is_write=False)}"
            )
        return True

    def error(self, reply: HttpReply, *, is_write: bool) -> HoldfastError:
        """Return the exception for a reply that tells nothing about Leases."""
        content = fields(reply.json)
        status = reply.status
        text = f"{self}: {content.get('message') or reply.excerpt}"
        # The server throttles in plain text, but gives each of its replies an Audit-Id.
        is_own = content.get("kind") == "Status" or (status == 429 and "Audit-Id" in reply.headers)
        if not is_own or status < 400 or status in (404, 408, 409, 410):
            return self.outage(reply, is_write=is_write)
        if status == 401:  # the server may not know a new token yet, so this must not cost a lease
            return Unavailable(f"{text}: the Kubernetes API server does not accept the credentials of this client")
        if status == 403 and " cannot " in text and "cannot impersonate" not in text:
            return Misuse(f"{text}; holdfast needs a Role in Kubernetes RBAC with this rule: {RULE}")
        if status < 500 and status != 429:  # such as a full quota, or a namespace that is being deleted
            return Misuse(text)
        if is_write and status != 429:
            return OutcomeUnknown(text)
        return Throttled(text, reply.pause_s or PAUSE_S)


def _is_listing(path: str) -> bool:
    return "?" in path


def _answers(method: str, path: str, content: dict[str, Any]) -> bool:
    """Return whether ``content`` is what an API server returns for a request that succeeded."""
    if path == "/version":
        return "gitVersion" in content
    if _is_listing(path):
        return content.get("kind") == "Table"
    return is_lease(content) or (method == "DELETE" and fields(content.get("details")).get("kind") == "leases")


def is_lease(content: dict[str, Any]) -> bool:
    """Return whether ``content`` is a stored Lease."""
    return content.get("kind") == "Lease" and {"name", "uid", "resourceVersion"} <= set(fields(content.get("metadata")))


def fields(value: Any) -> dict[str, Any]:
    """Return a value of JSON or YAML if it is a mapping, and else an empty one."""
    return cast(dict[str, Any], value) if isinstance(value, dict) else {}
