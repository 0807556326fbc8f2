"""What the connections to several Redis nodes ask of their owner, and report to it."""

from __future__ import annotations  # noqa: TID253

from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from ....errors import HoldfastError, Unavailable
from ..protocol import error_code
from ..script import Script

if TYPE_CHECKING:
    from ..target import RedisTarget

"""The id of a node: an index in a quorum, or a name in a store."""

NOT_CONNECTED: Final = Unavailable("there is no connection to this node yet")

NO_PRIMARY = ("LOADING", "MASTERDOWN", "READONLY")
"""The error codes of a server that is a replica, or is still loading its data."""

LOST = -1
"""The index in ``(node, LOST, exception)``: the connection broke."""

PROGRESS = -2
"""The index in ``(node, PROGRESS, received)``: bytes were received (True) or sent (False), but replies are due."""


class ServerIdentity(NamedTuple):
    """What a client finds out about a Redis server each time it connects."""

    run_id: bytes
    """The id of the server's process, which changes whenever the server restarts."""
    is_synced: bool
    """Whether the server writes each change to its disk before it acknowledges it, so that a restart loses nothing."""
    was_replica: bool = False
    """Whether the server has taken over from a primary. It may lack what that primary had acknowledged."""
    uptime_s: float = 0
    """For how long it has run at least."""
    history: Mapping[bytes, int] | None = None
    """The scores in `NodeGroup.history_key`, or None if there is no such key name or the server refuses to read it."""
    has_loaded_keys: bool = False
    """Whether the server has started with keys from its disk."""


class NodeGroup[K: int | str]:
    """A set of independent Redis servers: a quorum or a store.

    Subclasses supply the addresses and override the callbacks, which may be called from any thread.
    """

    kind = ""
    """The word for the group in error messages: "quorum" or "store"."""
    preloaded: Sequence[Script] = ()
    """The scripts to load right after connecting."""
    history_key = ""
    """The name of a sorted set to read right after connecting, if any."""
    targets: dict[K, RedisTarget]
    """The address of each node."""
    generations: dict[K, int]
    """For each node, a counter that is raised to force a reconnect: connections of earlier generations are closed."""

    def script_suffix(self, identity: ServerIdentity) -> Sequence[bytes]:
        """Return the arguments to append to every script call on the server with ``identity``."""
        raise NotImplementedError

    def must_run(self, request: Any) -> bool:
        """Return whether ``request`` must run even if nobody waits for its reply any more, as a release must."""
        raise NotImplementedError

    def connected(self, node: K, identity: ServerIdentity) -> None:
        """Called when a connection to a server was opened. To refuse the server, raise an exception."""

    def connect_failed(self, node: K, error: HoldfastError) -> None:
        """Called when a server could not be reached."""

    def timed_out(self, node: K, error: HoldfastError) -> None:
        """Called when a connection was closed because the server stopped replying."""

    def connection_lost(self, node: K, generation: int, error: HoldfastError, unanswered: Sequence[Any]) -> None:
        """Called when a connection of ``generation`` broke, with the requests that got no reply."""

    def late_reply(self, reply: Any) -> None:
        """Called with a reply that nobody waits for any more."""

    def error_reply(self, node: K, generation: int, text: str) -> None:
        """Force a reconnect if the server is no longer a primary, because its name may now lead to the new one.

        Errors on connections of earlier generations are ignored.
        """
        if error_code(text) in NO_PRIMARY and self.generations[node] == generation:
            self.generations[node] = generation + 1
