"""Turning PostgreSQL's replies into results or exceptions, and deciding what to send again. No I/O."""

from collections.abc import Generator, Sequence
from typing import Any

from ..._transport.operations import each_outcome
from ...contract import Request
from . import errors
from .connection import ERROR, SQLSTATE, Call, PostgresConnection
from .names import SqlReply
from .schema import rows_of

ATTEMPTS = 5
"""How often a call is tried that is rolled back for a deadlock or a serialization failure."""


class PostgresReplies:
    """The parser of a link's replies."""

    def __init__(self) -> None:
        self.begins = False
        """Whether each call needs an explicit READ COMMITTED transaction, which is slower.

        This is turned on behind a pooler whose sessions default to another level, since they must not be changed.
        """

    def parse[T](self, request: Request[T], reply: Any, connection: PostgresConnection) -> T:
        if isinstance(reply, Exception):
            raise reply
        if reply.status == ERROR:
            raise connection.error_of(reply)
        call: Call = request.body  # type: ignore[assignment]
        statement, _ = call
        history = connection.target.history
        if statement.grants:
            connection.life = history.note(reply)
        if connection.life != history.life:
            connection.closed = True  # the next connection finds out what has happened
            raise connection.unknown_outcome("the server or the schema has changed")
        if statement.rows:
            return request.parse(rows_of(reply))
        return request.parse(reply.get_value(0, 0))

    def must_resend(self, reply: Any) -> bool:
        """Return whether the call was rolled back and has to be sent again."""
        if isinstance(reply, Exception) or reply.status != ERROR:
            return False
        state = (reply.error_field(SQLSTATE) or b"").decode()
        if state == SqlReply.WRONG_ISOLATION and not self.begins:
            self.begins = True
            return True
        return state in errors.ROLLED_BACK

    def call_many(
        self, requests: Sequence[Request[Any]], connection: PostgresConnection
    ) -> Generator[Sequence[Call], list[Any], list[Any]]:
        """Yield the calls of several requests, and return a result or an exception for each."""
        calls: list[Call] = [request.body for request in requests]  # type: ignore[misc]
        replies = yield calls
        again = [number for number, reply in enumerate(replies) if self.must_resend(reply)]
        if again and not connection.closed:
            second_replies = yield [calls[number] for number in again]
            for number, reply in zip(again, second_replies, strict=True):
                replies[number] = reply
        return each_outcome(self.parse, requests, replies, [connection] * len(requests))
