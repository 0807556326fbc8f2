"""A shop on FastAPI and two uvicorn workers, which sells one item under one lock."""

from __future__ import annotations

import asyncio
import contextlib
import logging
import multiprocessing
import socket
from collections.abc import AsyncIterator, Iterator
from typing import NamedTuple

import fastapi
import redis.asyncio
import uvicorn
from fastapi.responses import JSONResponse

import holdfast

from ..subjects import OF_TASKS
from ..tally import Refused

WORKERS = 2
TIMEOUT_S = 1.0
BACKLOG = 4096
MOST_CONNECTIONS = 15_000


class Shop(NamedTuple):
    """One of `OF_TASKS` on an engine. With ``places``, a semaphore bounds each worker's orders by hand."""

    subject: str
    places: int | None = None
    engine: str = "redis"


class Sale(NamedTuple):
    """Where the lock of an item is, and the Redis that counts its sales."""

    item: str
    lock_url: str
    stock_url: str

    @property
    def key(self) -> str:
        return f"sold:{self.item}"


def application(shop: Shop, sale: Sale) -> fastapi.FastAPI:
    subject = OF_TASKS[shop.subject]
    stock = redis.asyncio.Redis.from_url(sale.stock_url)
    places = asyncio.Semaphore(shop.places) if shop.places else None

    @contextlib.asynccontextmanager
    async def lifespan(app: fastapi.FastAPI) -> AsyncIterator[None]:
        async with stock, subject.connect(sale.lock_url) as app.state.client:
            yield

    app = fastapi.FastAPI(lifespan=lifespan)

    async def sell(name: str) -> None:
        # Two requests, so that a second holder would lose a sale from the count.
        sold = int(await stock.get(sale.key) or 0)
        await stock.set(sale.key, sold + 1)

    @app.post("/orders")
    async def order() -> JSONResponse:
        if places is not None and places.locked():
            return _refusal()
        try:
            if places is None:
                await subject.use(app.state.client, sale.item, TIMEOUT_S, sell)
            else:
                async with places:
                    await subject.use(app.state.client, sale.item, TIMEOUT_S, sell)
        except holdfast.AcquireTimeout, Refused:
            return _refusal()
        except Exception as error:  # uvicorn would close the connection, and the customers' pool would shrink
            return JSONResponse({"error": type(error).__name__}, 500)
        return JSONResponse({"sold": True})

    return app


def _refusal() -> JSONResponse:
    return JSONResponse({"sold": False}, 503, {"Retry-After": "1"})


@contextlib.contextmanager
def opened(shop: Shop, sale: Sale) -> Iterator[list[int]]:
    """Yield the port of each worker. Kill the workers afterwards, because a jammed one would not finish."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([__name__, "holdfast.engines.redis"])
    ports = []
    with contextlib.ExitStack() as stack:
        for _ in range(WORKERS):
            # On a shared port, one worker would accept most of the connections.
            with socket.create_server(("127.0.0.1", 0), backlog=BACKLOG) as listener:
                # asyncio sets this only on sockets whose protocol is given. Without it, each body waits for an ACK.
                listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
                worker = context.Process(target=_serve, args=(shop, sale, listener), daemon=True)
                worker.start()
                ports.append(listener.getsockname()[1])
            stack.callback(worker.join)
            stack.callback(worker.kill)
        yield ports


def _serve(shop: Shop, sale: Sale, listener: socket.socket) -> None:
    logging.disable(logging.WARNING)
    config = uvicorn.Config(application(shop, sale), access_log=False, backlog=BACKLOG, timeout_keep_alive=60)
    uvicorn.Server(config).run([listener])
