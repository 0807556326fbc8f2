"""The client-side state of a ZooKeeper session: the client's entries in lock queues, and cached data about znodes.

Any thread may use this state. Replies and watch events are handled in the connection's I/O thread.
"""

from __future__ import annotations

import secrets
import threading
from collections import deque
from collections.abc import Callable, Generator, Sequence
from typing import Any, TypeVar

from ...clock import monotonic
from ...contract import TOMBSTONE_S, Deliver
from ...errors import Unavailable
from ...model import Signal, Turnstile
from .errors import checked, exceptions
from .queue import QueuedClaim, node_name
from .requests import Delete, Sync
from .target import ZooKeeperTarget

T = TypeVar("T")
Operation = Generator[Sequence[Any], list[Any], T]
"""A generator that yields requests to be sent together, receives their replies, and returns a ``T``."""

MAX_NODES = 4096
"""The maximum number of entries in each of the client's caches of znodes. A full cache is cleared."""


class OwnClaim:
    """This client's entry in the queue of a lock on ZooKeeper."""

    __slots__ = ("admitted", "checking", "id", "leaving", "parent", "path", "predecessor", "settled", "token",
                 "turnstile", "waited", "wanted", "watched", "weight")  # fmt: skip

    def __init__(self, turnstile: Turnstile, id: str, weight: int, parent: str, path: str, token: int) -> None:
        self.turnstile = turnstile
        self.id = id
        self.weight = weight
        self.parent = parent
        self.path = path
        self.token = token
        # False while this client is still joining the lock's queue. True once the attempt has ended with the result
        # "lock granted" or "waiting".
        self.settled = False
        self.admitted = False
        # Whether this client had to wait for the lock. If so, other clients are probably waiting too, and we optimize
        # the release for a fast handover.
        self.waited = False
        self.wanted = False
        self.leaving = False  # whether a request to delete this queue entry has been sent
        # Whether a read of the lock's queue is in progress, to find out if this client now holds the lock.
        self.checking = False
        # Maps the name of each znode that this lock request watches to all subscribers of that watch. This client's
        # other lock requests may be among them.
        self.watched: dict[str, set[OwnClaim]] = {}
        # The name of the znode just ahead in the lock's queue, whose release will give this client the lock. It is ''
        # if one release may not be enough, as for a writer behind several readers.
        self.predecessor = ""

    @property
    def name(self) -> str:
        return self.path[len(self.parent) + 1 :]

    @property
    def is_member(self) -> bool:
        return self.turnstile.announces and not self.weight


class SessionState:
    """The client-side state of a ZooKeeper session: the locks that the client holds or waits for, and
    cached information about znodes.
    """

    # Two attributes are callbacks. `deliver` receives notifications about this client's locks, and is None until the
    # client subscribes. `on_overload` is called when the ZooKeeper server is overloaded with requests.

    def __init__(self, target: ZooKeeperTarget, namespace: str) -> None:
        self.target = target
        self.root = f"{target.chroot}/holdfast"
        self.space = f"{self.root}/n:{node_name(namespace) if namespace else ''}"
        self.sync = Sync(target.chroot or "/")
        self.on_overload: Callable[[], None] = lambda: None
        self.reset()

    def reset(self) -> None:
        """Forget the ZooKeeper session, all locks and all cached data, as if the client were new. This is also used in
        a child process after a fork.
        """
        self.inbox = secrets.token_hex(8)
        self.lock = threading.RLock()
        self.deliver: Deliver | None = None
        # This is the id that ZooKeeper assigned to the client's current session, or 0 while there is no session.
        self.session_id = 0
        # This holds the client's own entries in the queues of locks, keyed first by the lock's address
        # and then by the entry's id.
        self.claims: dict[str, dict[str, OwnClaim]] = {}
        # These queue entries may or may not exist in ZooKeeper, because the request to create them got no reply.
        self.unanswered: set[tuple[str, str]] = set()
        # These are the paths of the lock queues' parent nodes that existed in ZooKeeper when
        # this client last used them.
        self.parents: set[str] = set()
        # Caches the data of each queue entry's ZooKeeper node by path, since that data never changes.
        self.contents: dict[str, Any] = {}
        # Caches the addresses of all lock queues while a caller lists them page by page.
        self.addresses: list[str] = []
        self._tombstones: deque[tuple[float, str]] = deque()

    def turnstile_path(self, address: str) -> str:
        """Return the path of the znode that holds the queue of the lock ``address``, such as ``lock:invoice``."""
        return f"{self.space}/t/{node_name(address)}"

    def cell_path(self, name: str) -> str:
        return f"{self.space}/c/{node_name(name)}"

    def checked(self, reply: Any, wrote: bool = True) -> Any:
        """Return a reply from ZooKeeper if the request succeeded. Otherwise raise the matching holdfast exception.

        ``wrote`` says whether the request may have changed data. If so, a broken connection raises `OutcomeUnknown`.
        """
        if isinstance(reply, exceptions.ThrottledOpError):
            self.on_overload()
        return checked(reply, self.target, wrote)

    def notify(self, kind: str, key: str) -> None:
        """Pass a notification about a lock to this client's listener, if it has one.

        ``kind`` says what happened, and ``key`` identifies the lock request or the queue concerned.
        """
        if self.deliver is not None:
            self.deliver(Signal(kind, key))

    # The following methods keep track of this client's claims (its entries in the queues of locks).

    def own_claim(self, turnstile: Turnstile, claim_id: str) -> OwnClaim | None:
        return self.claims.get(turnstile.address, {}).get(claim_id)

    def claims_at(self, address: str) -> list[OwnClaim]:
        """Return all entries of this client in the queue of a lock."""
        with self.lock:
            return list(self.claims.get(address, {}).values())

    def all_claims(self) -> list[OwnClaim]:
        with self.lock:
            return [own for claims in self.claims.values() for own in claims.values()]

    def add(self, session_id: int, own: OwnClaim) -> None:
        """Record ``own``, this client's new entry in a lock's queue. Raise `Unavailable` if the ZooKeeper session
        ``session_id``, in which the entry was created, has ended since.
        """
        with self.lock:
            if session_id != self.session_id:
                raise Unavailable(
                    "the session with ZooKeeper ended during this call to acquire a lock; a new session is being opened"
                )
            self.claims.setdefault(own.turnstile.address, {})[own.id] = own
            self.unanswered.discard((own.turnstile.address, own.id))

    def remove(self, own: OwnClaim) -> None:
        """Discard the local record of ``own``, this client's entry in a lock's queue, after the
        client has left that queue.
        """
        with self.lock:
            address = own.turnstile.address
            claims = self.claims.get(address, {})
            if claims.get(own.id) is own:
                del claims[own.id]
                if not claims:
                    del self.claims[address]
            for watching in own.watched.values():
                watching.discard(own)
            own.watched.clear()

    def has(self, own: OwnClaim) -> bool:
        """Return whether the lock request ``own`` is still active, which means that it holds its
        lock or is waiting for it.
        """
        return self.own_claim(own.turnstile, own.id) is own

    def adopt(self, turnstile: Turnstile, queued: QueuedClaim, parent: str, stat: Any) -> OwnClaim | None:
        if stat is None or stat.ephemeralOwner != self.session_id:
            return None
        own = OwnClaim(turnstile, queued.id, queued.weight, parent, f"{parent}/{queued.name}", stat.czxid)
        self.add(stat.ephemeralOwner, own)
        return own

    def end_session(self) -> list[OwnClaim]:
        """Clear this client's local state after its ZooKeeper session has ended. Return a list of the lock requests
        that were lost with the session.
        """
        with self.lock:
            self.session_id = 0
            lost = self.all_claims()
            self.claims.clear()
            self.unanswered.clear()
            self._tombstones.clear()
            # ZooKeeper may have lost its data, so clear the caches of which znodes exist and what they contain.
            self.parents.clear()
            self.contents.clear()
        return lost

    # The following methods keep track of the ZooKeeper nodes that this client has created.

    def knows_parent(self, parent: str) -> bool:
        """Add the znode path ``parent`` to the cache of known lock queues, and return whether it was already there.

        If it was, the caller can skip the request that creates the znode.
        """
        if parent in self.parents:
            return True
        if len(self.parents) >= MAX_NODES:
            self.parents.clear()
        self.parents.add(parent)
        return False

    def add_tombstone(self, path: str) -> list[Any]:
        """Note the ``path`` of a new tombstone, to delete it later. A tombstone is a temporary znode that
        marks a lock request as ended.
        """
        # Returns delete requests, for the caller to send, for the tombstones that are older than `TOMBSTONE_S` seconds.
        now = monotonic()
        self._tombstones.append((now, path))
        requests: list[Any] = []
        while self._tombstones[0][0] < now - TOMBSTONE_S:
            requests.append(Delete(self._tombstones.popleft()[1], -1))
        return requests
