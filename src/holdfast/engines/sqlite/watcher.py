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
        # For each lock name, the notifications that would wake this client's waiting threads or tasks. The inner dict
        # is used as an ordered set, oldest waiter first.
        self._waiting: dict[str, dict[Signal, None]] = {}
        # Maps the id of another process to the names of the locks for which we are waiting behind it.
        self._ahead: dict[str, dict[str, None]] = {}
        self._turns: deque[str] = deque()

    @property
    def needed(self) -> bool:
        """Whether this client is waiting for a lock, and therefore needs to check if the
        processes ahead of it have crashed.
        """
        return bool(self._expected)

    def expect(self, address: str, waiter: Signal, inboxes: Iterable[str]) -> None:
        """Start to check for crashes of the processes that are ahead of this client in a lock's queue.

        - ``address``: the name of the lock.
        - ``waiter``: the notification that wakes this client if one of them dies.
        - ``inboxes``: the ids of the processes.
        """
        self._expected[waiter] = address
        self._changes.append((address, waiter, inboxes))

    def forget(self, waiter: Signal) -> None:
        """Stop checking for crashed processes on behalf of a lock request that is no longer waiting.

        ``waiter`` is the notification that would have woken the request after such a crash.
        """
        address = self._expected.pop(waiter, None)
        if address is not None:
            self._changes.append((address, waiter, None))

    def tick(self) -> list[Signal]:
        """Check whether a process that this client is waiting behind, in a lock's queue, has died.
        Each call checks the next few.

        Return notifications that wake the affected threads or tasks. The caller must deliver them.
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
        """Yield the notifications to deliver after a process in the queue of the lock ``address`` has died.

        They go to this client's oldest waiting thread or task, and to any code that has
        subscribed to changes of the queue.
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
