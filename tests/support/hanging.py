"""An engine whose requests can hang beyond any timeout, as those of a driver do while it looks up a name."""

import asyncio
import threading
from typing import Any

from holdfast.contract import Request
from holdfast.engines.memory import AsyncMemoryLink, MemoryEngine, MemoryLink


class HangingEngine(MemoryEngine):
    """An engine in memory that answers only while ``answers`` is set. ``hung`` has the operations that had to wait."""

    def __init__(self) -> None:
        super().__init__()
        self.answers = threading.Event()
        self.answers.set()
        self.hung: list[str] = []

    def blocking_link(self) -> MemoryLink:
        return _Link(self)

    def async_link(self) -> AsyncMemoryLink:
        return _AsyncLink(self)


class _Link(MemoryLink):
    engine: HangingEngine

    def call(self, request: Request[Any], timeout_s: float) -> Any:
        if not self.engine.answers.is_set():
            self.engine.hung.append(request.op)
            self.engine.answers.wait()
        return super().call(request, timeout_s)


class _AsyncLink(AsyncMemoryLink):
    def __init__(self, engine: HangingEngine) -> None:
        super().__init__(engine)
        self._engine = engine

    async def _hang(self, *requests: Request[Any]) -> None:
        if not self._engine.answers.is_set():
            self._engine.hung += [request.op for request in requests]
        while not self._engine.answers.is_set():  # noqa: ASYNC110
            await asyncio.sleep(0.01)

    async def call(self, request: Request[Any], timeout_s: float) -> Any:
        await self._hang(request)
        return await super().call(request, timeout_s)

    async def call_many(self, requests: Any, timeout_s: float) -> Any:
        await self._hang(*requests)
        return await super().call_many(requests, timeout_s)
