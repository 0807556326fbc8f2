"""Turns ZooKeeper's watch events into signals.

This code runs in the connection's I/O thread, which must never block. A watch fires only once. A waiter watches only
its own znode and those that block it, so a release wakes nobody needlessly.
"""

import functools
from collections.abc import Callable, Sequence
from typing import Any

from ... import model
from ...errors import HoldfastError
from ...model import Snapshot, Turnstile
from .errors import exceptions
from .queue import ClaimQueue
from .requests import CONTAINER, CreateContainer, GetChildren, GetData, NodeExistsError, NoNodeError, ignore, states
from .session import ZooKeeperSession
from .state import Operation, OwnClaim
from .want_notes import WantNotes


class NodeWatch:
    """A watch on a ZooKeeper node."""

    __slots__ = ("_on_event", "claims", "path")

    def __init__(self, path: str, on_event: Callable[[NodeWatch, Any], None]) -> None:
        self.path = path
        # The claims to check when the znode is deleted.
        self.claims: set[OwnClaim] = set()
        self._on_event = on_event

    def __call__(self, event: Any) -> None:
        self._on_event(self, event)


class ClaimWatcher:
    """The watcher of a link's claims and turnstiles. It calls ``resync`` whenever signals may have been missed."""

    def __init__(self, session: ZooKeeperSession) -> None:
        self.resync: Callable[[], None] = lambda: None
        self.want_notes = WantNotes(session)
        self._session = session
        self._state = session.state
        # The turnstiles whose every change is signaled, by address.
        self._turnstiles: dict[str, Turnstile] = {}
        # kazoo keeps every distinct callback in memory, so each turnstile has only one.
        self._children_callbacks: dict[str, Any] = {}
        self._node_watches: dict[str, NodeWatch] = {}  # by path
        # Setting a watch lists all members. So in a large group, only the next look sets a fired watch again.
        self._large_groups: set[str] = set()  # addresses
        self._awaiting_look: dict[str, Turnstile] = {}  # the large groups whose watch has fired
        session.on_ready = self._on_connected

    def watch_waiting(self, own: OwnClaim, queue: ClaimQueue) -> None:
        """Watch the znodes of a waiting claim and of its blockers."""
        own.waited = True
        own.predecessor = queue.predecessor(own.name)
        # A claim that missed the deletion of its own znode would wrongly be admitted when the one ahead leaves.
        names = [name for name in (own.name, *queue.blockers(own.name)) if name not in own.watched]
        if names:
            # Exists would also set a watch on a znode that is already deleted, and that watch would never end.
            requests = [GetData(f"{own.parent}/{name}", self._node_watch(own, name)) for name in names]
            self._session.exchange(requests, functools.partial(self._on_watches_set, own, names))

    def _node_watch(self, own: OwnClaim, name: str) -> NodeWatch:
        path = f"{own.parent}/{name}"
        with self._state.lock:
            # Claims share one callback for a znode, because kazoo keeps every callback in memory until it fires.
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
            elif isinstance(reply, exceptions.ThrottledOpError):
                # The next renewal sets the watch. Till then the claim may miss an eviction, and trusts no handover.
                own.watched.pop(name, None)
                own.predecessor = ""

    def _on_node_event(self, watch: NodeWatch, event: Any) -> None:
        if event.type == states.EventType.NONE:
            # The connection broke. `_on_connected` checks all claims after the reconnect.
            return
        with self._state.lock:
            if self._node_watches.get(watch.path) is watch:
                del self._node_watches[watch.path]
            claims = list(watch.claims)
        for own in claims:
            name = watch.path[len(own.parent) + 1 :]
            if event.type == states.EventType.CHANGED and name == own.predecessor:
                # The claim ahead has written to its znode, to hand over to this one.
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
        """Read the queue again, and signal if the waiting claim is admitted or gone."""
        if own.checking or own.admitted or not self._state.has(own):
            return
        own.checking = True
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

    def children_callback(self, turnstile: Turnstile) -> Any:
        """Return the callback for a watch on the queue."""
        return self._children_callbacks.setdefault(
            turnstile.address, functools.partial(self._on_children_event, turnstile)
        )

    def is_unchanged(self, holder: OwnClaim) -> bool:
        """Return whether the watch that came with a holder's last listing is still set."""
        # A callback is dropped when its watch fires or the connection breaks, and is never used again.
        callback = self._children_callbacks.get(holder.turnstile.address)
        return callback is not None and callback is holder.queue_watch

    def _on_children_event(self, turnstile: Turnstile, event: Any) -> None:
        address = turnstile.address
        self._children_callbacks.pop(address, None)
        if event.type == states.EventType.NONE:
            return
        if address in self._turnstiles:
            if address in self._large_groups:
                self._awaiting_look[address] = turnstile  # before the signal, which causes that look
            else:
                self._watch_again(turnstile)
            self._state.notify(model.CHANGED, address)
        held = [own for own in self._state.claims_at(address) if own.admitted and not own.wanted and not own.is_member]
        if held and self._state.deliver is not None:
            # Only an exclusive holder watches again. Many shared holders would all read the queue at every change.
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
        """Signal every change of the queue from now on."""
        self._turnstiles[turnstile.address] = turnstile
        replies = yield self._watch_requests(turnstile)
        if not isinstance(replies[0], NodeExistsError):
            self._state.checked(replies[0])
        self._state.checked(replies[1])

    def unwatch(self, turnstile: Turnstile) -> None:
        self._turnstiles.pop(turnstile.address, None)
        self._large_groups.discard(turnstile.address)
        self._awaiting_look.pop(turnstile.address, None)

    def look(self, turnstile: Turnstile, listing: Operation[Snapshot]) -> Operation[Snapshot]:
        """Carry out a ``listing`` of the queue. If the queue is watched, its next change is signaled."""
        # The server keeps the order of a session's requests, so no change falls between the watch and the listing.
        if self._awaiting_look.pop(turnstile.address, None):
            self._watch_again(turnstile)
        snapshot = yield from listing
        is_large_group = turnstile.kind == "group" and len(snapshot.claims) > model.SMALL_GROUP
        if is_large_group and turnstile.address in self._turnstiles:
            self._large_groups.add(turnstile.address)
        return snapshot

    def _watch_requests(self, turnstile: Turnstile) -> list[Any]:
        """Return the requests that create the queue's znode if it is missing, and watch its children."""
        path = self._state.turnstile_path(turnstile.address)
        return [
            CreateContainer(path, b"", self._state.target.acl, CONTAINER),
            GetChildren(path, self.children_callback(turnstile)),
        ]

    def _watch_again(self, turnstile: Turnstile) -> None:
        """Watch the queue again, after the watch has fired or the connection was lost."""

        def on_reply(replies: list[Any]) -> None:
            if isinstance(replies[0], NoNodeError) and turnstile.address in self._turnstiles:
                # ZooKeeper deletes the znode of an empty queue, but the watch needs it.
                self._session.exchange(self._watch_requests(turnstile), ignore)

        path = self._state.turnstile_path(turnstile.address)
        self._session.exchange([GetChildren(path, self.children_callback(turnstile))], on_reply)

    def _on_connected(self) -> None:
        """Set all watches again after a reconnect, and check the claims for changes that were missed."""
        self._children_callbacks.clear()
        self._node_watches.clear()
        for turnstile in list(self._turnstiles.values()):
            self._watch_again(turnstile)
        for own in self._state.all_claims():
            own.watched.clear()
            own.checking = False
            self.check(own)
        self.want_notes.check_all()
        self.resync()

    def reset(self) -> None:
        """Forget all watches, in a forked child process."""
        self.want_notes.reset()
        self._turnstiles.clear()
        self._large_groups.clear()
        self._awaiting_look.clear()
        self._children_callbacks.clear()
        self._node_watches.clear()
