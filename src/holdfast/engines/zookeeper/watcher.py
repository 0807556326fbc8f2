"""Turns ZooKeeper's watch events into notifications for a client.

The client is notified when it gets a lock, when another client wants that lock, and when its own entry in the lock's
queue disappears. It can also subscribe to all changes of a queue.

All of this code runs in the connection's I/O thread, which must never block. A ZooKeeper watch fires only once. A
waiting client watches only its own znode and those that block it, so a release wakes nobody needlessly.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any

from ... import model
from ...errors import HoldfastError
from ...model import Turnstile
from .queue import ClaimQueue
from .requests import CONTAINER, CreateContainer, GetChildren, GetData, NodeExistsError, NoNodeError, ignore, states
from .session import ZooKeeperSession
from .state import Operation, OwnClaim


class NodeWatch:
    """A watch on a ZooKeeper node."""

    __slots__ = ("_on_event", "claims", "path")

    def __init__(self, path: str, on_event: Callable[[NodeWatch, Any], None]) -> None:
        self.path = path
        # When the watched znode is deleted, each of these lock requests must be checked: it may now have the lock.
        self.claims: set[OwnClaim] = set()
        self._on_event = on_event

    def __call__(self, event: Any) -> None:
        self._on_event(self, event)


class ClaimWatcher:
    """A watcher that sets ZooKeeper watches on the locks that a client holds or waits for. It notifies the client when,
    for example, a lock is granted or lost.
    """

    # The attribute `resync` is a callback that tells the client to re-read its locks whenever
    # notifications may have been missed.

    def __init__(self, session: ZooKeeperSession) -> None:
        self.resync: Callable[[], None] = lambda: None
        self._session = session
        self._state = session.state
        # This client is notified when anyone joins or leaves these locks and process groups. The keys look like
        # "lock:invoice" or "group:workers".
        self._turnstiles: dict[str, Turnstile] = {}
        # kazoo keeps every distinct watch callback in memory, so create only one for each watched lock or group
        # of processes, and reuse it.
        self._children_callbacks: dict[str, Any] = {}
        self._node_watches: dict[str, NodeWatch] = {}  # the active watches, by the path of the watched ZooKeeper node
        session.on_ready = self._on_connected

    # The following methods watch the queues in which this client is waiting for a lock.

    def watch_waiting(self, own: OwnClaim, queue: ClaimQueue) -> None:
        """Set the ZooKeeper watches that tell this client when its wait for a lock is over.

        ``own`` is the client's entry in the lock's ``queue``. The entries that block it are watched to learn when it
        gets the lock. ``own`` is watched too, in case someone deletes it.
        """
        own.waited = True
        own.predecessor = queue.predecessor(own.name)
        # Watch this client's own ZooKeeper node, too. Otherwise the client would not notice if that node was deleted,
        # and would wrongly assume that it has the lock when the client ahead of it leaves.
        names = [name for name in (own.name, *queue.blockers(own.name)) if name not in own.watched]
        if names:
            # Set the watches with ZooKeeper's GetData request. An Exists request would also set a watch on a node that
            # is already deleted, and that watch would never end.
            requests = [GetData(f"{own.parent}/{name}", self._node_watch(own, name)) for name in names]
            self._session.exchange(requests, functools.partial(self._on_watches_set, own, names))

    def _node_watch(self, own: OwnClaim, name: str) -> NodeWatch:
        path = f"{own.parent}/{name}"
        with self._state.lock:
            # All lock requests that watch the same ZooKeeper node share one callback, because kazoo keeps every
            # callback in memory until it fires.
            watch = self._node_watches.get(path)
            if watch is None:
                watch = self._node_watches[path] = NodeWatch(path, self._on_node_event)
            watch.claims.add(own)
            own.watched[name] = watch.claims
            return watch

    def _on_watches_set(self, own: OwnClaim, names: Sequence[str], replies: list[Any]) -> None:
        for name, reply in zip(names, replies, strict=True):
            if isinstance(reply, NoNodeError):
                self._node_watches.pop(f"{own.parent}/{name}", None)
                self._on_deleted(own, name)

    def _on_node_event(self, watch: NodeWatch, event: Any) -> None:
        if event.type == states.EventType.NONE:
            # An event of type NONE means that the connection broke. Ignore it, because `_on_connected` checks all of
            # this client's locks after the reconnect.
            return
        with self._state.lock:
            if self._node_watches.get(watch.path) is watch:
                del self._node_watches[watch.path]
            claims = list(watch.claims)
        for own in claims:
            name = watch.path[len(own.parent) + 1 :]
            if event.type == states.EventType.CHANGED and name == own.predecessor:
                # The previous client in the queue has modified its own ZooKeeper node to signal that it has
                # passed the lock to this client.
                if not own.admitted and self._state.has(own):
                    self._on_admitted(own)
            else:
                self._on_deleted(own, name)

    def _on_deleted(self, own: OwnClaim, name: str) -> None:
        own.watched.pop(name, None)
        if name != own.name:
            self.check(own)
        elif self._state.has(own) and not own.leaving:
            self._on_gone(own)

    def check(self, own: OwnClaim) -> None:
        """Read the queue of a lock from ZooKeeper again, to see whether this client's waiting
        entry ``own`` now has the lock.
        """
        if own.checking or own.admitted or not self._state.has(own):
            return
        own.checking = True
        # `_on_checked` gets the reply. It notifies the client if its lock request has been granted or deleted.
        self._session.exchange([GetChildren(own.parent, None)], functools.partial(self._on_checked, own))

    def _on_checked(self, own: OwnClaim, replies: list[Any]) -> None:
        own.checking = False
        queue = self._queue(replies[0])
        if queue is None or own.admitted or not self._state.has(own):
            return
        if own.name not in queue.names:
            self._on_gone(own)
        elif queue.is_admitted(own.name):
            if own.wanted or queue.is_wanted(own.name):
                self._on_wanted(own)
            self._on_admitted(own)
        else:
            self.watch_waiting(own, queue)

    def _on_admitted(self, own: OwnClaim) -> None:
        own.admitted = True
        self._state.notify(model.ADMITTED, own.id)

    def _on_wanted(self, own: OwnClaim) -> None:
        own.wanted = True
        self._state.notify(model.WANTED, own.id)

    def _on_gone(self, own: OwnClaim) -> None:
        self._state.remove(own)
        self._state.notify(model.GONE, own.id)

    def _queue(self, reply: Any) -> ClaimQueue | None:
        try:
            return ClaimQueue(()) if isinstance(reply, NoNodeError) else ClaimQueue(self._state.checked(reply))
        except HoldfastError:
            return None

    # The following methods notice when other clients join or leave a lock's queue or a process group. They do so by
    # watching the children of its znode.

    def children_callback(self, turnstile: Turnstile) -> Any:
        """Return the function that ZooKeeper's watch calls when clients join or leave a queue."""
        return self._children_callbacks.setdefault(
            turnstile.address, functools.partial(self._on_children_event, turnstile)
        )

    def _on_children_event(self, turnstile: Turnstile, event: Any) -> None:
        address = turnstile.address
        self._children_callbacks.pop(address, None)
        if event.type == states.EventType.NONE:
            return
        if address in self._turnstiles:
            self._watch_again(turnstile)
            self._state.notify(model.CHANGED, address)
        held = [own for own in self._state.claims_at(address) if own.admitted and not own.wanted and not own.is_member]
        if held:
            # Read the lock's queue to learn whether another client wants the lock that this client holds.
            # Only an exclusive holder also sets a watch. Many shared holders would otherwise all re-read
            # the queue at every change.
            is_sole = any(own.weight >= turnstile.capacity for own in held)
            listing = GetChildren(held[0].parent, self.children_callback(turnstile) if is_sole else None)
            self._session.exchange([listing], functools.partial(self._on_holders_checked, held))

    def _on_holders_checked(self, held: list[OwnClaim], replies: list[Any]) -> None:
        queue = self._queue(replies[0])
        if queue is None:
            return
        for own in held:
            if not self._state.has(own) or own.wanted or own.leaving:
                continue
            if own.name not in queue.names:
                self._on_gone(own)
            elif queue.is_wanted(own.name):
                self._on_wanted(own)

    def watch(self, turnstile: Turnstile) -> Operation[None]:
        """Start notifying this client whenever another client joins or leaves ``turnstile``, which is a lock's
        queue or a group of processes.
        """
        replies = yield self._watch_requests(turnstile)
        if not isinstance(replies[0], NodeExistsError):
            self._state.checked(replies[0])
        self._state.checked(replies[1])

    def unwatch(self, turnstile: Turnstile) -> None:
        """Stop notifying this client when others join or leave ``turnstile``, which is a lock's
        queue or a group of processes.
        """
        self._turnstiles.pop(turnstile.address, None)

    def _watch_requests(self, turnstile: Turnstile) -> list[Any]:
        """Return the ZooKeeper requests that set a watch on the queue of the lock or group ``turnstile``.

        The first request creates the queue's znode if it is missing.
        """
        self._turnstiles[turnstile.address] = turnstile
        path = self._state.turnstile_path(turnstile.address)
        return [
            CreateContainer(path, b"", self._state.target.acl, CONTAINER),
            GetChildren(path, self.children_callback(turnstile)),
        ]

    def _watch_again(self, turnstile: Turnstile) -> None:
        """Register a new ZooKeeper watch on the children of a queue's node, after the previous watch has ended."""
        # A ZooKeeper watch fires only once, and also ends when the connection is lost.

        def on_reply(replies: list[Any]) -> None:
            if isinstance(replies[0], NoNodeError):
                # The lock's znode is gone, because ZooKeeper deletes it whenever its queue is empty. We need it in
                # order to watch for new clients, so recreate it and set the watch again.
                self._session.exchange(self._watch_requests(turnstile), ignore)

        path = self._state.turnstile_path(turnstile.address)
        self._session.exchange([GetChildren(path, self.children_callback(turnstile))], on_reply)

    def _on_connected(self) -> None:
        """After a reconnect, register all ZooKeeper watches again, and check this client's locks for
        changes that it may have missed.
        """
        self._children_callbacks.clear()
        self._node_watches.clear()
        for turnstile in list(self._turnstiles.values()):
            self._watch_again(turnstile)
        for own in self._state.all_claims():
            own.watched.clear()
            own.checking = False
            self.check(own)
        self.resync()

    def reset(self) -> None:
        """Forget all ZooKeeper watches. This is called in the child process after a fork."""
        self._turnstiles.clear()
        self._children_callbacks.clear()
        self._node_watches.clear()
