"""Tracks which server of an etcd cluster a client is using, and switches to another if it
fails. Also handles logging in.
"""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import Any

from ...errors import HoldfastError, Unavailable, Unsupported
from ...messages import get_logger
from ..common.tls import reason
from .errors import LoginExpired, MemberRefused, MemberUnsure, PermissionDenied, too_old
from .replies import checked
from .requests import VERSION, EtcdRequest, authenticate
from .target import EtcdTarget, address_of

log = get_logger("holdfast.etcd")


class ClusterMembers:
    """The servers of an etcd cluster, in the order of the URL."""

    # All requests go to one server, the one at index `current`, until it fails. `on_switch` is called when another
    # server takes its place. `login` is the authentication token from the last login.

    def __init__(self, target: EtcdTarget) -> None:
        self.target = target
        self.current = 0
        self.login = b""
        self.names = [address_of(host) for host in target.hosts]
        self.on_switch: Callable[[], None] = lambda: None
        self._supported: set[int] = set()

    def failed(self, member: int, reason: object) -> None:
        """Record that a server has failed, and use the next server from now on."""
        if member == self.current:
            self.current = (member + 1) % len(self.names)
            log.info("etcd at %s failed, so the next server in the URL is used: %s", self.names[member], reason)
            self.on_switch()

    def handshake(self, member: int) -> EtcdRequest | None:
        """Return the next request needed to set up a connection to the etcd server with the index ``member``: a login,
        then a version check. Return None if neither is needed.
        """
        if self.target.user and not self.login:
            return authenticate(self.target.user, self.target.password)
        return None if member in self._supported else VERSION

    def finish_handshake(self, member: int, request: EtcdRequest, reply: Any) -> None:
        """Process the ``reply`` of the etcd server with the index ``member`` to a login or a version check.

        After a login, keep the authentication token. After a version check, raise an error if the server is too old.
        """
        if request is not VERSION:
            self.login = checked(reply)
            return
        if isinstance(reply, PermissionDenied):
            # The server refused to tell its version. Only newer etcd releases do that, and all of those
            # are new enough for holdfast.
            self._supported.add(member)
            return
        if (error := too_old(checked(reply), self.names[member])) is not None:
            raise error
        self._supported.add(member)

    def connect_error(self, member: int, error: Exception) -> HoldfastError:
        """Convert ``error``, from a failed attempt to connect to etcd, into the exception to raise.

        ``member`` is the index of the server that was tried.
        """
        name = self.names[member]
        if isinstance(error, ssl.SSLCertVerificationError):
            why = reason(error.verify_message)
            if why == error.verify_message:
                why += "; name its issuer by ca="
            return Unavailable(f"the certificate of etcd at {name} is not trusted: {why}")
        if isinstance(error, ssl.SSLError):
            return Unavailable(f"the TLS connection to etcd at {name} failed: {error.reason or error}")
        why = "no answer in time" if isinstance(error, TimeoutError) else str(error) or type(error).__name__
        return Unavailable(f"no connection to etcd at {name}: {why}")


class MemberAttempts:
    """Counts the attempts to send requests to an etcd cluster, and decides when to give up."""

    # Each server of the cluster is tried once. If the authentication token has expired, one extra attempt is
    # made after logging in again.

    def __init__(self, members: ClusterMembers, until: float) -> None:
        self.until = until
        self._members = members
        self._left = len(members.names)
        self._logins = 2
        self._errors: list[HoldfastError] = []

    def share_s(self, now: float) -> float:
        """Return the timeout in seconds for connecting to one etcd server: an equal share of the remaining time for
        each attempt that is left.
        """
        return max(0.05, (self.until - now) / max(1, self._left))

    def failed(self, member: int, error: HoldfastError, now: float) -> None:
        """Record that a request to the etcd server with the index ``member`` failed with ``error``.

        Return normally if the caller should try another server. Raise an exception if none is left, or
        if the deadline has passed.
        """
        self._members.failed(member, error)
        self._left -= 1
        self._errors.append(error)
        if self._left <= 0 or now >= self.until:
            if len(self._errors) == 1:
                raise error
            unsupported = all(isinstance(each, Unsupported) for each in self._errors)
            raise (Unsupported if unsupported else Unavailable)("; ".join(dict.fromkeys(map(str, self._errors))))

    def should_retry(self, member: int, login: bytes, replies: list[Any], now: float) -> bool:
        """Return whether the requests that got ``replies`` should be retried, either after logging in again
        or on another etcd server.

        ``member`` is the index of the server that the requests went to. ``login`` is the authentication token that
        was sent with them.

        Raises an exception once all servers have been tried.
        """
        errors = [reply for reply in replies if isinstance(reply, HoldfastError)]
        if not errors:
            return False
        if any(isinstance(error, LoginExpired) for error in errors):
            if self._members.login == login:
                # Discard the expired auth token only if it is still the current one. Otherwise another thread or task
                # has already logged in again.
                self._members.login = b""
            self._logins -= 1
            return self._logins > 0 and all(isinstance(reply, LoginExpired) for reply in replies)
        if len(self._members.names) == 1:
            return False
        if all(isinstance(reply, MemberRefused) for reply in replies):
            self.failed(member, errors[0], now)
            return True
        for error in errors:
            if isinstance(error, (MemberRefused, MemberUnsure)):
                self._members.failed(member, error)
                break
        return False
