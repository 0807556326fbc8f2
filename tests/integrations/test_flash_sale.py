"""The manual's advice for traffic spikes keeps a shop selling, although its buyers' requests saturate the processor.

The shop runs in virtual time. A request moves the clock forward without yielding, as work on the processor does.
"""

import asyncio
import random
from dataclasses import dataclass, field
from typing import Any

import pytest
from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import Response
from starlette.routing import Route

from holdfast import TooManyWaiters, aio
from holdfast._runtime.asyncio_tasks import AsyncioRuntime
from holdfast.core.session import Session
from holdfast.engines.memory import MemoryEngine
from holdfast.integrations.starlette import exception_handlers
from tests.support.slow_server import VirtualLoop

STATEMENTS = 7
STATEMENT_S = 0.001
TIMEOUT_S = 2


async def refuse_for_one_second(request: Request, error: Exception) -> Response:
    return Response(status_code=503, headers={"Retry-After": "1"})


FIXED_DELAY = {**exception_handlers, TooManyWaiters: refuse_for_one_second}


@dataclass
class Sale:
    """Buyers arrive within one second. Each obeys ``Retry-After``, and comes back until it has bought an item."""

    lock_options: dict[str, Any]
    handlers: dict[Any, Any] = field(default_factory=lambda: exception_handlers)
    buyers: int = 600
    request_s: float = 0.003
    """The processor time that the framework spends on any request."""
    items: int = 1

    def sold_within(self, duration_s: float) -> int:
        with asyncio.Runner(loop_factory=VirtualLoop) as runner:
            return runner.run(self._run(duration_s))

    async def _run(self, duration_s: float) -> int:
        loop = asyncio.get_running_loop()
        engine = MemoryEngine(loop.time, lambda: loop.time() * 1e6)

        class Client(aio.Client):
            def _new_session(self) -> Session:
                return Session(engine, AsyncioRuntime(engine.async_link(), loop.time), patience_s=5, owner="", hooks=())

        async def order(request: Request) -> Response:
            loop.now += self.request_s
            async with hf.lock(request.path_params["item"], timeout_s=TIMEOUT_S, **self.lock_options):
                for _ in range(STATEMENTS):  # each reply waits behind all requests that came meanwhile
                    await asyncio.sleep(STATEMENT_S)
            return Response()

        app = Starlette(routes=[Route("/{item}", order)], exception_handlers=self.handlers)
        async with Client(engine) as hf:
            buyers = [
                asyncio.create_task(buy(app, f"/{number % self.items}", random.Random(number)))
                for number in range(self.buyers)
            ]
            served, waiting = await asyncio.wait(buyers, timeout=duration_s)
            for buyer in waiting:
                buyer.cancel()
            await asyncio.gather(*waiting, return_exceptions=True)
        return len([buyer.result() for buyer in served])


async def buy(app: Starlette, path: str, chance: random.Random) -> None:
    await asyncio.sleep(chance.random())
    while (response := await get(app, path))["status"] != 200:
        delay_s = int(dict(response["headers"])[b"retry-after"])
        await asyncio.sleep(delay_s * chance.uniform(1, 1.3))


async def get(app: Starlette, path: str) -> dict[str, Any]:
    """Send one request, and return the response's status and headers."""
    messages = []

    async def send(message: dict[str, Any]) -> None:
        messages.append(message)

    await app({"type": "http", "method": "GET", "path": path, "headers": []}, None, send)
    return messages[0]


def test_refused_buyers_that_return_after_one_second_starve_the_holder():
    assert Sale({"max_waiters": 20}, FIXED_DELAY).sold_within(30) < 30


@pytest.mark.parametrize(
    "sale",
    [
        pytest.param(Sale({"max_waiters": 20}), id="a tight bound"),
        pytest.param(Sale({"max_waiters": 1}), id="a line that is often empty"),
        pytest.param(Sale({"max_waiters": 20, "sticky": True}), id="a sticky lock"),
        pytest.param(Sale({"max_waiters": 5}, items=10), id="ten items"),
    ],
)
def test_the_shop_sells_out_if_refused_buyers_return_when_they_are_told(sale):
    assert sale.sold_within(30) == sale.buyers


def test_the_shop_recovers_even_if_a_hundred_requests_a_second_saturate_it():
    sale = Sale({"max_waiters": 20}, request_s=0.01)
    assert sale.sold_within(10) > 30  # the first requests alone take 6 s
    assert sale.sold_within(40) == sale.buyers


def test_the_manuals_bound_costs_few_sales_in_a_rush_that_needs_no_bound():
    acquisitions_per_s = 1 / (STATEMENTS * STATEMENT_S)
    advised = int(acquisitions_per_s * TIMEOUT_S / 2)
    sold = Sale({"max_waiters": advised}).sold_within(10)
    assert sold > 0.8 * Sale({}).sold_within(10)
    assert sold > 1.1 * Sale({"max_waiters": advised // 5}).sold_within(10)
