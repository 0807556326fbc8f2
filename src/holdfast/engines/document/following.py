"""Has a backend push the changes of queues, which saves most polls."""

from collections import OrderedDict
from collections.abc import Callable

from ...model import Turnstile
from .names import key_of
from .store import Document, DocumentStore

LEFT_KEPT = 1024
"""For how many queues a client still handles events after it has stopped following them.

It may follow one again soon, and the backend would not repeat the events that were on their way.
"""


class Following:
    """The queues that one client follows. ``receive`` gets each one's document, and then each change or None."""

    def __init__(
        self, backend: DocumentStore, namespace: str, receive: Callable[[Turnstile, Document | None], None]
    ) -> None:
        self._namespace = namespace
        self._receive = receive
        self._followed: dict[str, Turnstile] = {}
        self._left: OrderedDict[str, Turnstile] = OrderedDict()
        self.watch = backend.watch(self._report)
        """None if the backend cannot push changes."""

    def follow(self, turnstile: Turnstile) -> None:
        key = key_of("queue", self._namespace, turnstile.address)
        self._followed[key] = turnstile
        if self.watch is not None:
            self.watch.follow(key)

    def unfollow(self, turnstile: Turnstile) -> None:
        key = key_of("queue", self._namespace, turnstile.address)
        if self._followed.pop(key, None) is None:
            return
        self._left[key] = turnstile
        while len(self._left) > LEFT_KEPT:
            self._left.popitem(last=False)
        if self.watch is not None:
            self.watch.unfollow(key)

    def rest(self, turnstile: Turnstile, rest_s: float) -> None:
        if self.watch is not None:
            self.watch.rest(key_of("queue", self._namespace, turnstile.address), rest_s)

    def _report(self, key: str, document: Document | None) -> None:
        turnstile = self._followed.get(key) or self._left.get(key)
        if turnstile is not None:
            self._receive(turnstile, document)

    def close(self) -> None:
        if self.watch is not None:
            self.watch.close()
