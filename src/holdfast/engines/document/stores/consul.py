"""Stores holdfast's locks in Consul, as one JSON document per key. Waiting clients are woken by
Consul's blocking queries.
"""

from __future__ import annotations

import base64
import json
import ssl
from collections.abc import Mapping, Sequence
from http.client import HTTPMessage
from typing import Any
from urllib.parse import quote, urlencode, urlsplit

from ....clock import monotonic
from ....errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable
from ...common.facts import ServerAccess
from ...common.urls import StoreUrl
from ..names import LAYOUT_KEY
from ..store import Document, DocumentStore, Throttled
from .http_client import HttpAccess, HttpClient, HttpReply
from .http_date import seconds_of

OPTIONS = ("ca", "cert", "key", "verify", "clock")

REPLY_S = 5.0
"""The extra seconds to allow for Consul's reply to a blocking query, which waits for a key to change. They come on top
of the requested wait time, which Consul itself may extend by a sixteenth.
"""

RIGHTS = 'a policy with key_prefix "{}" {{ policy = "write" }}'


class ConsulStore(DocumentStore):
    """A store that keeps holdfast's locks and values in Consul's key-value store, each as JSON under its own key.

    ``url`` has the form ``consul://:TOKEN@host:8500/folder``. Use ``consuls://`` for TLS, and add ``?clock=yes`` if
    the clocks of all agents agree within 24 s.
    """

    name = "consul"
    is_reentrant = True
    most_bytes = 380_000  # Consul limits a transaction to 512 KiB, and values are sent in Base64.
    waits = True

    def __init__(self, url: str) -> None:
        self._access, self._folder, self._tells_time = _parse(url)
        self._where = self._access.server
        self._http = HttpClient("Consul", self._access)
        self._is_closed = False
        has_tls = self._where.startswith("https")
        host = urlsplit(self._where).hostname or ""
        self.access = ServerAccess((host,), bool(self._access.token), has_tls, has_tls and self._access.verifies)

    @property
    def where(self) -> str:
        return self._where

    @property
    def identity(self) -> str:
        return f"consul:{self._where}/{self._folder}"

    def read(self, key: str, timeout_s: float) -> Document | None:
        return _document(self._get(key, {}, timeout_s)[1])

    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        value = base64.b64encode(text.encode()).decode()
        done = self._transact(
            {"Verb": "cas", "Key": self._folder + key, "Value": value, "Index": version or 0}, timeout_s
        )
        return done[0]["KV"]["ModifyIndex"] if done else None

    def delete(self, key: str, version: Any, timeout_s: float) -> bool:
        return (
            self._transact({"Verb": "delete-cas", "Key": self._folder + key, "Index": version}, timeout_s) is not None
        )

    def list(self, prefix: str, after: str, timeout_s: float) -> Sequence[str]:
        _, found = self._get(prefix, {"keys": "true"}, timeout_s)
        keys = (str(key).removeprefix(self._folder) for key in found or ())
        return sorted(key for key in keys if key > after)

    def rough_time(self, timeout_s: float) -> float | None:
        return seconds_of(self._get(LAYOUT_KEY, {}, timeout_s)[0].get("Date")) if self._tells_time else None

    def wait(self, key: str, version: Any, timeout_s: float) -> Document | None:
        until = monotonic() + timeout_s
        headers, found = self._get(key, {}, REPLY_S, waits=True)
        while _version(found) == version and (left_s := until - monotonic()) > 0:
            options = {"index": headers.get("X-Consul-Index", "0"), "wait": f"{left_s:.3f}s"}
            headers, found = self._get(key, options, left_s * 17 / 16 + REPLY_S, waits=True)
        return _document(found)

    # The following methods send the HTTP requests to Consul.

    def _get(
        self, key: str, options: Mapping[str, str], timeout_s: float, *, waits: bool = False
    ) -> tuple[HTTPMessage, Any]:
        """Read ``key`` from Consul, and return the reply's headers and its parsed JSON.

        The parsed reply is None if the key does not exist.
        """
        path = f"/v1/kv/{quote(self._folder + key)}?{urlencode({'consistent': '', **options})}"
        status, headers, data = self._send("GET", path, None, timeout_s, waits=waits)
        if status not in (200, 404):
            raise self._error(status, data, is_write=False)
        return headers, json.loads(data) if status == 200 else None

    def _transact(self, operation: dict[str, Any], timeout_s: float) -> Any:
        """Execute one key-value operation as a Consul transaction, and return its results.

        Return None if the transaction was rejected because the key no longer has the expected version.
        """
        status, _, data = self._send("PUT", "/v1/txn", [{"KV": operation}], timeout_s)
        if status not in (200, 409):
            raise self._error(status, data, is_write=True)
        reply = json.loads(data)
        if status == 200:
            return reply["Results"] or [{}]
        why = " ".join(str(error["What"]) for error in reply["Errors"])
        if "ermission denied" in why:
            raise self._error(403, why.encode(), is_write=True)
        return None

    def _send(self, method: str, path: str, body: Any, timeout_s: float, *, waits: bool = False) -> HttpReply:
        if waits and self._is_closed:
            raise Unavailable(f"the connections to Consul at {self._where} were closed")
        self._is_closed = False
        return self._http.exchange(method, path, body, timeout_s, waits=waits)

    def _error(self, status: int, data: bytes, *, is_write: bool) -> HoldfastError:
        text = f"Consul at {self._where}: {data.decode(errors='replace').strip() or status}"
        if status == 403:
            return Misuse(
                f"{text}; holdfast needs a token in the URL: use a Consul ACL token that has "
                f"{RIGHTS.format(self._folder)}"
            )
        if status == 429:
            return Throttled(text, 0.5)
        if status < 500:
            return HoldfastError(text)
        return OutcomeUnknown(text) if is_write and "No cluster leader" not in text else Unavailable(text)

    def close(self) -> None:
        self._is_closed = True
        self._http.close()

    def abandon(self) -> None:
        self._http.abandon()


def _document(found: Any) -> Document | None:
    return Document(base64.b64decode(found[0]["Value"] or "").decode(), _version(found)) if found else None


def _version(found: Any) -> Any:
    return found[0]["ModifyIndex"] if found else None


class _ConsulAccess(HttpAccess):
    """The address of a Consul agent, and how to log in there."""

    def __init__(self, server: str, token: str, options: Mapping[str, str]) -> None:
        self.server = server
        self.token = token
        self.verifies = options.get("verify", "yes") == "yes"
        self._options = options

    def headers(self) -> Mapping[str, str]:
        return {"X-Consul-Token": self.token} if self.token else {}

    def tls(self) -> ssl.SSLContext:
        context = ssl.create_default_context(cafile=self._options.get("ca"))
        if "cert" in self._options:
            context.load_cert_chain(self._options["cert"], self._options.get("key"))
        if not self.verifies:
            context.check_hostname = False
            context.verify_mode = ssl.CERT_NONE
        return context


def _parse(url: str) -> tuple[_ConsulAccess, str, bool]:
    """Parse a ``consul://`` URL. Return the Consul agent's address and credentials, the prefix for holdfast's keys,
    and whether the agent's clock is used.
    """
    parts = StoreUrl(url, OPTIONS)
    if parts.scheme == "consul" and (of_tls := [name for name in parts.options if name != "clock"]):
        raise Misuse(f"the URL option {of_tls[0]}= is for TLS only: write consuls:// instead of consul://")
    parts.choice("verify", "yes", "no")
    host, port = parts.host_and_port(8500)
    host = f"[{host}]" if ":" in host else host
    server = f"{'https' if parts.scheme == 'consuls' else 'http'}://{host.lower()}:{port}"
    access = _ConsulAccess(server, parts.password or parts.user, parts.options)
    return access, f"{parts.path or 'holdfast'}/", parts.choice("clock", "no", "yes") == "yes"
