"""Group commit on a peer's lock, as a careful user would write it.

It keeps the rules of holdfast's ``batched`` that a sale needs. The batch is taken after the lock, and the lock is
released before anyone is answered. An order that times out never runs, and an error reaches every order of its batch.
It has no fencing token, no renewal and no hooks, and a buyer must not be cancelled.
"""

import asyncio
import itertools
import queue
import threading
from collections.abc import Awaitable, Callable
from concurrent.futures import Future

from ..rush.tally import Refused
from .job import MAX_SIZE, START_S
from .peers import AsyncPeer, Peer


class TaskBatcher:
    """The orders that wait in one event loop, and the task that sells to them."""

    def __init__(self, peer: AsyncPeer, sell: Callable[[None, int], Awaitable[None]], timeout_s: float) -> None:
        self._peer = peer
        self._sell = sell
        self._timeout_s = timeout_s
        self._waiting: dict[asyncio.Future[None], asyncio.TimerHandle] = {}
        self._seller: asyncio.Task[None] | None = None

    async def buy(self) -> None:
        loop = asyncio.get_running_loop()
        order = loop.create_future()
        self._waiting[order] = loop.call_later(self._timeout_s, self._refuse, order)
        if self._seller is None or self._seller.done():
            self._seller = loop.create_task(self._serve())
        await order

    def _refuse(self, order: asyncio.Future[None]) -> None:
        del self._waiting[order]
        order.set_exception(Refused())

    async def _serve(self) -> None:
        while self._waiting:
            if await self._peer.acquire(START_S):
                await self._sell_and_release(self._take())

    def _take(self) -> list[asyncio.Future[None]]:
        batch = list(itertools.islice(self._waiting, MAX_SIZE))
        for order in batch:
            self._waiting.pop(order).cancel()
        return batch

    async def _sell_and_release(self, batch: list[asyncio.Future[None]]) -> None:
        try:
            try:
                if batch:
                    await self._sell(None, len(batch))
            finally:
                await self._peer.release()
        except Exception as error:
            for order in batch:
                order.set_exception(error)
        else:
            for order in batch:
                order.set_result(None)


class ThreadBatcher:
    """The orders that wait in one process, and the thread that sells to them until the process ends."""

    def __init__(self, peer: Peer, sell: Callable[[None, int], None], timeout_s: float) -> None:
        self._peer = peer
        self._sell = sell
        self._timeout_s = timeout_s
        self._waiting = queue.SimpleQueue[Future[None]]()
        threading.Thread(target=self._serve, daemon=True).start()

    def buy(self) -> None:
        order = Future[None]()
        self._waiting.put(order)
        try:
            order.result(self._timeout_s)
        except TimeoutError:
            if order.cancel():  # which fails once a batch has taken the order
                raise Refused from None
            order.result()

    def _serve(self) -> None:
        while True:
            oldest = self._waiting.get()
            while not self._peer.acquire(START_S):
                pass
            self._sell_and_release(self._take(oldest))

    def _take(self, oldest: Future[None]) -> list[Future[None]]:
        others = [self._waiting.get() for _ in range(min(self._waiting.qsize(), MAX_SIZE - 1))]
        return [order for order in (oldest, *others) if order.set_running_or_notify_cancel()]

    def _sell_and_release(self, batch: list[Future[None]]) -> None:
        try:
            try:
                if batch:
                    self._sell(None, len(batch))
            finally:
                self._peer.release()
        except Exception as error:
            for order in batch:
                order.set_exception(error)
        else:
            for order in batch:
                order.set_result(None)
