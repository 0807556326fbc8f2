"""A shop on FastAPI and two uvicorn workers, which sells one item under one lock."""

import asyncio
import contextlib
import logging
import multiprocessing
import socket
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator
from contextlib import AbstractAsyncContextManager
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

type Buy = Callable[[], Awaitable[None]]
"""Buys one item, or raises `Refused` or `holdfast.AcquireTimeout`."""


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


@contextlib.asynccontextmanager
async def _selling(shop: Shop, sale: Sale) -> AsyncIterator[Buy]:
    subject = OF_TASKS[shop.subject]
    places = asyncio.Semaphore(shop.places) if shop.places else None

    async def sell(name: str) -> None:
        # Two requests, so that a second holder would lose a sale from the count.
        sold = int(await stock.get(sale.key) or 0)
        await stock.set(sale.key, sold + 1)

    async def buy() -> None:
        if places is None:
            await subject.use(client, sale.item, TIMEOUT_S, sell)
        elif places.locked():
            raise Refused
        else:
            async with places:
                await subject.use(client, sale.item, TIMEOUT_S, sell)

    async with redis.asyncio.Redis.from_url(sale.stock_url) as stock, subject.connect(sale.lock_url) as client:
        yield buy


def application(selling: AbstractAsyncContextManager[Buy]) -> fastapi.FastAPI:
    @contextlib.asynccontextmanager
    async def lifespan(app: fastapi.FastAPI) -> AsyncIterator[None]:
        async with selling as app.state.buy:
            yield

    app = fastapi.FastAPI(lifespan=lifespan)

    @app.post("/orders")
    async def order() -> JSONResponse:
        try:
            await app.state.buy()
        except holdfast.AcquireTimeout, Refused:
            return JSONResponse({"sold": False}, 503, {"Retry-After": "1"})
        except Exception as error:  # uvicorn would close the connection, and the customers' pool would shrink
            return JSONResponse({"error": type(error).__name__}, 500)
        return JSONResponse({"sold": True})

    return app


def listen() -> socket.socket:
    """Return the listening socket of one worker. On a shared port, one worker would accept most connections."""
    listener = socket.create_server(("127.0.0.1", 0), backlog=BACKLOG)
    # asyncio sets this only on sockets whose protocol is given. Without it, each body waits for an ACK.
    listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
    return listener


def serve(selling: AbstractAsyncContextManager[Buy], listener: socket.socket) -> None:
    """Answer orders until the process is killed."""
    logging.disable(logging.WARNING)
    config = uvicorn.Config(application(selling), access_log=False, backlog=BACKLOG, timeout_keep_alive=60)
    uvicorn.Server(config).run([listener])


@contextlib.contextmanager
def opened(shop: Shop, sale: Sale) -> Iterator[list[int]]:
    """Yield the port of each worker. Kill the workers afterwards, because a jammed one would not finish."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([__name__, "holdfast.engines.redis"])
    ports = []
    with contextlib.ExitStack() as stack:
        for _ in range(WORKERS):
            with listen() as listener:
                worker = context.Process(target=_work, args=(shop, sale, listener), daemon=True)
                worker.start()
                ports.append(listener.getsockname()[1])
            stack.callback(worker.join)
            stack.callback(worker.kill)
        yield ports


def _work(shop: Shop, sale: Sale, listener: socket.socket) -> None:
    serve(_selling(shop, sale), listener)
