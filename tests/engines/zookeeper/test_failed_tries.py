"""A failed ``try_acquire()`` tells the holder, and leaves no znode behind once the lock is free."""

import asyncio
from collections.abc import Callable, Iterator

import pytest

import holdfast
import holdfast.aio
from holdfast.lab.servers import eventually
from holdfast.lab.servers.zookeeper import ZooKeeperServer
from tests.support.zookeeper_live import expire, session_of

pytestmark = pytest.mark.live

type Queues = Callable[[], list[str]]


@pytest.fixture
def queues(zookeeper_session: ZooKeeperServer, zookeeper_url: str) -> Iterator[Queues]:
    """A function that lists the znodes of all queues. A queue's znode stays while it has any child."""
    kazoo = zookeeper_session.client()
    yield lambda: kazoo.get_children(f"{zookeeper_url.removeprefix(zookeeper_session.url)}/holdfast/n:/t")
    kazoo.stop()
    kazoo.close()


@pytest.mark.parametrize("end", ["release", "close", "expiry", "release during a reconnect"])
def test_nothing_is_left_however_the_lock_is_freed(
    zookeeper_session: ZooKeeperServer, zookeeper_url: str, queues: Queues, end: str
) -> None:
    with holdfast.connect(zookeeper_url) as holder, holdfast.connect(zookeeper_url) as latecomer:
        leases = [holder.lock(f"order:{number}").acquire() for number in range(20)]
        assert not any(latecomer.lock(lease.name).try_acquire() for lease in leases)
        assert len(queues()) == 20
        if end == "close":
            session_of(holder).close()
        elif end == "expiry":
            expire(zookeeper_session, holder)
        else:
            if end != "release":
                session_of(latecomer).client.reconnect()
            for lease in leases:
                lease.release()
        eventually(lambda: not queues())


def test_a_sticky_holder_gives_way_to_a_try_and_then_nothing_is_left(zookeeper_url: str, queues: Queues) -> None:
    with holdfast.connect(zookeeper_url) as holder, holdfast.connect(zookeeper_url) as latecomer:
        with holder.lock("x", sticky=True):
            pass
        assert latecomer.lock("x").try_acquire() is None
        eventually(lambda: not queues())


def test_a_holder_learns_of_a_task_that_tried_and_then_nothing_is_left(zookeeper_url: str, queues: Queues) -> None:
    async def main() -> None:
        with holdfast.connect(zookeeper_url) as holder:
            async with holdfast.aio.connect(zookeeper_url) as latecomer:
                with holder.lock("x").acquire() as lease:
                    assert await latecomer.lock("x").try_acquire() is None
                    await asyncio.to_thread(eventually, lambda: lease.wanted)
                await asyncio.to_thread(eventually, lambda: not queues())

    asyncio.run(main())
