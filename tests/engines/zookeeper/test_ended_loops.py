"""The connections of event loops that end without closing their client. A stock server allows 60 for each machine."""

import asyncio
from typing import Any

import pytest

import holdfast
from holdfast import aio
from holdfast.lab.servers import eventually
from tests.support.zookeeper_live import LONG, session_of

pytestmark = pytest.mark.live


async def use(client: aio.Client) -> Any:
    """Use a lock and a record, and return the thread of the loop's connection."""
    async with client.lock("other"):
        await client.rate_limit("api", 100, per_s=600).take()
    return session_of(client).client.handler.thread


@pytest.mark.parametrize("is_shared", [True, False])
def test_a_new_loop_closes_the_connections_of_ended_ones(zookeeper_url: str, is_shared: bool) -> None:
    client = aio.connect(zookeeper_url, patience_s=60)
    first = asyncio.run(use(client if is_shared else aio.connect(zookeeper_url, patience_s=60)))
    second = asyncio.run(use(client))
    eventually(lambda: not first.is_alive())
    asyncio.run(client.aclose())
    eventually(lambda: not second.is_alive())


def test_the_connection_of_an_ended_loop_stays_until_its_lease_is_released(zookeeper_url: str) -> None:
    client = aio.connect(f"{zookeeper_url}?{LONG}", patience_s=60)

    async def acquire() -> tuple[aio.Lease, Any]:
        return await client.semaphore("x", 2).acquire(), await use(client)

    lease, thread = asyncio.run(acquire())
    asyncio.run(use(client))
    with holdfast.connect(zookeeper_url, patience_s=60) as other:
        assert other.semaphore("x", 2, 2).try_acquire() is None
    asyncio.run(lease.release())
    asyncio.run(use(client))
    eventually(lambda: not thread.is_alive())
    asyncio.run(client.aclose())
