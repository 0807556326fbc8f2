"""An engine that serves one request at a time, for asyncio clients in virtual time."""

import asyncio
import selectors
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import replace
from typing import Any

from holdfast import aio
from holdfast._runtime.asyncio_tasks import AsyncioRuntime
from holdfast.contract import Request
from holdfast.core.session import Session
from holdfast.engines.memory import MemoryEngine
from holdfast.errors import OutcomeUnknown, Unavailable

COST_S = 0.01
PATIENCE_S = 4.0


class VirtualLoop(asyncio.SelectorEventLoop):
    """An event loop that moves its clock forward instead of sleeping."""

    def __init__(self) -> None:
        self.now = 0.0
        loop = self

        class Selector(selectors.DefaultSelector):
            def select(self, timeout: float | None = None) -> Any:
                assert timeout is not None, "all tasks wait for ever"
                loop.now += max(timeout, 1e-6)
                return super().select(0)

        super().__init__(Selector())

    def time(self) -> float:
        return self.now


class SlowServer:
    """An engine that serves one request at a time."""

    def __init__(self, loop: VirtualLoop, long_queue: int) -> None:
        self.engine = MemoryEngine(loop.time, lambda: loop.now * 1e6)
        self.engine.capabilities = replace(self.engine.capabilities, long_queue=long_queue)
        self.served = 0
        self.hangs = 0  # how many of the next requests are never answered
        self._loop = loop
        self._free_at = 0.0

    def connect(self, *hooks: Any) -> aio.Client:
        server, link = self, self.engine.async_link()
        call, call_many = link.call, link.call_many

        async def slow_call(request: Request[Any], timeout_s: float) -> Any:
            await self._serve(timeout_s)
            return await call(request, timeout_s)

        async def slow_call_many(requests: Sequence[Request[Any]], timeout_s: float) -> Any:
            try:
                await self._serve(timeout_s)
            except (OutcomeUnknown, Unavailable) as error:
                return [error] * len(requests)
            return await call_many(requests, timeout_s)

        link.call, link.call_many = slow_call, slow_call_many

        class Client(aio.Client):
            def _new_session(self) -> Session:
                runtime = AsyncioRuntime(link, server._loop.time)
                return Session(server.engine, runtime, patience_s=PATIENCE_S, owner="", hooks=hooks)

        return Client(self.engine)

    async def _serve(self, timeout_s: float) -> None:
        self.served += 1
        if self.hangs:
            self.hangs -= 1
            wait_s = 2 * timeout_s
        else:
            self._free_at = max(self._free_at, self._loop.now) + COST_S
            wait_s = self._free_at - self._loop.now
        await asyncio.sleep(min(wait_s, timeout_s))
        if wait_s > timeout_s:
            raise OutcomeUnknown("no reply")


def run(scenario: Callable[[SlowServer, aio.Client], Awaitable[None]], long_queue: int = 10_000) -> None:
    async def main() -> None:
        server = SlowServer(loop, long_queue)
        async with server.connect() as client:
            await scenario(server, client)

    loop = VirtualLoop()
    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        runner.run(main())
