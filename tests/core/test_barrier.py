"""Barriers, in virtual time. The simulator's workload `barrier` adds faults at random moments."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

import pytest

from holdfast import AcquireTimeout, LeaseLost, Misuse, OutcomeUnknown, Unavailable
from holdfast.core import barrier
from holdfast.core import cell as cells
from holdfast.model import Page
from tests.support.apis import Api, go

TTL_S = 600.0


def on_tasks(scenario: Callable[[Any], Coroutine[Any, Any, None]]) -> Callable[[], None]:
    return lambda: Api("aio").run(scenario)


async def arrive(hf: Any, parties: int, timeout_s: float | None = None, party: str | None = None) -> asyncio.Task[int]:
    """Start a wait, and let it get as far as it can."""
    task = asyncio.create_task(hf.barrier("b", parties, TTL_S).wait(timeout_s, party=party))
    await hf.clock.advance(0)
    return task


async def leave_corpse(hf: Any, parties: int, party: str = "") -> None:
    """Leave a claim at the barrier that nobody renews."""
    session, turnstile = hf.session, barrier.rules(hf.capabilities, "b", parties, TTL_S).turnstile
    claim = session.new_claim_state(turnstile, 0, TTL_S, payload=f"dead {party}".encode()).claim
    await session.call(session.engine.enter(turnstile, claim, False))


class Stall:
    """Holds up the next call of a function of `core.cell`, until `ends` is set."""

    def __init__(self, patch: pytest.MonkeyPatch, function: str, hf: Any) -> None:
        real, self.ends, self._has_begun = getattr(cells, function), asyncio.Event(), False

        async def stalled(session: Any, *args: Any) -> Any:
            if session is hf.session and not self._has_begun:
                self._has_begun = True
                await self.ends.wait()
            return await real(session, *args)

        patch.setattr(cells, function, stalled)


async def evict_all(hf: Any, turnstile: Any) -> None:
    session = hf.session
    for claim in (await session.call(session.engine.look(turnstile))).claims:
        await session.call(session.engine.leave(turnstile, claim.id, True))


@on_tasks
async def test_parties_beyond_the_number_wait_for_the_next_round(hf: Any) -> None:
    waits = [asyncio.create_task(hf.other().barrier("b", 3).wait()) for _ in range(7)]
    await hf.clock.advance(10)
    assert sorted(wait.result() for wait in waits if wait.done()) == [1, 1, 1, 2, 2, 2]
    assert await asyncio.gather(await arrive(hf, 3), await arrive(hf, 3)) == [3, 3]
    await asyncio.gather(*waits)
    assert await hf.barrier("b", 3).drop()
    assert await hf.session.call(hf.session.engine.page("")) == Page(())


@on_tasks
async def test_a_party_that_timed_out_or_was_cancelled_does_not_count(hf: Any) -> None:
    first, cancelled = await arrive(hf, 3, 50, "web-1"), await arrive(hf, 3, None, "web-2")
    await hf.clock.advance(60)
    with pytest.raises(AcquireTimeout, match="2 of 3 were still there: 'web-1, web-2'"):
        await first
    cancelled.cancel()
    await asyncio.wait([cancelled])
    with pytest.raises(AcquireTimeout, match="1 of 3"):
        await hf.barrier("b", 3).wait(0)


@on_tasks
async def test_a_dead_party_stops_counting_when_its_lease_ends(hf: Any) -> None:
    await leave_corpse(hf, 2)
    await hf.clock.advance(TTL_S + 1)
    with pytest.raises(AcquireTimeout):
        await hf.barrier("b", 2).wait(0)


@on_tasks
async def test_a_restarted_party_counts_once_and_its_corpse_is_not_in_the_next_round(hf: Any) -> None:
    await leave_corpse(hf, 2, "a")
    restarted = await arrive(hf, 2, party="a")
    assert not restarted.done()
    assert [await hf.barrier("b", 2).wait(0, party="b"), await restarted] == [1, 1]
    with pytest.raises(AcquireTimeout):
        await hf.barrier("b", 2).wait(0, party="b")


@pytest.mark.parametrize(("is_evicted", "rounds"), [(False, 5), (True, 1), (True, 5)])
def test_a_slow_party_learns_of_its_round_or_is_told_that_it_is_forgotten(
    is_evicted: bool, rounds: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(barrier, "REMEMBERED", 1)

    async def scenario(hf: Any) -> None:
        slow = await arrive(other := hf.other(), 2)
        stall = Stall(monkeypatch, "read", other)
        assert await hf.barrier("b", 2).wait() == 1
        rules = barrier.rules(hf.capabilities, "b", 2, None)
        if is_evicted:
            await evict_all(hf, rules.turnstile)
        for _ in range(rounds):
            await asyncio.gather(await arrive(hf, 2), await arrive(hf, 2))
        assert len((await rules.record.read(hf.session))["passed"]) == 4 + (not is_evicted), "the record is bounded"
        stall.ends.set()
        if is_evicted and rounds > 1:
            with pytest.raises(LeaseLost, match="too many rounds"):
                await slow
        else:
            assert await slow == 1

    Api("aio").run(scenario)


@pytest.mark.parametrize("opener", ["writes", "is_evicted", "hangs"])
def test_a_timeout_while_the_round_opens_agrees_with_the_others(opener: str, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(hf: Any) -> None:
        stall = Stall(monkeypatch, "put", other := hf.other())
        hurried = await arrive(hf, 2, 1000)
        blind = Stall(monkeypatch, "read", hf)  # so that the other party is the one that opens
        opening = await arrive(other, 2, 2000)
        blind.ends.set()
        monkeypatch.setattr(barrier, "OPENING_S", 100.0)
        hf.session.patience_s = 200.0
        await hf.clock.advance(1050)
        if opener == "hangs":
            await hf.clock.advance(300)
        elif opener == "is_evicted":
            await evict_all(hf, barrier.rules(hf.capabilities, "b", 2, None).record.lock)
            await hf.clock.advance(1)
        stall.ends.set()
        await hf.clock.advance(1000)
        found = [type(task.exception() or task.result()) for task in (hurried, opening)]
        expected = {"writes": [int, int], "is_evicted": [AcquireTimeout] * 2, "hangs": [OutcomeUnknown, int]}
        assert found == expected[opener]

    Api("aio").run(scenario)


@on_tasks
async def test_a_party_waits_through_an_outage_but_does_not_begin_in_one(hf: Any) -> None:
    waiting = asyncio.create_task(hf.barrier("b", 2, ttl_s=5).wait())
    await hf.clock.advance(0)
    with hf.engine.unavailable():
        late = await arrive(hf.other(), 2)
        await hf.clock.advance(20)
    with pytest.raises(Unavailable):
        await late
    await hf.clock.advance(20)
    assert [await hf.barrier("b", 2).wait(), await waiting] == [1, 1]


@on_tasks
async def test_another_number_of_parties_is_refused_and_closing_ends_a_wait(hf: Any) -> None:
    waiting = await arrive(other := hf.other(), 3)
    with pytest.raises(Misuse, match="parties"):
        await hf.barrier("b", 2).wait()
    await other.aclose()
    with pytest.raises(Misuse, match="closed"):
        await waiting


def test_wrong_arguments_are_refused(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        for make in (hf.barrier, hf.latch, hf.worker_id):
            for name, number in (("x", 0), ("x", True), ("x", 2.0), ("x", 100_000), ("", 1), (None, 1)):
                with pytest.raises(Misuse, match="must be"):
                    await go(make(name, number))
            with pytest.raises(Misuse, match="ttl_s"):
                await go(make("x", 1, ttl_s=0))
        with pytest.raises(Misuse, match="a party must be text"):
            await go(hf.barrier("x", 1).wait(party=7))
        with pytest.raises(Misuse, match="timeout_s"):
            await go(hf.barrier("x", 1).wait(-1))

    api.run(scenario)


def test_a_drop_waits_until_a_slow_party_has_learned_of_its_round(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(hf: Any) -> None:
        slow = await arrive(other := hf.other(), 2)
        stall = Stall(monkeypatch, "read", other)
        assert await hf.barrier("b", 2).wait() == 1
        dropping = asyncio.create_task(hf.barrier("b", 2).drop())
        await hf.clock.advance(30)
        stall.ends.set()
        await hf.clock.advance(1)
        assert (slow.result(), dropping.result()) == (1, True)
        assert not await hf.barrier("b", 2).drop()
        assert (await hf.cell("rounds:b").read()).version == 0

    Api("aio").run(scenario)


@on_tasks
async def test_a_party_whose_round_is_not_full_waits_on_through_a_drop(hf: Any) -> None:
    waiting = await arrive(hf.other(), 2)
    await hf.barrier("b", 2).drop()
    assert [await hf.barrier("b", 2).wait(), await waiting] == [1, 1]
