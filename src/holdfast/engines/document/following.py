"""Subscribes to changes in the queues of locks, on databases that can push changes. This saves the
client most of its polling.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable

from ...model import Turnstile
from .store import Document, DocumentStore

LEFT_KEPT = 1024
"""The maximum number of lock queues that a client remembers after it has stopped watching them. The
oldest is forgotten first.

The client still handles change events for a remembered queue. It may watch that queue again soon, and the database
would not repeat the events.
"""


class Following:
    """The set of lock queues that one client watches for changes.

    Each queue is stored as a document in a database. This class works only with databases that can
    push changes to their clients.
    """

    def __init__(
        self,
        store: DocumentStore,
        key_of: Callable[[Turnstile], str],
        receive: Callable[[Turnstile, Document | None], None],
    ) -> None:
        self._key_of = key_of
        # `receive(lock, document)` is called after each change to a lock's queue. `document` is the queue's new
        # content, or None if the queue was deleted.
        self._receive = receive
        self._followed: dict[str, Turnstile] = {}
        self._left: OrderedDict[str, Turnstile] = OrderedDict()
        self._watch = store.watch(self._report)

    @property
    def is_possible(self) -> bool:
        """Whether the database can push changes to this client, which saves the client from polling for them."""
        return self._watch is not None

    def follow(self, turnstile: Turnstile) -> None:
        """Subscribe to the queue of the lock ``turnstile``. This object's ``receive`` callback gets the queue's current
        state, and then each change.
        """
        key = self._key_of(turnstile)
        self._followed[key] = turnstile
        if self._watch is not None:
            self._watch.follow(key)

    def unfollow(self, turnstile: Turnstile) -> None:
        """Stop reporting the changes of a lock's queue."""
        key = self._key_of(turnstile)
        if self._followed.pop(key, None) is None:
            return
        # Change events for this lock may still be in flight, so remember the lock and let `_report` handle them. If we
        # dropped one and soon watched the lock again, the database might not send it a second time.
        self._left[key] = turnstile
        while len(self._left) > LEFT_KEPT:
            self._left.popitem(last=False)
        if self._watch is not None:
            self._watch.unfollow(key)

    def _report(self, key: str, document: Document | None) -> None:
        turnstile = self._followed.get(key) or self._left.get(key)
        if turnstile is not None:
            self._receive(turnstile, document)

    def close(self) -> None:
        """Close this client's subscription to changes in the document store. Do nothing if it has none."""
        if self._watch is not None:
            self._watch.close()
