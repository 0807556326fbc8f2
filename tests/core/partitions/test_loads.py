"""Members of partitions that report loads. In virtual time."""

import dataclasses
import math
import random
from collections.abc import Sequence
from typing import Any

import pytest

from holdfast import Misuse, Unsupported
from tests.support.apis import Api, go
from tests.support.ledger import listed

COUNT = 30


@pytest.fixture(params=["sync", "aio"])
def api(request: pytest.FixtureRequest) -> Api:
    return Api(request.param)


async def joined(hf: Any, members: int) -> list[Any]:
    shares = []
    for _ in range(members):  # one after another, so that they store their reports at different times
        shares.append(await go(hf.other().partitions("p", COUNT).join()))
        await go(hf.clock.advance(2))
    return shares


async def report(hf: Any, shares: Sequence[Any], loads: Sequence[float | None], for_s: float) -> None:
    for share in shares:
        for partition, lease in listed(share).items():
            lease.report_load(loads[partition])
        await go(hf.clock.advance(1))
    await go(hf.clock.advance(for_s))


def totals(shares: Sequence[Any], loads: Sequence[float]) -> list[float]:
    return [sum(loads[partition] for partition in listed(share)) for share in shares]


async def assignment(hf: Any) -> Any:
    return await go(hf.partitions("p", COUNT).assignment())


def test_hot_partitions_are_spread_and_their_loads_outlast_their_owners(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        shares = await joined(hf, 3)
        hot = sorted(listed(shares[0]))[:3]
        loads = [50.0 if partition in hot else 1.0 for partition in range(COUNT)]
        await report(hf, shares, loads, 30)
        assert [len(listed(share).keys() & hot) for share in shares] == [1, 1, 1]
        last = (await assignment(hf)).history[-1]
        assert (last.why, last.what.split(": ")[1]) == ("the load was uneven", "2 of 30 partitions move")
        for share in shares:
            await go(share.leave())
        assert max(totals(await joined(hf, 3), loads)) < 1.25 * sum(loads) / 3
        assert (await assignment(hf)).loads == tuple(loads)

    api.run(scenario)


def test_members_that_read_only_their_own_share_report_loads_too(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        shares = await joined(hf, 10)
        hot = set(listed(shares[-1]))
        await report(hf, shares, [50.0 if partition in hot else 1.0 for partition in range(COUNT)], 40)
        assert max(len(listed(share).keys() & hot) for share in shares) == 1
        assert sorted(partition for share in shares for partition in listed(share)) == list(range(COUNT))

    api.run(scenario)


def test_jitter_a_short_peak_and_a_rise_everywhere_move_nothing(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        shares, chance = await joined(hf, 3), random.Random(1)
        before = await assignment(hf)
        for scale in (1, 1, 10, 10, 1, 1):
            await report(hf, shares, [scale * chance.uniform(8, 12) for _ in range(COUNT)], 10)
        await report(hf, shares[:1], [100] * COUNT, 5)
        assert 100 in (await assignment(hf)).loads
        await report(hf, shares, [10] * COUNT, 30)
        after = await assignment(hf)
        assert (after.places, after.epoch, after.history) == (before.places, before.epoch, before.history)

    api.run(scenario)


def test_forgetting_all_loads_brings_back_equal_numbers(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        shares = await joined(hf, 2)
        await report(hf, shares, [100] + [4] * (COUNT - 1), 30)
        assert min(len(share.owned) for share in shares) < 8
        await report(hf, shares, [None] * COUNT, 30)
        assert ([len(share.owned) for share in shares], (await assignment(hf)).loads) == ([15, 15], ())

    api.run(scenario)


def test_the_report_of_a_former_owner_is_ignored(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        one, _ = await joined(hf, 2)
        lease = one.owned[min(listed(one))]
        await go(lease.decline())
        await go(hf.clock.advance(2))
        lease.report_load(5)
        await go(hf.clock.advance(30))
        assert (await assignment(hf)).loads == ()

    api.run(scenario)


def test_a_load_that_is_no_finite_number_from_zero_is_refused(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        (share,) = await joined(hf, 1)
        for load in (-1, math.nan, math.inf, 1e40, "3"):
            with pytest.raises(Misuse, match="load must be a number from 0"):
                share.owned[0].report_load(load)

    api.run(scenario)


def test_loads_that_do_not_fit_into_a_cell_are_refused(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(hf: Any) -> None:
        (share,) = await joined(hf, 1)
        small = dataclasses.replace(hf.engine.capabilities, max_value_bytes=160)
        with monkeypatch.context() as patch:
            patch.setattr(type(hf.engine), "capabilities", small)
            with pytest.raises(Unsupported, match="at most 15 partitions on the memory engine, but 'p' has 30"):
                share.owned[0].report_load(1)

    api.run(scenario)
