"""Notices when a process dies that this client's waiting claims depend on, without using the database."""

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
    """Notices when a process dies that holds a lock for which this client waits."""

    # Any thread may call `expect` and `forget`. Only one thread may call `tick`.

    def __init__(self, is_alive: Callable[[str], bool]) -> None:
        self._is_alive = is_alive
        self._expected: dict[Signal, str] = {}
        # No mutex is needed here: other methods only append to the thread-safe deque `_changes`, and `tick` alone uses
        # the attributes that follow it.
        self._changes: deque[tuple[str, Signal, Iterable[str] | None]] = deque()
        # Maps the address of a lock's queue to this client's requests that wait in it, oldest first. Each request is
        # represented by the notification that wakes it.
        self._waiting: dict[str, dict[Signal, None]] = {}
        # Maps the id of another process to the locks in whose queues it is ahead of this client.
        self._ahead: dict[str, dict[str, None]] = {}
        self._turns: deque[str] = deque()

    @property
    def needed(self) -> bool:
        """Whether this watcher has work to do: the client is waiting for a lock, so it must check regularly whether the
        processes ahead of it are still alive.
        """
        return bool(self._expected)

    def expect(self, address: str, waiter: Signal, inboxes: Iterable[str]) -> None:
        """Start to monitor the processes ahead of this client in the queue of the lock ``address``, to
        notice if one of them dies.
        """
        # `waiter` is the notification to deliver to this client if one of those processes (`inboxes`) dies.
        self._expected[waiter] = address
        self._changes.append((address, waiter, inboxes))

    def forget(self, waiter: Signal) -> None:
        """Stop watching for the death of the processes ahead of a client in a lock's queue, because
        the client no longer waits.
        """
        # A waiting lock request is identified by `waiter`, the notification that it is sent if
        # a process ahead of it dies.
        address = self._expected.pop(waiter, None)
        if address is not None:
            self._changes.append((address, waiter, None))

    def tick(self) -> list[Signal]:
        """Check whether the next few of the watched processes are still alive; successive calls go through all of them.

        Return the notifications to deliver for lock requests that were waiting behind a process that has died.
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
        """Return the client ids of the next batch of processes to check for liveness, in round-robin order. Processes
        that this client no longer waits for are dropped.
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
        """Yield the notifications to deliver after a process in the lock queue at ``address`` has died.

        Everyone who watches the queue gets one, but only one of the waiting lock requests does.
        """
        nudged = False
        for waiter in self._waiting.get(address, {}):
            if waiter.kind == model.CHANGED:
                yield waiter
            elif not nudged:
                # Waking one waiting client is enough, because it removes the dead process from the lock's queue
                # on behalf of all the others.
                nudged = True
                yield waiter
