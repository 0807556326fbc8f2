"""Handling PostgreSQL's replies, for both the synchronous and the asyncio client.

Each reply is either parsed into a result or turned into an exception. Some errors cause the
query to be sent again instead.
"""

from __future__ import annotations

from collections.abc import Generator, Sequence
from typing import Any, TypeVar

from ...contract import Request
from ...errors import HoldfastError
from . import errors
from .connection import ERROR, SQLSTATE, Call, PostgresConnection
from .schema import rows_of

T = TypeVar("T")

ATTEMPTS = 5
"""The maximum number of attempts for a call that PostgreSQL rolls back because of a deadlock
or a serialization failure.
"""


class PostgresReplies:
    """Parses the results of PostgreSQL queries, and decides when to retry a query, for example after a deadlock."""

    def __init__(self) -> None:
        self.begins = False
        """Whether to wrap each call in an explicit transaction, in order to set its isolation level to READ COMMITTED.

        That is slower, so it is turned on only when needed. It is needed behind a connection pooler whose sessions
        default to another level. Those sessions are shared, so holdfast must not change their default.
        """

    def parse(self, request: Request[T], reply: Any, connection: PostgresConnection) -> T:
        """Return the parsed result of a request to PostgreSQL, or raise the exception for its error."""
        if isinstance(reply, Exception):
            raise reply
        if reply.status == ERROR:
            raise connection.error_of(reply)
        if request.body[0].rows:
            return request.parse(rows_of(reply))
        return request.parse(reply.get_value(0, 0))

    def must_resend(self, reply: Any) -> bool:
        """Return whether ``reply`` shows that PostgreSQL rolled back a call, which therefore has to be sent again."""
        if isinstance(reply, Exception) or reply.status != ERROR:
            return False
        state = (reply.error_field(SQLSTATE) or b"").decode()
        if state == errors.WRONG_ISOLATION and not self.begins:
            self.begins = True
            return True
        return state in errors.ROLLED_BACK

    def call_many(
        self, requests: Sequence[Request[Any]], connection: PostgresConnection
    ) -> Generator[Sequence[Call], list[Any], list[Any]]:
        """Run several requests at once. Return a result or an exception for each of them."""
        # This generator does no I/O itself. It yields lists of SQL calls; its caller executes them, and passes the
        # replies back in with the generator's `send()`.
        calls: list[Call] = [request.body for request in requests]
        replies = yield calls
        again = [number for number, reply in enumerate(replies) if self.must_resend(reply)]
        if again and not connection.closed:
            for number, reply in zip(again, (yield [calls[number] for number in again]), strict=True):
                replies[number] = reply
        results: list[Any] = []
        for request, reply in zip(requests, replies, strict=True):
            try:
                results.append(self.parse(request, reply, connection))
            except HoldfastError as error:
                results.append(error)
        return results
