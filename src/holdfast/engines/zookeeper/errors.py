"""The errors that requests to ZooKeeper end with."""

from importlib import import_module
from typing import Any

from ...errors import HoldfastError, Misuse, OutcomeUnknown, Unavailable, Unsupported
from ..common.full import Full
from .target import ZooKeeperTarget

exceptions: Any = import_module("kazoo.exceptions")  # kazoo has no type annotations.


class Overloaded(Unavailable):
    """The server has throttled a request, and has not executed it."""


def too_large(what: str, size: int, max_bytes: int, *, advice: str) -> Misuse:
    """Return the error for a write at which the server would hang up."""
    return Misuse(
        f"{what} has {size:,} bytes, but one request to ZooKeeper can write at most {max_bytes:,}: {advice}; if every "
        "server has a higher jute.maxbuffer, give that value as the URL option jute_maxbuffer"
    )


def refused(error: Exception, target: ZooKeeperTarget, wrote: bool) -> HoldfastError:
    """Return holdfast's error for one of kazoo. ``wrote`` says whether the request may have changed something."""
    if isinstance(error, HoldfastError):
        return error
    kind = type(error).__name__
    where = f"ZooKeeper at {target.where}"
    if isinstance(error, (exceptions.ConnectionLoss, exceptions.OperationTimeoutError, exceptions.SessionMovedError)):
        if wrote:
            return OutcomeUnknown(f"the connection to {where} broke during a request, which may have been executed")
        return Unavailable(f"the connection to {where} broke")
    if isinstance(error, exceptions.SessionExpiredError):
        return Unavailable(f"the session with {where} has expired; a new one is being opened")
    if isinstance(error, exceptions.NoAuthError):
        return Misuse(
            f"{where} denies {target.who} access to holdfast's znodes: connect as the user who created them "
            "(zookeeper://user:password@…), or choose another namespace=; if that user has also created /holdfast, "
            "add a chroot to the URL instead (zookeeper://…/app)"
        )
    if isinstance(error, (exceptions.AuthFailedError, exceptions.SessionClosedRequireSaslError)):
        return Misuse(f"{where} refused the credentials of {target.who}: {kind}")
    if isinstance(error, exceptions.InvalidACLError):
        return Misuse(
            "the URL option acl=creator needs a user: add a login to the URL, as in zookeeper://user:password@…"
        )
    if isinstance(error, exceptions.UnimplementedError):
        return Unsupported(
            f"{where} is too old: holdfast needs ZooKeeper 3.5.3 or newer, because it uses container nodes"
        )
    if isinstance(error, exceptions.EphemeralOnLocalSessionError):
        return Unsupported(
            f"{where} allows no locks, because it does not upgrade local sessions: set "
            "localSessionsUpgradingEnabled=true"
        )
    if isinstance(error, exceptions.NotReadOnlyCallError):
        return Unavailable(f"{where} has lost its quorum and accepts no writes")
    if isinstance(error, exceptions.QuotaExceededError):
        return Full(
            f"the quota of znodes or bytes is full on {where}: raise it with setquota -N or -B in zkCli.sh, or drop "
            "cells that you no longer need"
        )
    if isinstance(error, exceptions.ThrottledOpError):
        return Overloaded(f"{where} is overloaded, and has throttled a request (throttledOpWaitTime): try again")
    return Unavailable(f"{where} refused a request with the unexpected error {kind} ({error}); see the server's log")
