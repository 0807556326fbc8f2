"""After Ctrl-C or a cancellation at any call of the runtime, no claim is left behind, and the client still works.

Each scenario first runs without an interrupt, to count its calls. Then it runs once for each call, with an interrupt
there, and again with a second interrupt at each call of the clean-up.
"""

import asyncio
import gc
import time
from collections.abc import Callable
from typing import Any

import pytest

import holdfast
from holdfast.model import Claim, Turnstile
from holdfast.testing.engine import ScriptedEngine
from tests.support.apis import Api, go, held
from tests.support.interrupts import InterruptedAsyncClient, InterruptedClient, Plan

pytestmark = pytest.mark.filterwarnings("ignore:a lease on:ResourceWarning")

LOCK = Turnstile("lock", "x", 1)
OTHER = Claim("other", 1, 600.0)


class Scenario:
    """Something to interrupt, on either API: ``prepare`` before, ``act`` under interrupts, ``finish`` what it gave."""

    keeps = False
    """Whether something is held before it, and after an interrupt as well."""

    async def prepare(self, case: Case) -> None: ...

    async def act(self, case: Case) -> Any:
        raise NotImplementedError

    async def finish(self, case: Case, result: Any) -> None:
        await go(result.release())

    async def after(self, case: Case) -> None:
        """After an interrupt: use the client again."""


class Case:
    """One run of a scenario: an engine and a client of its own."""

    def __init__(self, api: str) -> None:
        self.api = api
        self.plan = Plan()
        self.engine = ScriptedEngine(time.monotonic)
        client = InterruptedClient if api == "sync" else InterruptedAsyncClient
        self.hf: Any = client(self.engine, self.plan)
        self.lease: Any = None
        self.opened: Any = None

    def others_claim(self, comes: bool) -> None:
        request: Any = self.engine.enter(LOCK, OTHER, False) if comes else self.engine.leave(LOCK, OTHER.id, False)
        self.engine.blocking_link().call(request, 1.0)

    async def close(self) -> None:
        await go(self.hf.close() if self.api == "sync" else self.hf.aclose())

    def claims(self) -> list[str]:
        return [
            f"{queue.turnstile.address} {id}" for queue in list(self.engine.queues.values()) for id in [*queue.claims]
        ]

    def others_only(self) -> bool:
        return all(claim.endswith(f" {OTHER.id}") for claim in self.claims())

    async def until(self, condition: Callable[[], object], what: Callable[[], str]) -> None:
        give_up_at = time.monotonic() + 60
        while not condition():
            gc.collect()
            assert time.monotonic() < give_up_at, what()
            await asyncio.sleep(0.002)


class Acquire(Scenario):
    async def act(self, case: Case) -> Any:
        return await go(case.hf.lock("x").acquire())

    async def after(self, case: Case) -> None:
        assert await go(case.hf.lock("x").acquire(timeout_s=20))
        await go(case.hf.lock("x").release())


class AcquireAfterWaiting(Acquire):
    async def prepare(self, case: Case) -> None:
        case.others_claim(comes=True)
        case.plan.meanwhile = lambda: case.others_claim(comes=False)

    async def after(self, case: Case) -> None:
        case.others_claim(comes=False)
        await super().after(case)


class AcquireAdaptively(AcquireAfterWaiting):
    """Interrupted while it asks, between that and the queue, and in the queue."""

    async def act(self, case: Case) -> Any:
        return await go(case.hf.lock("x", strategy=holdfast.Adaptive(spin_s=1.0, most_asks=2)).acquire())


class AcquireInVain(Acquire):
    """It times out, so that giving back is interrupted too."""

    async def prepare(self, case: Case) -> None:
        case.others_claim(comes=True)

    async def act(self, case: Case) -> Any:
        with pytest.raises(TimeoutError):
            await go(case.hf.lock("x").acquire(timeout_s=0.01))
        return None

    async def finish(self, case: Case, result: Any) -> None:
        case.others_claim(comes=False)

    async def after(self, case: Case) -> None:
        case.others_claim(comes=False)
        await super().after(case)


class AcquireWithLostReplies(Acquire):
    async def prepare(self, case: Case) -> None:
        case.engine.unavailable(1, "enter", done=True)

    async def after(self, case: Case) -> None:
        case.engine.available()
        await super().after(case)


class TryAcquire(Acquire):
    async def act(self, case: Case) -> Any:
        return await go(case.hf.lock("x").try_acquire())


class Release(Acquire):
    async def prepare(self, case: Case) -> None:
        case.lease = await go(case.hf.lock("x").acquire())

    async def act(self, case: Case) -> Any:
        await go(case.lease.release())

    async def finish(self, case: Case, result: Any) -> None: ...

    async def after(self, case: Case) -> None:
        await case.until(lambda: not case.claims(), lambda: f"still there: {case.claims()}")
        await super().after(case)


class ReleaseWithLostReplies(Release):
    async def prepare(self, case: Case) -> None:
        await super().prepare(case)
        case.engine.unavailable(1, "leave", done=True)

    async def after(self, case: Case) -> None:
        case.engine.available()
        await super().after(case)


class With(Acquire):
    """The whole block. Its end may be interrupted as well."""

    async def act(self, case: Case) -> Any:
        if case.api == "sync":
            with case.hf.lock("x") as lease:
                assert lease.is_held
        else:
            async with case.hf.lock("x") as lease:
                assert lease.is_held

    async def finish(self, case: Case, result: Any) -> None: ...


class WithBoth(Acquire):
    """The old lock first, then the new one; both free after it, however often it is interrupted."""

    async def act(self, case: Case) -> Any:
        both = (holdfast.Both if case.api == "sync" else holdfast.aio.Both)(case.hf.lock("old"), case.hf.lock("x"))
        async with held(both) as lease:
            assert lease.is_held
            assert len(case.claims()) == 2

    async def finish(self, case: Case, result: Any) -> None: ...


class Sticky(Acquire):
    """What is kept is given back as soon as another wants it, and can be taken again meanwhile."""

    keeps = True

    async def act(self, case: Case) -> Any:
        return await go(case.hf.lock("x", sticky=True).acquire())

    async def finish(self, case: Case, result: Any) -> None:
        await super().finish(case, result)
        del result
        await self.after(case)

    async def after(self, case: Case) -> None:
        lease = await go(case.hf.lock("x", sticky=True).acquire(timeout_s=20))
        assert lease.is_held
        await go(lease.release())
        link, late = case.engine.blocking_link(), OTHER._replace(id="late")
        link.call(case.engine.enter(LOCK, late, False), 1.0)
        await case.until(lambda: case.claims() == ["lock:x late"], lambda: f"still there: {case.claims()}")
        link.call(case.engine.leave(LOCK, late.id, False), 1.0)


class StickyAfterWaiting(Sticky):
    async def prepare(self, case: Case) -> None:
        case.others_claim(comes=True)
        case.plan.meanwhile = lambda: case.others_claim(comes=False)

    async def after(self, case: Case) -> None:
        case.others_claim(comes=False)
        await super().after(case)


class StickyTry(Sticky):
    async def act(self, case: Case) -> Any:
        return await go(case.hf.lock("x", sticky=True).try_acquire())


class StickyRelease(Sticky):
    """Wanted, so that it is given back with a call."""

    async def prepare(self, case: Case) -> None:
        case.lease = await go(case.hf.lock("x", sticky=True).acquire())
        case.others_claim(comes=True)
        await case.until(lambda: case.lease.wanted, lambda: "nobody wants it")
        case.others_claim(comes=False)

    async def act(self, case: Case) -> Any:
        await go(case.lease.release())
        return case.lease


class Open(Scenario):
    keeps = True

    async def prepare(self, case: Case) -> None:
        case.lease = await go(case.hf.lock("x").acquire())

    async def act(self, case: Case) -> Any:
        return await go(case.hf.cell("c").open(case.lease))

    async def finish(self, case: Case, result: Any) -> None:
        await go(result.put(b"value"))
        await go(case.lease.release())

    async def after(self, case: Case) -> None:
        assert case.lease.state == "HELD"
        opened = await go(case.hf.cell("c").open(case.lease))
        await go(opened.put(b"again"))
        assert (await go(case.hf.cell("c").read())).value == b"again"
        await go(case.lease.release())


class Put(Open):
    async def prepare(self, case: Case) -> None:
        await super().prepare(case)
        case.opened = await go(case.hf.cell("c").open(case.lease))

    async def act(self, case: Case) -> Any:
        await go(case.opened.put(b"value"))
        return case.opened


class PutWithLostReplies(Put):
    async def prepare(self, case: Case) -> None:
        await super().prepare(case)
        case.engine.unavailable(1, "put", done=True)

    async def after(self, case: Case) -> None:
        case.engine.available()
        await super().after(case)


class Campaign(Scenario):
    async def act(self, case: Case) -> Any:
        return await go(case.hf.election("e").campaign(b"payload"))

    async def finish(self, case: Case, result: Any) -> None:
        assert (await go(case.hf.election("e").leader())).token == result.token
        await go(result.resign())

    async def after(self, case: Case) -> None:
        await case.until(lambda: not case.claims(), lambda: f"still there: {case.claims()}")
        await self.finish(case, await go(case.hf.election("e").campaign(timeout_s=20)))


class Resign(Campaign):
    async def prepare(self, case: Case) -> None:
        case.lease = await go(case.hf.election("e").campaign())

    async def act(self, case: Case) -> Any:
        await go(case.lease.resign())

    async def finish(self, case: Case, result: Any) -> None:
        if result is not None:
            await super().finish(case, result)


class JoinGroup(Scenario):
    async def act(self, case: Case) -> Any:
        return await go(case.hf.group("g").join(b"payload"))

    async def after(self, case: Case) -> None:
        member = await go(case.hf.group("g").join())
        await case.until(lambda: len(case.claims()) == 1, lambda: f"still there: {case.claims()}")
        await go(member.release())


class JoinPartitions(Scenario):
    async def act(self, case: Case) -> Any:
        return await go(case.hf.partitions("p", 4).join())

    async def finish(self, case: Case, result: Any) -> None:
        await case.until(lambda: len(result.owned) == 4, lambda: f"owned: {result.owned}")
        await go(result.leave())

    async def after(self, case: Case) -> None:
        await case.until(lambda: not case.claims(), lambda: f"still there: {case.claims()}")
        await self.finish(case, await self.act(case))


async def run(api: str, scenario: Scenario, at: frozenset[int]) -> int:
    """Run it interrupted at these points; how many points it passed."""
    case = Case(api)
    try:
        _ = case.hf.session
        await scenario.prepare(case)
        case.plan.arm(at)
        left: BaseException | None = None
        result = None
        try:
            result = await scenario.act(case)
        except (KeyboardInterrupt, asyncio.CancelledError) as interrupt:
            left = interrupt
            for one in (interrupt, *case.plan.raised):  # so that nothing is kept by its frames
                one.__traceback__ = one.__context__ = None
        case.plan.disarm()
        if left is not None:
            assert left in case.plan.raised if api == "sync" else case.plan.raised, "it leaves as it came"
            if api == "aio" and not scenario.keeps:
                assert case.others_only(), f"interrupted at {sorted(at)}: the clean-up was stopped"
            task = asyncio.current_task()
            while api == "aio" and task is not None and task.cancelling():
                task.uncancel()
            await scenario.after(case)
        else:
            assert not case.plan.raised, "an interrupt was swallowed"
            await scenario.finish(case, result)
            del result
        case.plan.raised.clear()
        what = f"interrupted at {sorted(at)}: still there: "
        await case.until(lambda: not case.claims(), lambda: what + str(case.claims()))
        await case.until(lambda: not case.hf.session.claim_states, lambda: what + str(case.hf.session.claim_states))
        await case.until(
            lambda: not case.hf.session.registry.unreleased, lambda: what + str(case.hf.session.registry.unreleased)
        )
        return case.plan.passed
    finally:
        case.plan.disarm()
        await case.close()


SCENARIOS = [
    Acquire,
    AcquireAfterWaiting,
    AcquireAdaptively,
    AcquireInVain,
    AcquireWithLostReplies,
    TryAcquire,
    Release,
    ReleaseWithLostReplies,
    With,
    WithBoth,
    Sticky,
    StickyAfterWaiting,
    StickyTry,
    StickyRelease,
    Open,
    Put,
    PutWithLostReplies,
    Campaign,
    Resign,
    JoinGroup,
    JoinPartitions,
]


@pytest.mark.parametrize("api", ["sync", "aio"])
@pytest.mark.parametrize("scenario", SCENARIOS)
@pytest.mark.parametrize("then", [1, pytest.param(None, marks=pytest.mark.slow)], ids=["next call", "any later call"])
def test_an_interrupt_at_any_call_also_a_second_one_leaves_nothing_behind(
    scenario: type[Scenario], api: str, then: int | None
) -> None:
    async def main() -> None:
        points = await run(api, scenario(), frozenset())
        assert points >= 2
        for first in range(points):
            passed = await run(api, scenario(), frozenset([first]))
            for second in range(first + 1, passed)[:then]:
                await run(api, scenario(), frozenset([first, second]))

    Api(api).run_main(main())
