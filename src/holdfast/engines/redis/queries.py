"""What a link is asked to send: the bodies of the engine's requests, and the queries of its own protocols."""

from collections.abc import Callable, Generator, Sequence
from typing import Any, NamedTuple

from ..._transport.redis.protocol import Command
from ..._transport.redis.target import RedisTarget
from ...contract import Request

type Steps = Generator[Sequence[Request[Any]], Sequence[Any], object]
"""An operation of several round trips. It yields requests, and receives the result or the error of each."""

type RedisBody = Command | Callable[[], Steps]
"""The body of a request: one command, or a function that starts an operation.

A cluster's link also takes the bodies of `slots.RoutedBody`. They pass unread through `call` to its own `exchange`.
"""


class Query(NamedTuple):
    """Commands for another ``server``, or with None for the connection in question. The answer is a list of replies."""

    server: RedisTarget | None
    bodies: Sequence[Command]
    share: float = 1.0
    """The timeout, as a fraction of the time that is left."""
