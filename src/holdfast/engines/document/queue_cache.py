"""A client's copies of queues, which let it write without reading first."""

import contextlib
from collections import OrderedDict
from collections.abc import Callable

from ...model import Turnstile
from ..common.queue_change import ClaimQueue
from .contents import Known
from .stamps import QueueState

QUEUES_KEPT = 4096
"""How many queues a client caches, besides those that it needs. The least recently used one is dropped first."""

EMPTY_QUEUES_KEPT = 1024
"""How many of them may be empty. Dropping an empty queue costs a read, but dropping claims delays their expiry."""

RESULT_BYTES_KEPT = 256
"""The size of the largest result of `once` that is cached. Changing the mark of a larger one costs a read."""


def without_large_result(known: Known[QueueState]) -> Known[QueueState]:
    """Return what to cache of a mark's queue. The claims stay, since dropping them would delay their expiry."""
    if known.state is None:
        return known
    state = known.state._replace(loaded={})  # the JSON has the result, too
    queue = state.queue
    if queue is None or all(len(entry.claim.payload) <= RESULT_BYTES_KEPT for entry in queue.claims.values()):
        return known._replace(state=state)
    if known.is_own and not any(entry.renewals for entry in queue.claims.values()):
        return known  # a new mark is renewed at once, when it is detached
    claims = {id: entry._replace(claim=entry.claim._replace(payload=b"")) for id, entry in queue.claims.items()}
    return known._replace(state=state._replace(queue=ClaimQueue(queue.turnstile, claims)), is_partial=True)


class QueueCache:
    """A client's copies of queues. Its threads share the cache without a mutex.

    A copy also says since when the client has seen each claim unrenewed, which no read can bring back. So a queue stays
    for as long as ``is_needed`` says so.
    """

    def __init__(self, is_needed: Callable[[Turnstile], bool]) -> None:
        self._is_needed = is_needed
        self._queues: OrderedDict[str, Known[QueueState]] = OrderedDict()
        self._empty_keys: OrderedDict[str, None] = OrderedDict()

    def get(self, key: str) -> Known[QueueState] | None:
        return self._queues.get(key)

    def state(self, key: str) -> QueueState | None:
        known = self._queues.get(key)
        return None if known is None else known.state

    def keep(self, key: str, known: Known[QueueState]) -> Known[QueueState]:
        """Cache a copy unless a newer one is there, and return the one that is cached now."""
        before = self._queues.get(key)
        if before is not None and before.is_newer_than(known):
            known = before
        elif self._queues.get(key) is before:
            self._queues[key] = known
        else:  # another thread has cached a copy during the comparison
            return self.keep(key, known)
        with contextlib.suppress(KeyError):  # Another thread may have just evicted this key from the cache.
            self._queues.move_to_end(key)
        self._empty_keys.pop(key, None)
        if not self._has_claims(key):
            self._add_empty(key)
        # Two tries for each new queue keep the cache within twice the number of the needed ones.
        for _ in range(min(2, len(self._queues) - QUEUES_KEPT)):
            self._drop_oldest()
        return known

    def _has_claims(self, key: str) -> bool:
        state = self.state(key)
        return state is not None and state.queue is not None

    def _add_empty(self, key: str) -> None:
        self._empty_keys[key] = None
        with contextlib.suppress(KeyError):  # another thread has taken the last key
            while len(self._empty_keys) > EMPTY_QUEUES_KEPT:
                oldest, _ = self._empty_keys.popitem(last=False)
                if not self._has_claims(oldest):  # another thread may have entered it meanwhile
                    self.forget(oldest)

    def _drop_oldest(self) -> None:
        with contextlib.suppress(KeyError, RuntimeError, StopIteration):  # another thread has changed the cache
            key = next(iter(self._queues))
            if (state := self.state(key)) and state.queue and self._is_needed(state.queue.turnstile):
                self._queues.move_to_end(key)
            else:
                del self._queues[key]

    def forget(self, key: str) -> None:
        self._queues.pop(key, None)
