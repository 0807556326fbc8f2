"""What the protocols of a link ask of it: commands for its own connection, or for another server."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, NamedTuple

from ..._transport.redis.target import RedisTarget


class Query(NamedTuple):
    """Commands for another ``server``, or with None for the connection in question. The answer is a list of replies."""

    server: RedisTarget | None
    bodies: Sequence[Any]
    share: float = 1.0
    """The timeout, as a fraction of the time that is left."""
