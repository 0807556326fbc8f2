"""The exceptions for failed etcd requests, and the functions that choose one for each gRPC error."""

from typing import Any

from ..._transport.grpc.call import Http2Call
from ..._transport.grpc.http2 import NotHttp2
from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported
from .requests import EtcdRequest
from .target import EtcdTarget

OLDEST = (3, 4)
NO_REPLY = "no reply in time"
_UNIMPLEMENTED = 12
_TOO_MANY_REQUESTS = 1429
_PROXY_FAULTS = (_TOO_MANY_REQUESTS, 1502, 1503, 1504)
"""The error codes from a proxy that could not get a reply from etcd. The request may still have reached etcd.

Each code is 1000 + an HTTP status, to tell it from gRPC's codes. For example, 1503 stands for HTTP 503.
"""


class EtcdLeaseExpired(Unavailable):
    """Raised if etcd refused a request because the etcd lease that it needs has expired. Nothing was changed."""


class RevisionMissing(Unavailable):
    """Raised if etcd was asked for a revision that it has compacted, or has never had."""


class MemberRefused(Unavailable):
    """Raised if an etcd server could not execute a request. Another server may be able to."""


class NotJoined(MemberRefused):
    """Raised if a member is not known to belong to the cluster that most addresses of the URL belong to."""


class MemberUnsure(OutcomeUnknown):
    """Raised if a member did not confirm a request, which may or may not have been executed."""


class EtcdFull(OutcomeUnknown):
    """Raised if etcd has no space left in its database. In rare cases, the request was executed nevertheless."""


class LoginExpired(Unavailable):
    """Raised if etcd refused a request because a new login is needed."""


class AuthenticationOff(Misuse):
    """Raised if etcd refused a login because it needs none."""


class PermissionDenied(Misuse):
    """Raised if the etcd user of this client is not allowed to make a request."""


def reply_of(request: EtcdRequest, call: Http2Call, failure: Exception | None, target: EtcdTarget, member: str) -> Any:
    """Return the parsed reply to ``request``, or an exception (not raised) if its ``call`` failed.

    ``failure`` is the error that ended the connection, if any. ``member`` is the address for messages.
    """
    where = f"etcd at {member}"
    if isinstance(failure, NotHttp2):
        return Unsupported(
            f"{where} does not speak gRPC; either it is not an etcd server, or it needs TLS, so try etcds:// "
            f"({failure})"
        )
    if call.messages and (call.status == 0 or 0 < call.awaited <= len(call.messages)):
        return request.parse(call.messages)
    if call.status > 0:
        return refused(call.status, call.text, target, where, wrote=not request.reads)
    why = call.text or (NO_REPLY if isinstance(failure, TimeoutError) else str(failure or "no reply"))
    if call.not_done or request.reads:
        return MemberRefused(f"{where} did not answer: {why}")
    return MemberUnsure(
        f"{where} did not confirm a request to change data, so the change may or may not have been made: {why}"
    )


_REFUSALS: tuple[tuple[str, type[HoldfastError], str], ...] = (
    ("requested lease not found", EtcdLeaseExpired, "{where}: the etcd lease of a claim has expired"),
    ("mvcc: required revision", RevisionMissing, "{where} no longer has the revision that was to be read"),
    ("no leader", MemberRefused, "{where} has no leader: a majority of the members is down or cut off"),
    ("not capable", MemberRefused, "{where} is still starting"),
    (
        "not supported for learner",
        MemberRefused,
        "{where} is a learner, a non-voting member that cannot serve locks: list the voting members in the URL",
    ),
    ("too many requests", MemberRefused, "{where} is overloaded"),
    ("invalid auth token", LoginExpired, "{where} requires a new login"),
    ("revision of auth store is old", LoginExpired, "{where} requires a new login"),
    ("authentication is not enabled", AuthenticationOff, "{where} has authentication off"),
    ("authentication failed", Misuse, "{where} refused the password of {who}"),
    ("user name is empty", Misuse, "{where} requires a login: use etcd://user:password@host"),
    ("user name not found", Misuse, "{where} does not know {who}"),
    ("permission denied", PermissionDenied, (
        "{where} denied permission to {who}: the user's role needs readwrite on all keys that start with "
        "'holdfast/' (etcdctl role grant-permission ROLE readwrite holdfast/ --prefix=true)")),
    ("database space exceeded", EtcdFull, (
        "{where} is full and accepts no new locks: compact and defragment it, or raise --quota-backend-bytes; then "
        "run etcdctl alarm disarm")),
    ("request is too large", Misuse, "{where} refuses requests of this size: raise its --max-request-bytes"),
    ("too many operations", Misuse,
        "{where} refuses transactions with so many operations: raise its --max-txn-ops to the default of 128 or more"),
)  # fmt: skip
"""Each row has a phrase to look for in etcd's message, and the class and message of the exception."""


def refused(status: int, message: str, target: EtcdTarget, where: str, wrote: bool) -> HoldfastError:
    """Return the exception for a gRPC error. If ``wrote``, the request may have been executed despite the error."""
    if target.user and "user name is empty" in message:
        # The request went out before the first login, or just after another thread had dropped an expired one.
        return LoginExpired(f"{where} requires a new login")
    for part, error, text in _REFUSALS:
        if part in message:
            return error(text.format(where=where, who=target.who))
    if status == _UNIMPLEMENTED or (status > 1000 and status not in _PROXY_FAULTS):
        return Unsupported(f"{where} does not reply like an etcd server: {message}")
    if wrote and status != _TOO_MANY_REQUESTS:
        return MemberUnsure(
            f"{where} did not confirm a request to change data, so the change may or may not have been made: {message}"
        )
    return MemberRefused(f"{where} refused a request: {message}")


def too_old(version: str, member: str) -> Unsupported | None:
    """Return an exception if this version of etcd is too old, else None."""
    try:
        found = tuple(map(int, version.split(".")[:2]))
    except ValueError:
        return None
    if found >= OLDEST:
        return None
    return Unsupported(f"etcd at {member} has version {version}: holdfast needs 3.4 or newer")
