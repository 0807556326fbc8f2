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
"""The seconds between two checks whether other processes are alive."""

CHECKS_PER_TICK = 16
"""How many processes are checked at a time. This limits the work to a fraction of a percent of a core; if there are
more processes, they take turns."""


class ProcessWatcher:
    """A monitor that detects the death of processes that are ahead of this client in a lock's queue."""

    # Any thread may call `expect` and `forget`. Only one thread may call `tick`.

    def __init__(self, is_alive: Callable[[str], bool]) -> None:
        self._is_alive = is_alive
        self._expected: dict[Signal, str] = {}
        # `expect` and `forget` may run in any thread, so they pass their changes to `tick` through this thread-safe
        # deque. Only `tick` uses the attributes below it, so they need no mutex.
        self._changes: deque[tuple[str, Signal, Iterable[str] | None]] = deque()
        # For each lock address, the notifications that would wake this client's waiting requests, oldest first. The
        # inner dict serves as an ordered set.
        self._waiting: dict[str, dict[Signal, None]] = {}
        # Maps the id of another process to the addresses of the lock queues in which it is ahead of this client.
        self._ahead: dict[str, dict[str, None]] = {}
        self._turns: deque[str] = deque()

    @property
    def needed(self) -> bool:
        """Whether this watcher has work to do: the client is waiting for a lock, so it must check regularly whether the
        processes ahead of it are still alive.
        """
        return bool(self._expected)

    def expect(self, address: str, waiter: Signal, inboxes: Iterable[str]) -> None:
        """Start to monitor the processes that are ahead of this client in the queue of the lock ``address``.

        ``inboxes`` contains their client ids. ``waiter`` is the notification that wakes this client's lock
        request if one of them dies.
        """
        self._expected[waiter] = address
        self._changes.append((address, waiter, inboxes))

    def forget(self, waiter: Signal) -> None:
        """Stop monitoring other processes on behalf of a lock request that is no longer waiting.

        ``waiter`` identifies the request. It is the value that was passed to `expect` when the wait began.
        """
        address = self._expected.pop(waiter, None)
        if address is not None:
            self._changes.append((address, waiter, None))

    def tick(self) -> list[Signal]:
        """Check whether some of the monitored processes are still alive. Successive calls go
        through all of them in turn.

        A dead process may be blocking this client in a lock's queue. Return the notifications that wake
        the blocked lock requests.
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
        """Return the ids of the processes whose turn it is to be checked for liveness.

        A process is monitored only while it is ahead of this client in a lock's queue. Any other process is
        removed from the rotation.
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

        Every subscriber to changes of the queue is notified. Of this client's waiting lock requests, only the oldest is
        woken. It removes the dead process from the queue, which unblocks the others too.
        """
        nudged = False
        for waiter in self._waiting.get(address, {}):
            if waiter.kind == model.CHANGED:
                yield waiter
            elif not nudged:
                # Wake only one of the waiting lock requests. It will remove the dead process from the lock's queue,
                # which unblocks the others too.
                nudged = True
                yield waiter
