"""Detects the death of processes that are ahead of this client in a queue.

The checks do not use the SQLite file. Only a death leads to a transaction.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence

from ..._util.clock import monotonic
from ...model import Signal

TICK_S = 0.02
"""The interval between checks while the client waits."""

CHECKS_PER_TICK = 16
"""If more processes are watched, they take turns. That keeps the cost to a fraction of a percent of one core."""


class ProcessWatcher:
    """The watcher of the processes that are ahead of this client.

    Any thread may call `expect`, `include` and `forget`. Only one thread may call `tick`.
    """

    def __init__(self, is_alive: Callable[[str], bool]) -> None:
        self._is_alive = is_alive
        self._expected: dict[Signal, str] = {}
        self.needed_since = 0.0
        """When `needed` last became True, by `monotonic`."""
        self.is_far_behind = False
        """Whether the latest wait is behind more processes than one tick checks."""
        # Any thread may append, and only `tick` takes items out. Only `tick` uses the attributes below, so they need no
        # mutex.
        self._changes: deque[tuple[str, Signal | None, Iterable[str] | None]] = deque()
        self._waiting: dict[str, set[Signal]] = {}  # this client's waiters and watchers, by address
        # For each watched process, the addresses at which it is ahead.
        self._ahead: dict[str, dict[str, None]] = {}
        self._turns: deque[str] = deque()

    @property
    def needed(self) -> bool:
        """Whether this client waits at a turnstile or watches one, so that ticks are needed."""
        return bool(self._expected)

    def expect(self, address: str, waiter: Signal, inboxes: Sequence[str]) -> None:
        """Watch the processes ``inboxes`` for as long as this client waits at ``address``, or watches it.

        ``waiter`` names the claim or the watch, for `forget`.
        """
        if not self._expected:
            self.needed_since = monotonic()
        self.is_far_behind = len(inboxes) > CHECKS_PER_TICK
        self._expected[waiter] = address
        self._changes.append((address, waiter, inboxes))

    def include(self, address: str, inbox: str) -> None:
        """Watch one more process, if this client waits at ``address``."""
        if self._expected:
            self._changes.append((address, None, (inbox,)))

    def forget(self, waiter: Signal) -> None:
        """Record that a claim has stopped waiting, or that a watch has ended."""
        address = self._expected.pop(waiter, None)
        if address is not None:
            self._changes.append((address, waiter, None))

    def tick(self) -> list[str]:
        """Check the next few of the watched processes, and return the dead ones.

        A dead process is returned at each of its turns, until somebody has cleaned up after it.
        """
        while self._changes:
            self._apply(*self._changes.popleft())
        return [inbox for inbox in self._next() if not self._is_alive(inbox)]

    def _apply(self, address: str, waiter: Signal | None, inboxes: Iterable[str] | None) -> None:
        if inboxes is None:
            waiters = self._waiting.get(address, set())
            waiters.discard(waiter)
            if not waiters:
                self._waiting.pop(address, None)
            return
        if waiter is not None:
            self._waiting.setdefault(address, set()).add(waiter)
        for inbox in inboxes:
            if inbox not in self._ahead:
                self._ahead[inbox] = {}
                self._turns.append(inbox)
            self._ahead[inbox][address] = None

    def _next(self) -> list[str]:
        """Return the next few processes to check, and drop those that are no longer ahead."""
        batch: list[str] = []
        for _ in range(min(CHECKS_PER_TICK, len(self._turns))):
            inbox = self._turns.popleft()
            addresses = self._ahead[inbox]
            while addresses and (first := next(iter(addresses))) not in self._waiting:
                del addresses[first]
            if addresses:
                self._turns.append(inbox)
                batch.append(inbox)
            else:
                del self._ahead[inbox]
        return batch
