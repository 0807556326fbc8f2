"""Detects the death of a process that is ahead of this client in a lock's queue, so that the client
is not left waiting for it.

The checks do not use the SQLite database.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable

from ... import model
from ...model import Signal

TICK_S = 0.02
"""While a client waits for a lock, it checks regularly whether the processes ahead of it are alive. This is the
interval between checks, in seconds.
"""

CHECKS_PER_TICK = 16
"""The maximum number of processes to check for liveness in one periodic check. If there are more, they take turns.

The limit keeps the cost to a fraction of a percent of one CPU core.
"""


class ProcessWatcher:
    """A monitor that detects the death of processes that are ahead of this client in a lock's queue."""

    # Any thread may call `expect` and `forget`. Only one thread may call `tick`.

    def __init__(self, is_alive: Callable[[str], bool]) -> None:
        self._is_alive = is_alive
        self._expected: dict[Signal, str] = {}
        # Any thread may append to this deque, and only the method `tick` takes items out. The attributes that follow
        # are used only during `tick`, so they need no mutex.
        self._changes: deque[tuple[str, Signal, Iterable[str] | None]] = deque()
        # This client's waiters for each lock name, oldest first. Each waiter is represented by its wake-up message, a
        # `Signal`. The inner dict serves as an ordered set.
        self._waiting: dict[str, dict[Signal, None]] = {}
        # For each process that we monitor for crashes: the names of the locks where it is ahead of us in the queue.
        self._ahead: dict[str, dict[str, None]] = {}
        self._turns: deque[str] = deque()

    @property
    def needed(self) -> bool:
        """Whether this client is waiting for a lock, and therefore needs to check if the
        processes ahead of it have crashed.
        """
        return bool(self._expected)

    def expect(self, address: str, waiter: Signal, inboxes: Iterable[str]) -> None:
        """Arrange for a client that waits for the lock ``address`` to be woken if a process ahead of it crashes.

        ``waiter`` is the notification to send to the client. ``inboxes`` are the ids of the processes to watch.
        """
        self._expected[waiter] = address
        self._changes.append((address, waiter, inboxes))

    def forget(self, waiter: Signal) -> None:
        """Unregister ``waiter``, which has stopped waiting for a lock.

        It will no longer be woken when a process ahead of it in the lock's queue crashes.
        """
        address = self._expected.pop(waiter, None)
        if address is not None:
            self._changes.append((address, waiter, None))

    def tick(self) -> list[Signal]:
        """Check a few of the processes that are ahead of this client in lock queues, to see whether they have died.
        Repeated calls cycle through them all.

        Return wake-up messages for the waiters that a dead process was blocking. The caller must deliver them.
        """
        while self._changes:
            self._apply(*self._changes.popleft())
        signals: dict[Signal, None] = {}
        for inbox in self._next():
            if not self._is_alive(inbox):
                self._turns.remove(inbox)
                for address in self._ahead.pop(inbox):
                    signals.update(dict.fromkeys(self._signals_for(address)))
        return list(signals)

    def _apply(self, address: str, waiter: Signal, inboxes: Iterable[str] | None) -> None:
        if inboxes is None:
            waiters = self._waiting.get(address, {})
            waiters.pop(waiter, None)
            if not waiters:
                self._waiting.pop(address, None)
            return
        self._waiting.setdefault(address, {})[waiter] = None
        for inbox in inboxes:
            if inbox not in self._ahead:
                self._ahead[inbox] = {}
                self._turns.append(inbox)
            self._ahead[inbox][address] = None

    def _next(self) -> list[str]:
        """Pick the next few processes to check for a crash, and return their ids.

        This method cycles through the processes that are ahead of this client in a lock's queue. It
        drops those that no longer are.
        """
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

    def _signals_for(self, address: str) -> Iterable[Signal]:
        """Yield the wake-up messages for threads that watch or wait for the lock ``address``, after a
        process in its queue has crashed.
        """
        nudged = False
        for waiter in self._waiting.get(address, {}):
            if waiter.kind == model.CHANGED:
                yield waiter
            elif not nudged:
                # A process in the lock's queue has died. Waking one waiting thread is enough: it removes the dead
                # process from the queue, which unblocks the other threads too.
                nudged = True
                yield waiter
