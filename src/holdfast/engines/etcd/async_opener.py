"""Opens an event loop's connection to a member, so that a slow TLS handshake still succeeds, as `Opener` does."""

from __future__ import annotations

import asyncio
import math

from ..._transport.opener import KEEP_S, LONGEST_S
from ..._util.clock import monotonic
from .connection import SharedEtcdConnection, connect
from .members import ClusterMembers

Opening = asyncio.Task[SharedEtcdConnection]


class MemberOpener:
    """The openings of connections to one member, for one caller at a time. One of them may outlive its caller."""

    def __init__(self, members: ClusterMembers, member: int) -> None:
        self._members = members
        self._member = member
        self._long: Opening | None = None
        self._opened_at = -math.inf

    async def open(self, timeout_s: float) -> SharedEtcdConnection:
        """Return a new connection. Raises `Unavailable`."""
        if self._members.target.tls is None:
            return await connect(self._members, self._member, timeout_s)
        long = self._long
        if long is not None and (connection := _opened_by(long)):
            self._long = None
            if monotonic() < self._opened_at + KEEP_S:
                return connection
            connection.close()  # a firewall may have dropped it in silence
        if long is None or long.done():
            own = long = self._long = self._begin(timeout_s, LONGEST_S)
        else:  # it may be lost rather than slow
            own = self._begin(timeout_s, timeout_s)
        until = monotonic() + timeout_s
        winner = None
        try:
            await asyncio.wait({own, long}, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
            if long.done() and not _opened_by(long):  # an earlier opening's failure says nothing about this one
                await asyncio.wait({own}, timeout=until - monotonic())
            done = [opening for opening in (long, own) if opening.done()]
            winner = next(filter(_opened_by, done), None)
            if winner is None:
                errors = [opening.exception() for opening in done if not opening.cancelled()]
                raise next(filter(None, errors), self._members.connect_error(self._member, TimeoutError()))
            self._long = None
            return winner.result()
        finally:
            for opening in (own, long):
                if opening not in (winner, self._long):
                    _drop(opening)

    def _begin(self, timeout_s: float, handshake_s: float) -> Opening:
        async def attempt() -> SharedEtcdConnection:
            connection = await connect(self._members, self._member, timeout_s, handshake_s)
            self._opened_at = monotonic()
            return connection

        opening = asyncio.create_task(attempt(), name="holdfast-etcd-connect")
        opening.add_done_callback(_opened_by)  # asyncio logs an exception that nobody has read
        return opening

    async def close(self) -> None:
        if (long := self._long) is not None:
            _drop(long)
            await asyncio.wait([long])

    def abandon(self) -> None:
        if self._long is not None and (connection := _opened_by(self._long)):
            connection.abandon()


def _opened_by(opening: Opening) -> SharedEtcdConnection | None:
    has_succeeded = opening.done() and not opening.cancelled() and opening.exception() is None
    return opening.result() if has_succeeded and not opening.result().closed else None


def _drop(opening: Opening) -> None:
    opening.cancel()
    if connection := _opened_by(opening):
        connection.close()
