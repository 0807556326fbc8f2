"""The workloads of a soak test. Each repeats one lock operation many times in a single process, to reveal leaks."""

import asyncio
import queue
import threading
from collections.abc import Mapping

import holdfast
from holdfast import aio
from holdfast.errors import AcquireTimeout, HoldfastError, Unavailable
from holdfast.hooks import Event
from holdfast.sync import Lease

from .limits import UNANSWERED

AT_ONCE = 32
"""How many asyncio tasks the cancellation workload starts at once. They all request a busy
lock and are then cancelled.
"""


class Work:
    """The base class for soak test workloads. A workload repeats one lock operation many times, to reveal leaks.

    Each repetition gets a sequence number, from which it can build a unique lock name.
    """

    names = False
    """Whether this workload uses a new lock name for every repetition."""
    gives_up = False
    """Whether this workload abandons attempts to acquire a lock, through a timeout or a cancellation."""
    cut_off = 0.0
    """The share of those attempts that it abandons in the middle of a request, on purpose."""

    def __init__(self, url: str) -> None:
        self.url = url

    def do(self, numbers: range) -> None:
        """Perform this workload's lock operation once for each sequence number in ``numbers``.

        A subclass may use the number to vary the operation, for example to build a unique lock name.
        """
        raise NotImplementedError

    def lost(self) -> int:
        """Return how many locks this workload meant to keep holding, but has lost or failed to acquire."""
        return 0

    def close(self) -> None:
        """Release all locks, and close the clients."""


class Names(Work):
    """A soak test workload that acquires and releases locks, using a new lock name each time.

    It cycles through four styles of doing so, such as ``try_acquire`` and a ``with`` block.
    """

    names = True

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.client = holdfast.connect(url)

    def do(self, numbers: range) -> None:
        for number in numbers:
            lock = self.client.lock(f"order:{number}")
            if number % 4 == 0:
                lock.acquire().release()
            elif number % 4 == 1:
                lock.acquire()
                lock.release()
            elif number % 4 == 2:
                lease = lock.try_acquire()
                assert lease is not None, f"{lock.name} is new, and yet taken"
                lease.release()
            else:
                with lock:
                    pass

    def close(self) -> None:
        self.client.close()


class OnLoop(Work):
    """The base class for soak test workloads that use asyncio.

    The workload runs as a single task, on an event loop in a background thread.
    """

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self._orders: queue.SimpleQueue[range | None] = queue.SimpleQueue()
        self._done: queue.SimpleQueue[BaseException | None] = queue.SimpleQueue()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._serve()), name="soak-loop", daemon=True)
        self._thread.start()

    async def some(self, client: aio.Client, numbers: range) -> None:
        """Perform this workload's lock operation with the asyncio ``client``, once for each
        sequence number in ``numbers``.
        """
        raise NotImplementedError

    def on_event(self, event: Event) -> None:
        """Handle a lock event from the client, such as "waiting". Does nothing unless a subclass overrides it."""

    async def _serve(self) -> None:
        async with aio.connect(self.url, hooks=[self.on_event]) as client:
            while (numbers := await asyncio.to_thread(self._orders.get)) is not None:
                try:
                    await self.some(client, numbers)
                except Exception as error:
                    self._done.put(error)
                else:
                    self._done.put(None)

    def do(self, numbers: range) -> None:
        self._orders.put(numbers)
        if error := self._done.get():
            raise error

    def close(self) -> None:
        self._orders.put(None)
        self._thread.join()


class AsyncNames(OnLoop):
    """A soak test workload in which one asyncio task acquires and releases locks, using a new lock name each time."""

    names = True

    async def some(self, client: aio.Client, numbers: range) -> None:
        for number in numbers:
            lock = client.lock(f"order:{number}")
            if number % 2:
                lease = await lock.acquire()
                await lease.release()
            else:
                async with lock:
                    pass


class Timeouts(Work):
    """A soak test workload that repeatedly requests a lock held by another client, and
    times out within milliseconds.
    """

    gives_up = True

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.holder, self.waiter = holdfast.connect(url), holdfast.connect(url)
        self.held = self.holder.lock("taken").acquire()
        self.unanswered = 0

    def do(self, numbers: range) -> None:
        for number in numbers:
            try:
                self.waiter.lock("taken").acquire(timeout_s=0.001 * (number % 10))
            except AcquireTimeout:
                continue
            except Unavailable:
                self.unanswered += 1
                if self.unanswered > 5 + UNANSWERED * number:
                    raise
            else:
                raise AssertionError("a lock was taken twice")

    def lost(self) -> int:
        return int(not self.held.is_held)

    def close(self) -> None:
        self.waiter.close()
        self.holder.close()


class Cancellations(OnLoop):
    """A soak test workload that cancels asyncio tasks while they try to acquire a busy lock.

    Half of the tasks are cancelled right after they start, during their first request to the server. The rest are
    cancelled while they wait in the lock's queue.
    """

    gives_up = True
    cut_off = 0.5

    def __init__(self, url: str) -> None:
        self.waiting = 0
        self.holder = holdfast.connect(url)
        self.held = self.holder.lock("busy").acquire()
        super().__init__(url)

    def on_event(self, event: Event) -> None:
        self.waiting += event.kind == "waiting"

    async def some(self, client: aio.Client, numbers: range) -> None:
        for start in range(0, len(numbers), AT_ONCE):
            self.waiting = 0
            tasks = [asyncio.create_task(client.lock("busy").acquire()) for _ in numbers[start : start + AT_ONCE]]
            await asyncio.sleep(0)
            while start // AT_ONCE % 2 and self.waiting < len(tasks):
                await asyncio.sleep(0.001)
                for task in tasks:
                    if task.done():
                        task.result()
                        raise AssertionError("a lock was taken twice")
            for task in tasks:
                task.cancel()
            await asyncio.gather(*tasks, return_exceptions=True)
        # A document store's client keeps the queue as it last read it, which may have been full or empty.
        await client.lock("busy").waiters()

    def lost(self) -> int:
        return int(not self.held.is_held)

    def close(self) -> None:
        super().close()
        self.holder.close()


class Clients(Work):
    """A soak test workload that repeatedly opens a client, acquires and releases a lock, and closes the client.

    It alternates between the blocking client and the asyncio client.
    """

    def do(self, numbers: range) -> None:
        for number in numbers:
            if number % 2:
                with holdfast.connect(self.url) as client, client.lock("visited"):
                    pass
            else:
                asyncio.run(self._visit())

    async def _visit(self) -> None:
        async with aio.connect(self.url) as client, client.lock("visited"):
            pass


class Held(Work):
    """A soak test workload that acquires many different locks, and holds them all until it is closed."""

    names = True

    def __init__(self, url: str) -> None:
        super().__init__(url)
        self.client = holdfast.connect(url)
        self.leases: list[Lease] = []
        self.refused = 0

    def do(self, numbers: range) -> None:
        for number in numbers:
            try:
                self.leases.append(self.client.lock(f"held:{number}").acquire())
            except HoldfastError:
                self.refused += 1

    def lost(self) -> int:
        return self.refused + sum(not lease.is_held for lease in self.leases)

    def close(self) -> None:
        self.client.close()
        self.leases.clear()


PARTS: Mapping[str, type[Work]] = {
    "names": Names,
    "aio-names": AsyncNames,
    "timeouts": Timeouts,
    "cancellations": Cancellations,
    "clients": Clients,
    "held": Held,
}
