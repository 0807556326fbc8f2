"""`NodeGroup`, the base class for a set of independent Redis servers that a client uses together.

The connection code asks a `NodeGroup` how to reach each server. It also reports events to it, such as
timeouts and lost connections.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any, Final, Generic, NamedTuple, TypeVar

from ....errors import HoldfastError, Unavailable
from ..protocol import error_code
from ..scripts import Script

if TYPE_CHECKING:
    from ..target import RedisTarget

K = TypeVar("K", bound=int | str)
"""The type of the ids that tell several Redis servers apart: an index in a lock quorum, or a
name in the key-value store.
"""

NOT_CONNECTED: Final = Unavailable("there is no connection to this node yet")

NO_PRIMARY = ("LOADING", "MASTERDOWN", "READONLY")
"""The Redis error codes which show that a server is not a working primary. It is either a replica
or still loading its data.
"""

LOST = -1
"""A special value for ``index`` in the ``(server, index, reply)`` tuples that report replies from Redis servers.

It means that the connection to the server broke. ``reply`` is then the exception.
"""

PROGRESS = -2
"""A marker that means "some bytes were transferred, but there is no reply to report yet".

Replies from Redis servers are reported as ``(server, request index, reply)``. ``(server, PROGRESS, True)`` means that
the client received bytes. ``(server, PROGRESS, False)`` means that it sent some.
"""


class ServerIdentity(NamedTuple):
    """What a client finds out about a Redis server each time it connects: which process is running, and whether it
    can lose acknowledged writes.
    """

    run_id: bytes
    """The id of the server's process, which changes whenever the server restarts."""
    is_synced: bool
    """Whether the server writes each change to its disk before it acknowledges it, so that a restart loses nothing."""
    was_replica: bool = False
    """Whether the server has taken over from a primary. It may lack what that primary had acknowledged."""


class NodeGroup(Generic[K]):
    """The base class for a set of independent Redis servers that a client uses together, as a lock
    quorum or as a key-value store.
    """

    # Subclasses supply the servers' addresses. They also override the callback methods, which may be called from any
    # thread when a connection opens or fails.

    kind = ""
    """The word that error messages use for this set of Redis servers: "quorum" or "store"."""
    preloaded: Sequence[Script] = ()
    """The Lua scripts to load into a Redis server right after connecting to it."""
    targets: dict[K, RedisTarget]
    """The address of each node."""
    generations: dict[K, int]
    """For each server, a counter that is incremented to force a reconnect.

    A connection remembers the counter's value from when it was opened. Once the counter has changed, the connection
    is closed instead of reused.
    """

    def script_suffix(self, identity: ServerIdentity) -> Sequence[bytes]:
        """Return the extra arguments to append to every Lua script call on one Redis server, for
        example the server's run id.

        ``identity`` is what the server reported about itself when the client connected.
        """
        raise NotImplementedError

    def must_run(self, request: Any) -> bool:
        """Return whether ``request`` must still run on a Redis server after its caller has
        stopped waiting for the reply.

        For example, a request that releases a lock must still run, or the lock would stay taken on that server.
        """
        raise NotImplementedError

    def connected(self, node: K, identity: ServerIdentity) -> None:
        """Called when a connection to a server was opened. To refuse the server, raise an exception."""

    def connect_failed(self, node: K, error: HoldfastError) -> None:
        """Called when a server could not be reached."""

    def timed_out(self, node: K, error: HoldfastError) -> None:
        """Handle a connection to the server ``node`` that was closed because the server stopped replying.

        The default does nothing. A subclass can override it, for example to mark the server as down.
        """

    def connection_lost(self, node: K, generation: int, error: HoldfastError, unanswered: Sequence[Any]) -> None:
        """Handle a broken connection to the Redis server ``node``. This is a hook for subclasses,
        and does nothing by default.

        ``generation`` is the value that ``generations[node]`` had when the connection was opened. ``unanswered`` lists
        the requests that got no reply.
        """

    def late_reply(self, reply: Any) -> None:
        """Called with a reply that nobody waits for any more."""

    def error_reply(self, node: K, generation: int, text: str) -> None:
        """Handle the error reply ``text`` from the Redis server ``node``. If the server is no longer a
        primary, force a reconnect.

        Each forced reconnect starts a new generation of connections to that server. ``generation`` is that of the
        connection that got the error. Errors from older generations are ignored.
        """
        if error_code(text) in NO_PRIMARY and self.generations[node] == generation:
            # Incrementing this counter forces a reconnect. The server is no longer a primary, but its host name
            # may now lead to the new one.
            self.generations[node] = generation + 1
