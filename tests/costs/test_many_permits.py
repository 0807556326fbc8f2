"""A thread or task that takes ten times the permits of a semaphore executes ten times as much of holdfast's code."""

import asyncio
import sys
import tomllib
from contextlib import AsyncExitStack, ExitStack, contextmanager
from pathlib import Path

import pytest

import holdfast
from holdfast import aio

RECORD = tomllib.loads(Path(__file__).with_name("growth.toml").read_text())["own_permits"]
SOURCE = str(Path(holdfast.__file__).parent)
TTL_S = 600  # so that no renewal is counted


@contextmanager
def counted_lines(counts):
    """Add to ``counts`` how many lines of holdfast this thread executes in the block."""
    count = 0

    def trace(frame, event, _):
        nonlocal count
        count += event == "line"
        return trace if frame.f_code.co_filename.startswith(SOURCE) else None

    former = sys.gettrace()
    sys.settrace(trace)
    try:
        yield
    finally:
        sys.settrace(former)
    counts.append(count)


def in_thread(url, way, permits, counts):
    with holdfast.connect(url) as hf:
        strategy = holdfast.Poll() if way == "polling" else holdfast.Queue()
        pool = hf.semaphore(f"pool of {permits}", permits, ttl_s=TTL_S, strategy=strategy)
        pool.acquire().release()
        with counted_lines(counts), ExitStack() as stack:
            for _ in range(permits):
                if way == "blocks":
                    stack.enter_context(pool)
                else:
                    lease = pool.acquire()
                    stack.callback(lease.release if way == "leases" else pool.release)


def in_task(url, way, permits, counts):
    async def main():
        async with aio.connect(url) as hf:
            strategy = holdfast.Poll() if way == "polling" else holdfast.Queue()
            pool = hf.semaphore(f"pool of {permits}", permits, ttl_s=TTL_S, strategy=strategy)
            await (await pool.acquire()).release()
            with counted_lines(counts):
                async with AsyncExitStack() as stack:
                    for _ in range(permits):
                        if way == "blocks":
                            await stack.enter_async_context(pool)
                        else:
                            lease = await pool.acquire()
                            stack.push_async_callback(lease.release if way == "leases" else pool.release)

    asyncio.run(main())


@pytest.mark.parametrize("run", [in_thread, in_task])
@pytest.mark.parametrize("way", ["leases", "releases", "blocks", "polling"])
def test_each_permit_costs_the_same_however_many_the_caller_has(redis_url, run, way):
    counts = []
    for permits in RECORD["sizes"]:
        run(redis_url, way, permits, counts)
    usual, tenfold = counts
    assert usual < tenfold <= RECORD["lines"] * usual
