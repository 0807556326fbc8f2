"""A shop on FastAPI: orders with an Idempotency-Key that are sold in batches, a cache, and a leader's job.

Any worker may be paused or killed. No item is then sold twice, and a retried order counts once.

    HOLDFAST_URL=redis://localhost uvicorn --app-dir examples fastapi_service:app --workers 2
    curl -X POST -H 'Idempotency-Key: A-17' localhost:8000/orders/tea
"""

import asyncio
from collections.abc import Sequence
from contextlib import asynccontextmanager
from functools import partial
from typing import Annotated, Literal

from fastapi import Depends, FastAPI, Header, HTTPException
from fastapi.responses import JSONResponse

from holdfast import Change, TransientError, aio
from holdfast.integrations.starlette import client, exception_handlers, lifespan

HF = Annotated[aio.Client, Depends(client)]
type Item = Literal["tea", "coffee"]
type Key = Annotated[str, Header(pattern=r"^[!-~]{1,200}$")]  # a key that cannot be stored would fail its whole batch
STOCK = 100
MAX_WAITERS = 1000  # for each item and worker


async def count_sales(hf: aio.Client, leadership: aio.Leadership):
    report = await hf.cell("report").open(leadership)
    while leadership.is_leader:  # also cancelled at a loss, and at shutdown
        stocks = [await hf.cell(f"stock:{item}").read([]) for item in ("tea", "coffee")]
        await report.put(b"%d" % sum(STOCK - int(stock.value or STOCK) for stock in stocks))
        await asyncio.sleep(1)


@asynccontextmanager
async def serve(app: FastAPI):
    async with lifespan(fail_fast_s=2)(app) as state:  # connects to HOLDFAST_URL
        hf = state["holdfast"]
        async with hf.election("report").running(partial(count_sales, hf)):
            yield state


app = FastAPI(lifespan=serve, exception_handlers=exception_handlers)
# All endpoints are idempotent, so a retry is safe.
app.add_exception_handler(TransientError, lambda *_: JSONResponse({"detail": "retry"}, 503, {"Retry-After": "1"}))


async def sell(lease: aio.Lease, keys: Sequence[str], hf: aio.Client, item: Item) -> list[int | HTTPException]:
    """Sell one unit for each new idempotency key. Return, for each key, the stock that its sale left."""
    stock = await hf.cell(f"stock:{item}").open(lease)
    left = int(stock.value or STOCK)
    sales = {key: int(value) for key, value in (await stock.entries(keys)).items()}  # of earlier batches
    changes = []
    for key in keys:
        if key not in sales and left > 0:  # a key may also appear twice in this batch
            left -= 1
            sales[key] = left
            changes.append(Change(key, b"%d" % left))
    if changes:
        await stock.put(b"%d" % left, changes)  # the stock and the keys, in one atomic, fenced write
    return [sales[key] if key in sales else HTTPException(410, "sold out") for key in keys]


@app.post("/orders/{item}")
async def order(item: Item, idempotency_key: Key, hf: HF):
    orders = hf.batched(f"stock:{item}", timeout_s=5, max_waiters=MAX_WAITERS)
    return {"left": await orders.call(sell, idempotency_key, hf, item)}


async def look_up_price(item: Item) -> int:
    await asyncio.sleep(0.5)  # a slow supplier
    return 100 * len(item)


@app.get("/prices/{item}")
async def price(item: Item, hf: HF):  # a cache: one worker fills it, and the others wait
    once = hf.once(("price", item), keep_s=60, same_arguments=True, timeout_s=5)
    return {"cents": await once.call(look_up_price, item)}


@app.get("/report")
async def report(hf: HF):
    return {"sold": int((await hf.cell("report").read()).value or 0)}
