"""Checkpoints that one owner of a partition leaves to the next. In virtual time."""

from typing import Any

import pytest

from holdfast import LeaseLost, StaleToken
from tests.core.partitions.test_membership import joined
from tests.support.apis import Api, go


def test_a_checkpoint_is_found_by_the_next_owner_and_refused_to_the_last(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        first = await joined(hf)
        lease = first.owned[7]
        assert lease.partition == 7
        assert await go(lease.load()) is None
        await go(lease.save(b"41"))
        await go(lease.save(b"42"))
        await go(first.leave())
        second = await joined(hf.other())
        assert await go(second.owned[7].load()) == b"42"
        with pytest.raises(StaleToken):
            await go(lease.save(b"43"))
        assert await go(second.owned[7].load()) == b"42"
        assert (await go(hf.cell("partition:p/7").read())).value == b"42"

    api.run(scenario)


def test_a_partition_lost_before_its_first_use_cannot_be_opened(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        cut = hf.other()
        lease = (await joined(cut)).owned[0]
        cut.session.abandon("it was paused")
        await go(hf.clock.advance(60))
        second = await joined(hf)
        await go(second.owned[0].save(b"1"))
        with pytest.raises(LeaseLost):
            await go(lease.save(b"0"))
        assert await go(second.owned[0].load()) == b"1"

    api.run(scenario)
