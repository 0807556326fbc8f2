"""A FastAPI application, as a user writes it. Type checkers find no error in it."""

# pyright: strict

import asyncio
from collections.abc import AsyncIterator
from typing import Annotated, assert_type

from fastapi import Depends, FastAPI

from holdfast import aio
from holdfast.integrations.starlette import client, exception_handlers, lifespan

app = FastAPI(lifespan=lifespan("redis://localhost"), exception_handlers=exception_handlers)
HF = Annotated[aio.Client, Depends(client)]
hf = aio.connect()


async def lease_of(number: int, hf: HF) -> AsyncIterator[aio.Lease]:
    async with hf.lock(f"invoice:{number}", timeout_s=5) as lease:
        yield lease


@app.post("/invoices/{number}/charge")
@hf.lock("invoice:{number}")
async def charge(number: int, lease: Annotated[aio.Lease, Depends(lease_of)]) -> int:
    return lease.token + number


@hf.lock("report", on_busy="skip")
async def report(day: int) -> str:
    return str(day)


@hf.semaphore("mail", permits=3)
async def send(text: str) -> int:
    return len(text)


async def main() -> None:
    assert_type(await asyncio.create_task(report(1)), str | None)
    assert_type(await asyncio.create_task(send("hello")), int)
