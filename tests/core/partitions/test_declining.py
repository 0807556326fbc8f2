"""A member declines or releases a partition, or changes its weight. In virtual time."""

from typing import Any

import pytest

from holdfast import LeaseLost, Misuse
from tests.core.partitions.test_membership import COUNT, joined
from tests.support.apis import Api, go
from tests.support.ledger import Ledger, listed


def test_a_partition_that_one_member_cannot_process_goes_to_another_and_stays_there(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        one, two = await joined(hf), await joined(hf.other())
        bad = min(listed(one))
        await go(one.owned[bad].decline(why="a broken message"))
        await go(hf.clock.advance(5))
        assert bad in two.owned
        assert (len(one.owned), len(two.owned)) == (COUNT // 2, COUNT // 2)
        await go(hf.clock.advance(300))
        assert bad in two.owned
        history = (await go(hf.partitions("p", COUNT).assignment())).history
        assert history[-1].why == f"{hf.session.owner} declined partition {bad} (a broken message)"

    api.run(scenario)


def test_a_partition_that_all_decline_is_reported_and_stops_moving(api: Api, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(hf: Any) -> None:
        ledger = Ledger()
        one, two = await joined(hf, **ledger.callbacks("one")), await joined(hf.other(), **ledger.callbacks("two"))
        bad = min(listed(one))
        await go(one.owned[bad].decline(for_s=60))
        await go(hf.clock.advance(5))
        await go(two.owned[bad].decline())
        await go(hf.clock.advance(5))
        ledger.moved()
        told = f"partitions of p have no owner, since every member process has refused them with decline(): {bad} ("
        assert told in caplog.text
        assert len((await go(hf.partitions("p", COUNT).assignment())).declined()[bad]) == 2
        await go(hf.clock.advance(40))
        assert ledger.moved() == set()
        assert len({**listed(one), **listed(two)}) == COUNT - 1
        await go(hf.clock.advance(30))
        assert bad in one.owned, "its time is over"

    api.run(scenario)


def test_a_partition_whose_only_able_member_leaves_is_reported(api: Api, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(hf: Any) -> None:
        one, two = await joined(hf), await joined(hf.other())
        bad = min(listed(one))
        await go(one.owned[bad].decline())
        await go(hf.clock.advance(5))
        assert "no owner" not in caplog.text
        await go(two.leave())
        await go(hf.clock.advance(5))
        assert f"have no owner, since every member process has refused them with decline(): {bad} (" in caplog.text
        assert len(one.owned) == COUNT - 1

    api.run(scenario)


def test_a_member_that_has_less_to_do_takes_more(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        one, two = await joined(hf), await joined(hf.other(), weight=2)
        await go(one.change_weight(4))
        await go(hf.clock.advance(5))
        assert (len(one.owned), len(two.owned)) == (20, 10)
        assert [member.weight for member in await go(hf.partitions("p", COUNT).members())] == [4, 2]
        with pytest.raises(Misuse, match="weight"):
            await go(one.change_weight(0))
        await go(two.leave())
        with pytest.raises(LeaseLost, match="no longer a member"):
            await go(two.change_weight(1))

    api.run(scenario)


def test_a_member_that_was_cut_off_keeps_its_weight_and_what_it_declined(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        ledger = Ledger()
        one, two = await joined(hf, **ledger.callbacks("one")), await joined(hf.other())
        former_id, bad = one.member_id, min(listed(one))
        await go(one.change_weight(4))
        await go(one.owned[bad].decline())
        await go(hf.clock.advance(5))
        hf.engine.unavailable()
        await go(hf.clock.advance(60))
        assert not one.owned
        ledger.events.clear()
        hf.engine.available()
        await go(hf.clock.advance(60))
        assert one.member_id != former_id
        assert (len(one.owned), len(two.owned)) == (24, 6)
        assert ("+", "one", bad) not in ledger.events

    api.run(scenario)


def test_a_partition_whose_lease_is_released_goes_to_another_member(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        one, two = await joined(hf), await joined(hf.other())
        bad = min(listed(one))
        await go(one.owned[bad].release())
        await go(hf.clock.advance(5))
        assert bad in two.owned

    api.run(scenario)


@pytest.mark.parametrize("steps", [("decline", "release"), ("release", "decline")], ids="-".join)
def test_releasing_a_partition_that_is_declined_for_good_does_not_bring_it_back(api: Api, steps: list[str]) -> None:
    async def scenario(hf: Any) -> None:
        one = await joined(hf)
        lease = one.owned[0]
        for step in steps:
            await go(getattr(lease, step)())
        await go(hf.clock.advance(300))
        assert 0 not in one.owned

    api.run(scenario)


def test_declining_for_good_replaces_an_earlier_time(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        one = await joined(hf)
        await go(one.owned[0].decline(for_s=60))
        await go(hf.clock.advance(5))
        await go(hf.partitions("p", COUNT).rebalance())
        await go(hf.clock.advance(5))
        await go(one.owned[0].decline())
        await go(hf.clock.advance(300))
        assert 0 not in one.owned

    api.run(scenario)
