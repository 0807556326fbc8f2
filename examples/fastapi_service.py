"""A shop on FastAPI: stock under a lock, orders with an Idempotency-Key, a cache, and a leader's job.

Any worker may be paused or killed. No item is then sold twice, and a retried order counts once.

    HOLDFAST_URL=redis://localhost uvicorn --app-dir examples fastapi_service:app --workers 2
    curl -X POST -H 'Idempotency-Key: A-17' localhost:8000/orders/tea
"""

import asyncio
from contextlib import asynccontextmanager
from functools import partial
from typing import Annotated, Literal

from fastapi import Depends, FastAPI, Header, HTTPException
from fastapi.responses import JSONResponse

from holdfast import Change, TransientError, aio
from holdfast.integrations.starlette import client, exception_handlers, lifespan

HF = Annotated[aio.Client, Depends(client)]
Item = Literal["tea", "coffee"]
Key = Annotated[str, Header(min_length=1, max_length=200)]  # other keys get a 422
STOCK = 100
MAX_WAITERS = 200  # for each item and worker, at 400 orders a second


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


async def sell(hf: aio.Client, item: Item, key: str) -> int:
    async with hf.lock(f"stock:{item}", timeout_s=5, max_waiters=MAX_WAITERS) as lease:
        stock = await hf.cell(f"stock:{item}").open(lease)
        if sale := (await stock.entries([key])).get(key):  # a worker died before `once` recorded this
            return int(sale)
        left = int(stock.value or STOCK) - 1
        if left < 0:
            raise HTTPException(410, "sold out")
        await stock.put(b"%d" % left, [Change(key, b"%d" % left)])  # one atomic, fenced write
        return left


@app.post("/orders/{item}")
async def order(item: Item, idempotency_key: Key, hf: HF):
    once = hf.once(("order", idempotency_key), same_arguments=["item"], timeout_s=5)
    return {"left": await once.call(sell, hf, item, idempotency_key)}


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
