"""Consul's key-value store as a backend. Blocking queries wake the waiting clients.

The URL is ``consul://:token@host:8500/folder``, or ``consuls://`` for TLS, and needs no extra. Connect to a nearby
agent. The rules for [document stores](#document-stores) apply.

| option | default | meaning |
| --- | --- | --- |
| ``dc`` | the agent's | the datacenter |
| ``ns`` | the token's | the namespace in Consul Enterprise, which is untested |
| ``clock`` | ``servers`` | which agents' clocks to trust: ``servers``, ``yes`` for all, or ``no`` for none |

| option with TLS | default | meaning |
| --- | --- | --- |
| ``ca`` | the system's | the file with the trusted CAs |
| ``cert``, ``key``, ``key_password`` | none | the client certificate, its key, and the key's password |
| ``verify`` | ``yes`` | ``no`` accepts any certificate |

- For the default folder, the token needs ``key_prefix "holdfast/" { policy = "write" }``.
- Each datacenter has its own locks. If you have several, give every client the same ``dc``; holdfast warns if it is
  missing. In Consul Enterprise, also set ``ns``, or the namespace depends on the token.
- Each agent reports its own time, so by default holdfast trusts only a server's clock. To recognize a server, the token
  needs ``agent_prefix "" { policy = "read" }``. Any other agent is treated as a store without a clock. If all agents
  run NTP, give every client ``clock=yes``.
- By default, an agent allows 200 connections from one address. A client keeps one connection, and more for concurrent
  calls. Once it has had to wait, it uses another while it holds or awaits a lock, and for up to 45 s afterwards. If
  about 100 processes share a machine, NAT gateway or load balancer, raise ``limits.http_max_conns_per_client``.
  Otherwise further clients get `Unavailable`, and other programs at that address are refused too.
"""

import base64
import contextlib
import ssl
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, override
from urllib.parse import quote, urlencode

from ...._insides.interruptions import raise_interruption
from ...._transport.credentials import Credentials
from ...._transport.tls import TLS_OPTIONS, client_context
from ...._transport.urls import BackendUrl
from ...._util.clock import monotonic, timeout_until
from ...._util.messages import get_logger
from ....errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable
from ...common.facts import ServerAccess
from ..names import LAYOUT_KEY
from ..store import Document, Throttled
from .http_client import MAX_CONNECTIONS, PAUSE_S, HttpAccess, HttpClient, HttpReply, Purpose
from .http_date import seconds_of
from .server_store import ServerStore

log = get_logger("holdfast.consul")

OPTIONS = (*TLS_OPTIONS, "clock", "dc", "ns")

REPLY_S = 5.0
"""The seconds for the reply to a blocking query, besides its wait, which Consul may extend by a sixteenth."""

DENIED = (b"Permission denied", b"ACL not found")

NOT_EXECUTED = (b"No cluster leader", b"No path to datacenter", b"No known Consul servers")

HUNG_UP = (ConnectionResetError, BrokenPipeError, ssl.SSLEOFError)
"""How an older agent refuses a connection beyond its limit. A newer one answers with the status 429."""

CONNECTION_LIMIT = (
    "a Consul agent allows 200 connections from one address by default, so if many clients share this address, raise "
    "limits.http_max_conns_per_client on the agent"
)

MALFORMED = (LookupError, TypeError, ValueError)
"""What taking apart a reply raises if it is not Consul's."""


class ConsulStore(ServerStore):
    """A backend that keeps each document under a key in Consul.

    ``url`` has the form ``consul://:TOKEN@host:8500/folder?dc=DATACENTER``, or ``consuls://`` for TLS.
    """

    name = "consul"
    _most_calls_at_once = MAX_CONNECTIONS
    is_reentrant = True
    most_bytes = 380_000  # Consul limits a transaction to 512 KiB, and values are sent in Base64.
    waits = True

    def __init__(self, url: str) -> None:
        parts = BackendUrl(url, OPTIONS)
        has_tls = parts.scheme == "consuls"
        host, port = parts.host_and_port(8500)
        if not has_tls and (of_tls := [name for name in parts.options if name in TLS_OPTIONS]):
            raise Misuse(f"the URL option {of_tls[0]}= is for TLS only: write consuls:// instead of consul://")
        self._folder = f"{parts.path or 'holdfast'}/"
        if {"", ".", ".."} & set(self._folder.split("/")[:-1]):
            raise Misuse(f"Consul has no folder {self._folder!r}: leave out the needless slashes and dots")
        scheme = "https" if has_tls else "http"
        url_host = f"[{host}]" if ":" in host else host
        self._where = f"{scheme}://{url_host}:{port}".lower()
        self._clock = parts.choice("clock", "servers", "yes", "no")
        self._place: dict[str, str] = {
            name: parts.options[name].lower() for name in ("dc", "ns") if name in parts.options
        }
        self._is_datacenter_checked = "dc" in self._place
        self._credentials = Credentials(url, _token_in)
        access = _ConsulAccess(self._where, parts, self._credentials)
        self._http = HttpClient("Consul", access)
        self._is_closed = False
        self._identity = f"consul:{self._where}/{self._folder}?{urlencode(self._place)}".removesuffix("?")
        self.access = ServerAccess(
            (host.lower(),), login=bool(access.headers()), encrypted=has_tls, verified=has_tls and access.verifies
        )

    @override
    def read(self, key: str, timeout_s: float) -> Document | None:
        needs_check = key == LAYOUT_KEY and not self._is_datacenter_checked
        if needs_check and (names := self.settings(timeout_s).get("datacenters")):
            log.warning(
                "each of Consul's datacenters (%s) has its own locks, so clients in two of them can both hold one: "
                "add the same ?dc=NAME to the URL of every client",
                names,
            )
        return self._document(self._get(key, {}, timeout_s))

    @override
    def write(self, key: str, text: str, version: Any, timeout_s: float) -> Any:
        value = base64.b64encode(text.encode()).decode()
        return self._transact({"Verb": "cas", "Value": value, "Index": version or 0}, key, timeout_s)

    @override
    def delete(self, key: str, version: Any, timeout_s: float) -> bool:
        return self._transact({"Verb": "delete-cas", "Index": version}, key, timeout_s) is not None

    @override
    def list(self, prefix: str, after: str, timeout_s: float) -> Sequence[str]:
        reply = self._get(prefix, {"keys": "true"}, timeout_s, "listing")
        with contextlib.suppress(*MALFORMED):
            keys = (str.removeprefix(key, self._folder) for key in (reply.json if reply.status == 200 else ()))
            return sorted(key for key in keys if key > after)
        raise self._error(reply, is_write=False)

    @override
    def rough_time(self, timeout_s: float) -> float | None:
        """Return the agent's time if it is a server, or with ``clock=yes``. Other agents run on clients' machines."""
        if self._clock == "yes":
            return seconds_of(self._get(LAYOUT_KEY, {}, timeout_s).headers.get("Date"))
        if self._clock == "servers":
            reply = self._send("GET", "/v1/agent/self", None, timeout_s)
            with contextlib.suppress(*MALFORMED):  # the token may lack the right
                if reply.json["Config"]["Server"] is True:
                    return seconds_of(reply.headers.get("Date"))
        return None

    @override
    def settings(self, timeout_s: float) -> Mapping[str, str]:
        """Return the datacenters, if there are several and the URL names none."""
        if "dc" not in self._place:
            reply = self._send("GET", "/v1/catalog/datacenters", None, timeout_s)
            self._is_datacenter_checked = reply.status < 429  # after throttling or a server's error, ask again
            with contextlib.suppress(*MALFORMED):
                if reply.status == 200 and reply.json[1:]:
                    return {"datacenters": ", ".join(sorted(reply.json))}
        return {}

    @override
    def wait(self, key: str, version: Any, timeout_s: float) -> Document | None:
        until = monotonic() + timeout_s
        index = ""
        reply = self._get(key, {}, REPLY_S, "wait")
        while True:
            found = self._document(reply)
            left_s = until - monotonic()
            found_version = found.version if found else None
            if left_s <= 0 or found_version != version:
                return found
            before = index
            index = reply.headers["X-Consul-Index"]
            if index == before:  # the last query did not block, as with an index of 0
                time.sleep(min(PAUSE_S, left_s))
            left_s = timeout_until(until, monotonic())
            reply = self._get(key, {"index": index, "wait": f"{left_s:.3f}s"}, left_s * 17 / 16 + REPLY_S, "wait")

    def _get(self, key: str, options: Mapping[str, str], timeout_s: float, purpose: Purpose = "document") -> HttpReply:
        """Return Consul's own reply about a key, with status 200 or 404."""
        path = f"/v1/kv/{quote(self._folder + key)}?{urlencode({'consistent': '', **self._place, **options})}"
        reply = self._send("GET", path, None, timeout_s, purpose)
        if reply.status not in (200, 404) or "X-Consul-Index" not in reply.headers:
            raise self._error(reply, is_write=False)
        return reply

    def _document(self, reply: HttpReply) -> Document | None:
        if reply.status == 404:
            return None
        with contextlib.suppress(*MALFORMED):
            (found,) = reply.json
            return Document(base64.b64decode(found["Value"] or "").decode(), found["ModifyIndex"])
        raise self._error(reply, is_write=False)

    def _transact(self, action: dict[str, Any], key: str, timeout_s: float) -> Any:
        """Execute one conditional action. Return the key's new version, 0 if it is gone, or None for a conflict."""
        action["Key"] = self._folder + key
        if "ns" in self._place:
            action["Namespace"] = self._place["ns"]
        reply = self._send("PUT", f"/v1/txn?{urlencode(self._place)}".rstrip("?"), [{"KV": action}], timeout_s)
        with contextlib.suppress(*MALFORMED):
            results = reply.json["Results"]
            errors = reply.json["Errors"]
            if reply.status == 200 and not errors:
                return results[0]["KV"]["ModifyIndex"] if "Value" in action else 0
            if reply.status == 409 and "index is stale" in errors[0]["What"]:
                return None
        raise self._error(reply, is_write=True)

    def _send(self, method: str, path: str, body: Any, timeout_s: float, purpose: Purpose = "document") -> HttpReply:
        if purpose == "wait" and self._is_closed:
            raise Unavailable(f"the connections to Consul at {self._where} were closed")
        self._is_closed = False
        until = monotonic() + timeout_s
        used = self._credentials.current
        reply = self._exchange(method, path, body, timeout_s, purpose)
        if _is_denied(reply) and self._credentials.refresh(used):
            reply = self._exchange(method, path, body, timeout_until(until, monotonic()), purpose)
        return reply

    def _exchange(self, method: str, path: str, body: Any, timeout_s: float, purpose: Purpose) -> HttpReply:
        """Send one request. If the agent hangs up, the error names its limit on connections."""
        try:
            return self._http.exchange(method, path, body, timeout_s, purpose=purpose)
        except (Unavailable, OSError) as error:
            raise_interruption(error)
            if not isinstance(error, HUNG_UP) and not isinstance(error.__cause__, HUNG_UP):
                raise
            # Only `Unavailable` promises that nothing was sent.
            kind = Unavailable if isinstance(error, Unavailable) else ConnectionError
            raise kind(f"{error}; {CONNECTION_LIMIT}") from error

    def _error(self, reply: HttpReply, *, is_write: bool) -> HoldfastError:
        """Return the error for a reply. Consul's refusals have no header of their own, so only their words tell."""
        status = reply.status
        data = reply.data
        text = f"{self._http}: {reply.excerpt}"
        if "html" in reply.headers.get("Content-Type", "") and status != 429:
            return self._http.outage(reply, is_write=is_write)
        if _is_denied(reply):
            return Misuse(
                f"{text}; holdfast needs a token in the URL: use a Consul ACL token that has a policy with "
                f'key_prefix "{self._folder}" {{ policy = "write" }}'
            )
        if status == 400 and b"Consul Enterprise" in data:
            return Misuse(f"{text}: leave ns= out of the URL, and use a folder")
        if status == 413 and b"too large" in data:
            return Misuse(f"{text}: write a smaller value, or raise Consul's limits")
        if status == 429:
            if b"too many concurrent connections" in data:
                text = f"{text}; {CONNECTION_LIMIT}"
            return Throttled(text, reply.pause_s or PAUSE_S)
        if status >= 500:
            had_no_effect = not is_write or any(words in data for words in NOT_EXECUTED)
            return Unavailable(text) if had_no_effect else OutcomeUnknown(text)
        return self._http.outage(reply, is_write=is_write)

    @override
    def close(self) -> None:
        self._is_closed = True
        self._http.close()

    @override
    def abandon(self) -> None:
        self._http.abandon()


def _is_denied(reply: HttpReply) -> bool:
    """Return whether Consul itself has refused the token, and so has executed nothing."""
    is_from_proxy = "html" in reply.headers.get("Content-Type", "")
    return reply.status in (403, 409) and not is_from_proxy and any(words in reply.data for words in DENIED)


@dataclass(frozen=True)
class _Token:
    secret: str = field(repr=False)


def _token_in(url: str) -> _Token:
    parts = BackendUrl(url, OPTIONS)
    return _Token(parts.password or parts.user)


class _ConsulAccess(HttpAccess):
    """The address of a Consul agent, and how to log in there."""

    def __init__(self, server: str, url: BackendUrl, credentials: Credentials[_Token]) -> None:
        self.server = server
        self.verifies = url.choice("verify", "yes", "no") == "yes"
        self._credentials = credentials
        self._options = url.options

    @override
    def headers(self) -> Mapping[str, str]:
        token = self._credentials.current
        return {"X-Consul-Token": token.secret} if token.secret else {}

    @override
    def tls(self) -> ssl.SSLContext:
        return client_context(self._options)
