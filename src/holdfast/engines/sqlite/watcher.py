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
    """A monitor that detects the death of processes that are ahead of this client in a lock's queue."""

    # Any thread may call `expect` and `forget`. Only one thread may call `tick`.

    def __init__(self, is_alive: Callable[[str], bool]) -> None:
        self._is_alive = is_alive
        self._expected: dict[Signal, str] = {}
        # No mutex is needed here: other methods only append to the thread-safe deque `_changes`, and `tick` alone uses
        # the attributes that follow it.
        self._changes: deque[tuple[str, Signal, Iterable[str] | None]] = deque()
        # Maps the address of each lock to this client's requests that are waiting for it, oldest first. The inner dict
        # is an ordered set, which holds for each request the `Signal` (notification) that would wake it.
        self._waiting: dict[str, dict[Signal, None]] = {}
        # For each other process, by its id, this holds the locks for which this client is queued behind that process.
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
        # `inboxes` are the ids of those processes. If one of them dies, this client is woken with
        # the notification `waiter`.
        self._expected[waiter] = address
        self._changes.append((address, waiter, inboxes))

    def forget(self, waiter: Signal) -> None:
        """Stop watching for the death of the processes ahead of a client in a lock's queue, because
        the client no longer waits.
        """
        # `waiter` is the `Signal` that was passed to `expect` when the wait began. Here it only
        # identifies the lock request.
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
        """Yield the notifications to deliver after a process that held or waited for the lock ``address`` has died.

        Every observer of the lock's queue is notified. Of the requests that wait for the lock, only one is woken.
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
