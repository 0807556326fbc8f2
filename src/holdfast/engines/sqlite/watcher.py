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
        # `expect` and `forget` may run in any thread, so they only append to this thread-safe deque. `tick` applies the
        # changes. No other method uses the remaining attributes, so they need no mutex.
        self._changes: deque[tuple[str, Signal, Iterable[str] | None]] = deque()
        # Maps each lock's address to this client's requests that are waiting for it, oldest first. A request is
        # represented by the `Signal` to send in order to wake it. The inner dict serves as an ordered set.
        self._waiting: dict[str, dict[Signal, None]] = {}
        # Maps the id of another process to the addresses of the lock queues in which it is ahead of this client.
        self._ahead: dict[str, dict[str, None]] = {}
        self._turns: deque[str] = deque()

    @property
    def needed(self) -> bool:
        """Whether checks for dead processes are needed. They are needed only while this
        client is waiting for a lock.
        """
        return bool(self._expected)

    def expect(self, address: str, waiter: Signal, inboxes: Iterable[str]) -> None:
        """Start to monitor the processes that are ahead of this client in the queue of the lock ``address``.

        ``inboxes`` are the ids of those processes. If one of them dies, the client is woken with
        the notification ``waiter``.
        """
        self._expected[waiter] = address
        self._changes.append((address, waiter, inboxes))

    def forget(self, waiter: Signal) -> None:
        """Stop checking whether the processes ahead in a lock's queue have died, because this client
        no longer waits behind them.

        ``waiter`` is the value that was passed to `expect` when the wait began.
        """
        address = self._expected.pop(waiter, None)
        if address is not None:
            self._changes.append((address, waiter, None))

    def tick(self) -> list[Signal]:
        """Check the next few monitored processes for liveness. Repeated calls cycle through all of them.

        If one has died, this client's lock requests that wait behind it must be woken. Return the list of wake-up
        notifications for the caller to deliver.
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
        """Return the ids of the next few processes to check for liveness, in round-robin order.

        Also stop monitoring any process that is no longer ahead of this client in a lock's queue.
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

        Every subscriber to changes of the queue gets one. Among this client's waiters, only the oldest gets one. That
        is enough, because the woken thread or task removes the dead process from the queue for everyone.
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
