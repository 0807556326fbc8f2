"""Chooses the member of an etcd cluster to use, fails over to another, and logs in."""

from __future__ import annotations

import ssl
from collections.abc import Callable
from typing import Any

from ..._transport.tls import reason
from ..._util.messages import get_logger
from ...errors import HoldfastError, Unavailable, Unsupported
from .errors import LoginExpired, MemberRefused, MemberUnsure, PermissionDenied, too_old
from .replies import checked
from .requests import VERSION, EtcdRequest, authenticate
from .target import EtcdTarget, address_of

log = get_logger("holdfast.etcd")


class ClusterMembers:
    """The members of an etcd cluster, in the order of the URL. The methods take a member's index.

    All requests go to the member ``current`` until it fails; then ``on_switch`` is called. ``login`` is the
    authentication token from the last login.
    """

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
        """Return the next request that sets up a connection: a login, then a version check, then None."""
        if self.target.user and not self.login:
            return authenticate(self.target.user, self.target.password)
        return None if member in self._supported else VERSION

    def finish_handshake(self, member: int, request: EtcdRequest, reply: Any) -> None:
        """Keep the token from a login, or raise `Unsupported` if a version check shows that the member is too old."""
        if request is not VERSION:
            self.login = checked(reply)
            return
        if isinstance(reply, PermissionDenied):
            # Only releases of etcd that are new enough refuse to tell their version.
            self._supported.add(member)
            return
        if (error := too_old(checked(reply), self.names[member])) is not None:
            raise error
        self._supported.add(member)

    def connect_error(self, member: int, error: Exception) -> HoldfastError:
        """Return the exception to raise for a failed attempt to connect."""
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
    """The attempts to send requests to an etcd cluster.

    Each member is tried once. If the login has expired, one extra attempt is made after a new login.
    """

    def __init__(self, members: ClusterMembers, until: float) -> None:
        self.until = until
        self._members = members
        self._left = len(members.names)
        self._logins = 2
        self._errors: list[HoldfastError] = []

    def share_s(self, now: float) -> float:
        """Return the timeout for one member: an equal share of the remaining time for each attempt that is left."""
        return max(0.05, (self.until - now) / max(1, self._left))

    def failed(self, member: int, error: HoldfastError, now: float) -> None:
        """Record that ``member`` failed. Raise if no other is left to try, or if the deadline has passed."""
        self._members.failed(member, error)
        self._left -= 1
        self._errors.append(error)
        if self._left <= 0 or now >= self.until:
            if len(self._errors) == 1:
                raise error
            unsupported = all(isinstance(each, Unsupported) for each in self._errors)
            raise (Unsupported if unsupported else Unavailable)("; ".join(dict.fromkeys(map(str, self._errors))))

    def should_retry(self, member: int, login: bytes, replies: list[Any], now: float) -> bool:
        """Return whether to send the requests again, after a new login or to another member.

        ``member`` and ``login`` are those that the requests used. Raises once all members have been tried.
        """
        errors = [reply for reply in replies if isinstance(reply, HoldfastError)]
        if not errors:
            return False
        if any(isinstance(error, LoginExpired) for error in errors):
            if self._members.login == login:
                # Otherwise another thread or task has already logged in again.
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
