"""The record of changes to the assignment of partitions. In virtual time."""

import re
from typing import Any

from holdfast.core.partitions.membership import member_info
from holdfast.core.partitions.observer import PartitionObserver
from holdfast.model import ClaimView, Snapshot, Turnstile
from tests.core.partitions.test_membership import COUNT, joined
from tests.support.apis import Api, go
from tests.support.scripted import Box, Runtime


def test_each_change_says_what_was_noticed_who_acted_and_when_all_had_arrived(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        await joined(hf)
        dies = hf.other()
        await joined(dies, name="w")
        dies.session.abandon("it died")
        await go(hf.clock.advance(60))
        came, left = (await go(hf.partitions("p", COUNT).assignment())).history[-2:]
        assert came.what == "assignment 2: 15 of 30 partitions move"
        assert re.fullmatch(r"w \(\S+\) joined", came.why)
        assert left.what == "assignment 3: 15 of 30 partitions move"
        assert re.fullmatch(r"w \(\S+\) was lost: its lease expired", left.why)
        assert [step.what for step in left.steps] == ["noticed", "assigned", "every partition is with its owner"]

    api.run(scenario)


def test_a_member_that_left_is_not_said_to_be_lost_however_long_it_was_there(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        await joined(hf)
        goes = await joined(hf.other(), name="w")
        await go(hf.clock.advance(40))
        await go(goes.leave())
        await go(hf.clock.advance(5))
        left = (await go(hf.partitions("p", COUNT).assignment())).history[-1]
        assert re.fullmatch(r"w \(\S+\) (left|stopped before its lease expired)", left.why)

    api.run(scenario)


def test_while_one_is_waited_for_nothing_is_assigned_or_recorded(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        await joined(hf)
        goes = await joined(hf.other(), name="w", grace_s=60)
        await go(goes.leave())
        await go(hf.clock.advance(40))
        history = (await go(hf.partitions("p", COUNT).assignment())).history
        assert [change.what.partition(":")[0] for change in history] == [f"assignment {n}" for n in (1, 2, 3)]
        assert history[-1].why.endswith(" and may be back")
        assert history[-1].steps[-1].what == "assigned", "the reserved partitions are with nobody"

    api.run(scenario)


def test_a_member_forgets_those_that_left_once_they_are_in_no_assignment() -> None:
    """However many come and go while others make the assignments."""
    runtime = Runtime()
    observer = PartitionObserver(runtime.session, Turnstile("partitions", "p", 4, announces=True), Box())
    for number in range(5):
        payload = member_info(f"w{number}", 1, "", 0, b"").dump()
        leaves = ClaimView(f"id{number}", number, 1, True, "host:1", payload, 1.0, 15.0)  # by its weight
        observer._store_members(Snapshot("partitions", "p", 4, (leaves,)), asked_at=0.0)
    assert observer._retired == {"w4"}
    runtime.close()
