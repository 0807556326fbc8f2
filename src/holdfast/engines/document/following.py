"""Has a backend push the changes of queues, which saves most polls."""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable

from ...model import Turnstile
from .store import Document, DocumentStore

LEFT_KEPT = 1024
"""For how many queues a client still handles events after it has stopped following them.

It may follow one again soon, and the backend would not repeat the events that were on their way.
"""


class Following:
    """The queues that one client follows. ``receive`` gets each one's document, and then each change or None."""

    def __init__(
        self,
        store: DocumentStore,
        key_of: Callable[[Turnstile], str],
        receive: Callable[[Turnstile, Document | None], None],
    ) -> None:
        self._key_of = key_of
        self._receive = receive
        self._followed: dict[str, Turnstile] = {}
        self._left: OrderedDict[str, Turnstile] = OrderedDict()
        self._watch = store.watch(self._report)

    @property
    def is_possible(self) -> bool:
        return self._watch is not None

    def follow(self, turnstile: Turnstile) -> None:
        key = self._key_of(turnstile)
        self._followed[key] = turnstile
        if self._watch is not None:
            self._watch.follow(key)

    def unfollow(self, turnstile: Turnstile) -> None:
        key = self._key_of(turnstile)
        if self._followed.pop(key, None) is None:
            return
        self._left[key] = turnstile
        while len(self._left) > LEFT_KEPT:
            self._left.popitem(last=False)
        if self._watch is not None:
            self._watch.unfollow(key)

    def rest(self, turnstile: Turnstile, rest_s: float) -> None:
        if self._watch is not None:
            self._watch.rest(self._key_of(turnstile), rest_s)

    def _report(self, key: str, document: Document | None) -> None:
        turnstile = self._followed.get(key) or self._left.get(key)
        if turnstile is not None:
            self._receive(turnstile, document)

    def close(self) -> None:
        if self._watch is not None:
            self._watch.close()
