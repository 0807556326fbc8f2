"""The asyncio API on trio, and under anyio on both."""

from collections.abc import Awaitable, Callable

import anyio
import anyio.lowlevel
import pytest
import trio

from holdfast import LeaseLost, aio
from holdfast.model import Turnstile

pytestmark = pytest.mark.live

LOCK = Turnstile("lock", "x", 1)
type Scenario = Callable[[aio.Client, aio.Client], Awaitable[None]]


@pytest.fixture(params=["trio", "asyncio"])
def play(request: pytest.FixtureRequest, url: str) -> Callable[[Scenario], None]:
    """Runs a scenario with two clients on one engine. Nothing of theirs may be left after it: in one of three runs, as
    clients that close do not wait for an engine that is too busy to answer."""

    async def is_in_use(hf: aio.Client, start: str = "") -> bool:
        page = await hf.session.call(hf.session.engine.page("", start))
        return bool(page.found or (page.next and await is_in_use(hf, page.next)))

    async def main(scenario: Scenario) -> bool:
        with anyio.fail_after(120):
            async with aio.connect(url) as hf, aio.connect(url) as other:
                await scenario(hf, other)
            async with aio.connect(url) as later:
                left = await is_in_use(later)
                while await is_in_use(later):  # noqa: ASYNC110
                    await anyio.sleep(0.05)
                return not left

    def play(scenario: Scenario) -> None:
        assert any(anyio.run(main, scenario, backend=request.param) for _ in range(3))

    return play


async def shown(hf: aio.Client, waiting: int) -> None:
    """Until so many wait for the lock."""
    while len((await hf.session.call(hf.session.engine.look(LOCK))).waiting) != waiting:  # noqa: ASYNC110
        await anyio.sleep(0.01)


def test_a_lock_is_handed_over_and_who_gives_up_leaves_the_queue(play: Callable[[Scenario], None]) -> None:
    async def scenario(hf: aio.Client, other: aio.Client) -> None:
        tokens: list[int] = []

        async def take(*, task_status: anyio.abc.TaskStatus[anyio.CancelScope] = anyio.TASK_STATUS_IGNORED) -> None:
            with anyio.CancelScope() as scope:
                task_status.started(scope)
                async with other.lock("x") as lease:
                    tokens.append(lease.token)

        async with anyio.create_task_group() as tasks, hf.lock("x") as lease:
            gives_up = await tasks.start(take)
            await shown(hf, waiting=1)
            gives_up.cancel()
            await shown(hf, waiting=0)
            await tasks.start(take)
            await shown(hf, waiting=1)
            tokens.append(lease.token)
        assert len(tokens) == 2
        assert tokens[0] < tokens[1]

    play(scenario)


def test_a_body_that_is_cancelled_gives_its_lock_back(play: Callable[[Scenario], None]) -> None:
    async def scenario(hf: aio.Client, other: aio.Client) -> None:
        with anyio.CancelScope() as scope:
            async with hf.lock("x"):
                scope.cancel()
                await anyio.sleep(60)
        assert scope.cancelled_caught
        async with other.lock("x", timeout_s=0):
            pass

    play(scenario)


def test_a_lost_lease_cancels_the_body_and_nothing_else(play: Callable[[Scenario], None]) -> None:
    async def scenario(hf: aio.Client, other: aio.Client) -> None:
        with anyio.CancelScope() as outside:
            with pytest.raises(LeaseLost):  # noqa: PT012
                async with hf.lock("x", ttl_s=0.6) as lease:
                    claim = lease._claim_state.claim.id  # pyright: ignore[reportPrivateUsage]
                    await other.session.call(other.session.engine.leave(LOCK, claim, False))
                    await anyio.sleep(60)
            await anyio.lowlevel.checkpoint()
        assert not outside.cancelled_caught

    play(scenario)


@pytest.mark.quick_on("redis")
def test_cells_groups_elections_and_partitions_work(play: Callable[[Scenario], None]) -> None:
    async def scenario(hf: aio.Client, other: aio.Client) -> None:
        async with hf.lock("x") as lease:
            await (await hf.cell("x").open(lease)).put(b"kept")
        snapshot = await other.cell("x").read()
        assert snapshot.value == b"kept"
        async with await hf.group("workers").join(b"a"), await other.group("workers").join(b"b"):
            assert [member.payload for member in await hf.group("workers").members()] == [b"a", b"b"]
        async with await hf.election("boss").campaign(b"me") as leadership:
            await leadership.update(b"still me")
            leader = await other.election("boss").leader()
            assert leader is not None
            assert leader.payload == b"still me"
        share = await hf.partitions("jobs", 4).join()
        while len(share.owned) < 4:
            await share.wait_change()
        await share.leave()

    play(scenario)


def test_a_client_serves_one_run_after_another_and_leaves_nothing_open(url: str) -> None:
    hf = aio.connect(url)

    async def take() -> int:
        lease = await hf.lock("x", timeout_s=60, ttl_s=1).acquire()
        return lease.token

    assert trio.run(take) < trio.run(take)


def test_on_trio_a_client_may_be_closed_in_a_cancelled_scope(url: str) -> None:
    async def leaves_nothing(name: str) -> bool:
        with trio.CancelScope() as scope:
            async with aio.connect(url) as hf:
                await hf.lock(name).acquire()
                scope.cancel()
                await trio.sleep_forever()
        async with aio.connect(url) as other:
            return await other.lock(name).try_acquire() is not None

    assert any(trio.run(leaves_nothing, name) for name in "abc")  # an engine may be too busy to answer in time
