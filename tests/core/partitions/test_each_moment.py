"""The application is told to stop working on a partition, whatever takes it away, and at whichever moment."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any

import pytest

from tests.support.apis import Api

COUNT = 2
MOVING = 1
"""The partition that a second member takes from the first."""


class Application:
    """A member that records what it is told of one partition. It stays in the handler ``stalls_in`` until it may go."""

    def __init__(self, hf: Any, stalls_in: str | None) -> None:
        self.hf = hf
        self.told: list[str] = []
        self.may_go_on = asyncio.Event()
        self.tasks: list[asyncio.Task[Any]] = []
        self.share: Any = None
        self._stalls_in = stalls_in

    async def join_with_callbacks(self) -> None:
        async def on_assigned(partition: int, lease: object) -> None:
            await self._handle("ASSIGNED", partition)

        async def on_revoked(partition: int) -> None:
            await self._handle("REVOKED", partition)

        self.share = await self.hf.partitions("p", COUNT).join(on_assigned=on_assigned, on_revoked=on_revoked)

    async def join_with_events(self) -> None:
        async def read_events() -> None:
            async for event in self.share.events():
                await self._handle(event.kind, event.partition)

        self.share = await self.hf.partitions("p", COUNT).join()
        self.tasks.append(asyncio.create_task(read_events()))

    async def _handle(self, kind: str, partition: int) -> None:
        if partition == MOVING:
            self.told.append(kind)
            if kind == self._stalls_in:
                await self.may_go_on.wait()
            self.told.append("done")


async def another_member_joins(application: Application) -> None:
    await application.hf.other().partitions("p", COUNT).join()


async def another_member_joins_and_leaves(application: Application) -> None:
    other = await application.hf.other().partitions("p", COUNT).join()
    await application.hf.clock.advance(5)
    await other.leave()


async def the_lease_is_lost(application: Application) -> None:
    application.share.owned[MOVING].lose()


async def the_member_leaves(application: Application) -> None:
    application.tasks.append(asyncio.create_task(application.share.leave()))


@pytest.mark.parametrize("join", [Application.join_with_callbacks, Application.join_with_events])
@pytest.mark.parametrize("stalls_in", ["ASSIGNED", None, "REVOKED"])
@pytest.mark.parametrize(
    "cause", [another_member_joins, another_member_joins_and_leaves, the_lease_is_lost, the_member_leaves]
)
def test_a_partition_is_revoked_once_and_after_its_assignment_was_handled(
    cause: Callable[[Application], Awaitable[None]],
    stalls_in: str | None,
    join: Callable[[Application], Awaitable[None]],
) -> None:
    async def scenario(hf: Any) -> None:
        application = Application(hf, stalls_in)
        await join(application)
        await hf.clock.advance(1)
        lease = application.share.owned[MOVING]
        await cause(application)
        await hf.clock.advance(5)
        if stalls_in is not None:
            assert application.told[-1] == stalls_in
            assert lease.state == "HELD" or cause is the_lease_is_lost, "it is handed over only after the handler"
        application.may_go_on.set()
        await hf.clock.advance(1)
        assert application.told[:4] == ["ASSIGNED", "done", "REVOKED", "done"]
        assert lease.state in ("LOST", "RELEASED")
        await hf.clock.advance(60)
        is_back = cause in (another_member_joins_and_leaves, the_lease_is_lost)
        assert application.told[4:] == (["ASSIGNED", "done"] if is_back else [])
        await application.share.leave()
        await asyncio.gather(*application.tasks)

    Api("aio").run(scenario)
