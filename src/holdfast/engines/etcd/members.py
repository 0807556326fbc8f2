"""Chooses the member of an etcd cluster to use, fails over to another, and logs in."""

import math
import socket
import ssl
from collections.abc import Callable, Generator, Iterable, Sequence
from typing import Any, Protocol

from ..._insides.interruptions import raise_interruption
from ..._transport.dialing import hidden_reason
from ..._transport.gate import connection_gate
from ..._transport.names import LookUpTimeoutError, check_server, refuse_guess
from ..._transport.opener import Opener
from ..._transport.tls import reason
from ..._util.clock import SHORTEST_TIMEOUT_S
from ..._util.messages import get_logger
from ...continuity import Continuity
from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported
from ..common.cluster_url import address_of
from .cluster import JoinedCluster
from .errors import (
    NO_REPLY,
    AuthenticationOff,
    LoginExpired,
    MemberRefused,
    MemberUnsure,
    NotJoined,
    PermissionDenied,
    too_old,
)
from .replies import TxnResponse, checked
from .requests import MEMBERS, PING, VERSION, EtcdRequest, authenticate
from .target import EtcdTarget

log = get_logger("holdfast.etcd")

STALLED_S = 2.0
"""For how long requests time out, without a success in between, before the client tries a new login."""

type Handshake = Generator[Sequence[EtcdRequest], list[Any], Any]


class MemberConnection(Protocol):
    member: int
    cluster: int | None
    """The cluster id that the member gave on this connection. At the same address, the next may get another."""


class ClusterMembers:
    """The members of an etcd cluster, in the order of the URL. The methods take a member's index.

    All requests go to the member ``current`` until it fails; then ``on_switch`` is called. ``on_connect`` is called
    when a member has answered on a new connection. ``login`` is the authentication token from the last login.
    """

    def __init__(self, target: EtcdTarget, continuity: Continuity | None = None) -> None:
        self.target = target
        self.names = [address_of(host) for host in target.hosts]
        self.openers = [Opener[socket.socket](f"etcd at {name}") for name in self.names]  # for threads, with TLS
        self.gates = [connection_gate(f"etcd at {name}") for name in self.names]  # for threads
        self.cluster = JoinedCluster(len(self.names), continuity or Continuity())
        # A new client asks a majority in turn. It begins so far back that it ends at the first address, and stays.
        self.current = -(len(self.names) // 2) % len(self.names)
        self.login = b""
        self.is_authentication_off = False  # whether etcd said so at the last login
        self.stalled_at = math.inf  # when the first request since the last success timed out
        self.on_switch: Callable[[], None] = lambda: None
        self.on_connect: Callable[[], None] = lambda: None
        self._turn = 0  # how often the client has gone on to the next member
        self._supported: set[int] = set()  # the members whose version is known to be new enough

    def failed(self, member: int, reason: object) -> None:
        """Record that a server has failed, and use the next server from now on."""
        if member == self.current:
            self.current = (member + 1) % len(self.names)
            self._turn += 1
            if self.cluster.id is not None or not isinstance(reason, NotJoined):
                log.info("etcd at %s failed, so the next server in the URL is used: %s", self.names[member], reason)
            self.on_switch()

    def check_stall(self, error: HoldfastError, now: float) -> None:
        """Drop the login if requests keep timing out. After any other failure, logins would only add to the load."""
        if str(error).endswith(NO_REPLY):
            self.stalled_at = min(self.stalled_at, now)
            if now > self.stalled_at + STALLED_S:
                # A simple token names an index of the Raft log, and etcd answers only when it has reached that index.
                # A restored cluster may never do so.
                self.drop_login()
                self.stalled_at = math.inf

    def drop_login(self) -> None:
        """Have the next request log in first, even if etcd needed no login before."""
        self.login = b""
        self.is_authentication_off = False

    @property
    def needs_login(self) -> bool:
        return bool(self.target.user and not self.login and not self.is_authentication_off)

    def is_ready(self, connection: MemberConnection) -> bool:
        """Return whether ``connection`` needs no handshake."""
        has_joined = connection.cluster is not None and connection.cluster == self.cluster.id
        return has_joined and connection.member in self._supported and not self.needs_login

    def handshake(self, connection: MemberConnection) -> Handshake:
        """Set up a connection. Raises `NotJoined` for a member of another cluster, or if the vote is still open."""
        if connection.cluster is None or connection.cluster != self.cluster.id:
            # This precedes the login, which a stray member would refuse as if the URL were wrong.
            id, voters = checked((yield from self._ask(MEMBERS)))
            if not id:
                # etcd's gRPC proxy lists the members itself, without an id, but passes a transaction on.
                yield from self.check_access(connection.member)
                id = checked((yield from self._ask(PING))).header.cluster
            host, port = self.target.hosts[connection.member]
            check_server(host, {port: id})
            self.cluster.vote(connection.member, id, len(voters), self._turn)
            if id != self.cluster.id:
                raise NotJoined(
                    f"etcd at {self.names[connection.member]} belongs to the cluster {id:x} of {len(voters)}, and most "
                    "addresses of the URL are not known to: list the members of one cluster only"
                )
            connection.cluster = id
            self.on_connect()
        yield from self.check_access(connection.member)

    def check_access(self, member: int) -> Handshake:
        """Log in if that is due, and raise `Unsupported` if the member is too old."""
        yield from self._log_in()
        if member not in self._supported:
            reply = yield from self._ask(VERSION)
            # Only releases of etcd that are new enough refuse to tell their version.
            if not isinstance(reply, PermissionDenied) and (error := too_old(checked(reply), self.names[member])):
                raise error
            self._supported.add(member)

    def _ask(self, request: EtcdRequest) -> Handshake:
        """Send a request, and again after a new login if the old one has expired. Return the reply or the error."""
        (reply,) = yield [request]
        if isinstance(reply, LoginExpired) or not isinstance(reply, HoldfastError):
            self.cluster.continuity.is_reached = True
        if isinstance(reply, LoginExpired):
            self.drop_login()
            yield from self._log_in()
            (reply,) = yield [request]
        return reply

    def _log_in(self) -> Handshake:
        if not self.needs_login:
            return
        credentials = self.target.credentials
        used = credentials.current
        (reply,) = yield [authenticate(*used)]
        is_refused = isinstance(reply, Misuse) and not isinstance(reply, AuthenticationOff)
        if is_refused and credentials.refresh(used):
            (reply,) = yield [authenticate(*credentials.current)]
        if isinstance(reply, AuthenticationOff):
            # Clients get their login before `etcdctl auth enable`. After it, etcd refuses a request, and they log in.
            self.is_authentication_off = True
        else:
            self.login = checked(reply)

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
        is_silent = isinstance(error, TimeoutError) and not isinstance(error, LookUpTimeoutError)
        why = "no answer in time" if is_silent else hidden_reason(error) or str(error) or type(error).__name__
        return Unavailable(f"no connection to etcd at {name}: {why}")


class MemberAttempts:
    """The attempts to send requests to an etcd cluster.

    Each member is tried once. An expired login adds one attempt, and a vote on the cluster adds one round.
    """

    def __init__(self, members: ClusterMembers, until: float) -> None:
        self.until = until
        self._members = members
        self._left = len(members.names)  # how many attempts are left
        self._logins = 2  # the attempts end when the login has expired so often
        self._errors: list[HoldfastError] = []
        self._life = members.cluster.life
        # The login and the cluster's latest header, as they were when the requests were last sent.
        self._login = members.login
        self._before = members.cluster.latest

    def share_s(self, now: float) -> float:
        """Return the timeout for one member: an equal share of the remaining time for each attempt that is left."""
        return max(0.05, (self.until - now) / max(1, self._left))

    def failed(self, member: int, error: HoldfastError, now: float) -> None:
        """Record that ``member`` failed. Raise if no other is left to try, or if the deadline has passed."""
        self._members.failed(member, error)
        self._members.check_stall(error, now)
        begins_vote = isinstance(error, NotJoined) and not any(isinstance(each, NotJoined) for each in self._errors)
        self._left = len(self._members.names) if begins_vote else self._left - 1
        self._errors.append(error)
        if self._left <= 0 or now >= self.until:
            if len(self._errors) == 1:
                raise error
            unsupported = all(isinstance(each, Unsupported) for each in self._errors)
            raise (Unsupported if unsupported else Unavailable)("; ".join(dict.fromkeys(map(str, self._errors))))

    def timeouts_s(self, requests: Sequence[EtcdRequest], now: float) -> tuple[float, float]:
        """Note that ``requests`` are sent now. Return how long to wait for the replies, and for any sign of life.

        Reads leave a silent member in time for the next one. A member that is only slow keeps them, since asking the
        others too would add to the load.
        """
        self._login = self._members.login
        self._before = self._members.cluster.latest
        timeout_s = max(SHORTEST_TIMEOUT_S, self.until - now)
        if all(request.reads for request in requests):
            return timeout_s, min(timeout_s, self.share_s(now))
        return timeout_s, timeout_s

    @property
    def is_outdated(self) -> bool:
        """Whether the cluster has forgotten since the requests were made. Their revisions mean other things now."""
        return self._members.cluster.life != self._life

    def should_retry(
        self, connection: MemberConnection, requests: Sequence[EtcdRequest], replies: list[Any], now: float
    ) -> bool:
        """Return whether to send the requests again, after a new login or to another member.

        Raises once all members have been tried, or if the replies do not count. Outdated requests have no replies.
        """
        members = self._members
        cluster = members.cluster
        for request, reply in zip(requests, replies, strict=False):
            if type(reply) is TxnResponse and not self.is_outdated:
                # Behind a proxy, a connection outlasts its cluster. Some proxies give 0 as the id.
                are_ids_known = reply.header.cluster and cluster.id
                if are_ids_known and reply.header.cluster != cluster.id:
                    connection.cluster = None
                    raise OutcomeUnknown(f"another cluster has answered for etcd at {members.names[connection.member]}")
                if not request.is_local:
                    if reply.header.revision < self._before.revision:
                        self._refuse_twin(connection.member)
                    cluster.check(reply.header, self._before, wrote=not request.reads)
                members.stalled_at = math.inf
        if self.is_outdated:
            failure = OutcomeUnknown if replies and not all(request.reads for request in requests) else Unavailable
            raise failure(f"etcd at {members.target.where} was restored or replaced during a request")
        errors = [reply for reply in replies if isinstance(reply, (LoginExpired, MemberRefused, MemberUnsure))]
        if not errors:
            return False
        return self._retries_after(errors, connection.member, zip(requests, replies, strict=True), now)

    def _refuse_twin(self, member: int) -> None:
        """Raise if a remembered address may have led to another cluster. Those with equal settings have equal ids."""
        host, _ = self._members.target.hosts[member]
        try:
            refuse_guess(host)
        except Unavailable as error:
            raise_interruption(error)
            self._members.failed(member, error)
            raise OutcomeUnknown(str(error)) from None

    def _retries_after(
        self, errors: Sequence[HoldfastError], member: int, outcomes: Iterable[tuple[EtcdRequest, object]], now: float
    ) -> bool:
        """Record the ``errors`` of a member, and return whether all requests are to be sent again."""
        members = self._members
        # Some may have succeeded: a keep-alive needs no login, and no majority either.
        may_repeat = all(
            request.reads or isinstance(reply, (LoginExpired, MemberRefused)) for request, reply in outcomes
        )
        if any(isinstance(error, LoginExpired) for error in errors):
            if members.login == self._login:
                # Otherwise another thread or task has already logged in again.
                members.drop_login()
            self._logins -= 1
            return self._logins > 0 and may_repeat
        if may_repeat and len(members.names) > 1:
            self.failed(member, errors[0], now)
            return True
        members.check_stall(errors[0], now)
        if len(members.names) > 1:
            members.failed(member, errors[0])
        return False
