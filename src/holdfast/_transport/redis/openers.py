"""Gives each Redis server of a link its own `Opener`, so that a late connection serves only that server's callers."""

from collections.abc import Callable
from functools import partial

from ..opener import Opener
from .connections import RedisConnection
from .target import RedisTarget


class Openers[C: RedisConnection]:
    """The openers of one link. A forked child needs a new instance."""

    def __init__(self) -> None:
        self._by_address: dict[str, tuple[RedisTarget, Opener[C]]] = {}

    def open(self, connect: Callable[[RedisTarget, float, float], C], server: RedisTarget, timeout_s: float) -> C:
        """Return a new connection within ``timeout_s``. ``connect`` takes and raises what `RedisConnection` does."""
        known, opener = self._by_address.get(server.where, (None, None))
        if opener is None or known != server:  # a node of a store may get another database or password
            opener = Opener[C](f"Redis at {server.where}")
            self._by_address[server.where] = server, opener
        # Only the handshake gets the opener's longer time. A new TCP connection finds a healed network sooner.
        return opener.open(partial(connect, server, timeout_s), timeout_s)

    def dismiss(self) -> None:
        for _, opener in list(self._by_address.values()):
            opener.dismiss()
