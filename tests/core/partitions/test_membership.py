"""Members of partitions: names, weights, grace periods and outages. In virtual time."""

import asyncio
import math
import re
from typing import Any

import pytest

from holdfast import Misuse
from holdfast.core.session import Session
from holdfast.model import Snapshot
from tests.support.apis import Api, go
from tests.support.ledger import Ledger, listed

COUNT = 30


async def joined(hf: Any, count: int = COUNT, **options: Any) -> Any:
    share = await go(hf.partitions("p", count).join(**options))
    await go(hf.clock.advance(5))
    return share


def test_a_weight_is_a_share(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        one = await joined(hf)
        two = await joined(hf.other(), weight=2)
        assert (len(one.owned), len(two.owned)) == (10, 20)

    api.run(scenario)


def test_a_member_that_comes_back_within_its_grace_finds_its_partitions_unmoved(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        ledger = Ledger()
        stays = await joined(hf, **ledger.callbacks("stays"))
        goes = await joined(hf.other(), name="w", grace_s=60)
        its = set(listed(goes))
        await go(goes.leave())
        await go(hf.clock.advance(30))
        ledger.moved()
        assert not its & set(listed(stays))
        back = await joined(hf.other(), name="w", grace_s=60)
        assert set(listed(back)) == its
        assert ledger.moved() == set()

    api.run(scenario)


def test_a_member_that_leaves_during_a_look_takes_no_partition_of_an_absent_member(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def scenario(hf: Any) -> None:
        stays = await joined(hf.other())
        goes = await joined(hf.other(), name="w", grace_s=60)
        ledger = Ledger()
        leaves = await joined(hf, **ledger.callbacks("leaves"))
        await go(goes.leave())
        await go(hf.clock.advance(10))
        owned, share = set(listed(leaves)), leaves._share
        assert len(owned | set(listed(stays))) < COUNT
        look = share._assigner.look

        async def look_meanwhile() -> None:
            share._stopping = True  # as another thread does that calls leave()
            await look()

        monkeypatch.setattr(share._assigner, "look", look_meanwhile)
        ledger.moved()
        await go(hf.clock.advance(10))
        assert ledger.moved() == owned

    api.run(scenario)


@pytest.mark.parametrize("notices_pause", [True, False])
def test_a_member_that_comes_back_while_a_listing_is_late_keeps_its_partitions(
    monkeypatch: pytest.MonkeyPatch, notices_pause: bool
) -> None:
    call = Session.call

    async def scenario(hf: Any) -> None:
        stays = await joined(hf)
        goes = await joined(hf.other(), name="w", grace_s=60)
        reserved = set(listed(goes))
        await goes.leave()
        await hf.clock.advance(50)

        async def call_and_read_late(session: Session, request: Any, *args: Any, **options: Any) -> Any:
            reply = await call(session, request, *args, **options)
            if isinstance(reply, Snapshot):
                monkeypatch.setattr(Session, "call", call)
                await session.runtime.sleep(20)
            return reply

        monkeypatch.setattr(Session, "call", call_and_read_late)
        assigner = stays._share._assigner
        assigner._listed_at -= 1  # so that it lists the members, even if it has just done so
        if not notices_pause:  # as if the pause came just after this check
            monkeypatch.setattr(assigner, "_has_a_grace_ended_since_listing", lambda: False)
        assigning = asyncio.ensure_future(assigner.change(lambda assignment: assignment, "a test"))
        await hf.clock.advance(1)
        assert Session.call is call, "the members were listed"
        back = await joined(hf.other(), name="w", grace_s=60)
        await assigning
        await hf.clock.advance(10)
        history = (await hf.partitions("p", COUNT).assignment()).history
        assert [change.why for change in history if "did not come back" in change.why] == []
        (why,) = [change.why for change in history if change.why.startswith("a test")]
        assert ("is back" in why) == notices_pause, "a member that notices its pause lists the members again"
        assert set(listed(back)) == reserved

    Api("aio").run(scenario)


def test_a_late_look_does_not_count_as_a_listing_from_after_the_grace(monkeypatch: pytest.MonkeyPatch) -> None:
    call_many = Session.call_many

    async def scenario(hf: Any) -> None:
        stays = await joined(hf)
        goes = await joined(hf.other(), name="w", grace_s=60)
        await goes.leave()
        await hf.clock.advance(50)
        assigner = stays._share._assigner
        (grace_ends_at,) = assigner._ends_of_graces()
        await hf.clock.advance(grace_ends_at - 0.002 - hf.session.runtime.now())

        async def call_and_read_late(session: Session, *args: Any, **options: Any) -> Any:
            replies = await call_many(session, *args, **options)
            if any(isinstance(reply, Snapshot) for reply in replies):
                monkeypatch.setattr(Session, "call_many", call_many)
                await hf.other().partitions("p", COUNT).join(name="w", grace_s=60)
                await session.runtime.sleep(0.004)
            return replies

        monkeypatch.setattr(Session, "call_many", call_and_read_late)
        assigner._list_at = 0.0
        await assigner.look()
        assert Session.call_many is call_many, "the members were listed"
        await assigner.act()
        await hf.clock.advance(10)
        history = (await hf.partitions("p", COUNT).assignment()).history
        assert [change.why for change in history if "did not come back" in change.why] == []

    Api("aio").run(scenario)


def test_a_member_absent_beyond_its_grace_loses_its_partitions(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        stays = await joined(hf)
        dies = hf.other()
        await joined(dies, name="w", grace_s=60)
        dies.session.abandon("it died")
        await go(hf.clock.advance(50))
        assert len(stays.owned) == COUNT // 2
        await go(hf.clock.advance(40))
        assert len(stays.owned) == COUNT
        last = (await go(hf.partitions("p", COUNT).assignment())).history[-1]
        assert re.fullmatch(r"w \(\S+\) did not come back in time", last.why)

    api.run(scenario)


def test_rebalance_ends_the_grace_of_absent_members(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        stays = await joined(hf)
        goes = await joined(hf.other(), name="w", grace_s=3600)
        await go(goes.leave())
        await go(hf.clock.advance(100))
        assert len(stays.owned) == COUNT // 2
        made = await go(hf.other().partitions("p", COUNT).rebalance())
        assert made.by_name() == {stays.member_id: list(range(COUNT))}
        await go(hf.clock.advance(5))
        assert len(stays.owned) == COUNT

    api.run(scenario)


def test_a_second_member_with_one_name_is_refused_and_the_error_names_the_first(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        ledger = Ledger()
        first = await joined(hf, name="w", **ledger.callbacks("first"))
        ledger.moved()
        with pytest.raises(
            Misuse,
            match=r"'p'\), because there is already a live member named 'w': .*give each member a name of its own",
        ):
            await go(hf.other().partitions("p", COUNT).join(name="w"))
        await go(hf.clock.advance(5))
        assert set(listed(first)) == set(range(COUNT))
        assert ledger.moved() == set(), "nor does the second take anything while it is being refused"
        assert [member.name for member in await go(hf.partitions("p", COUNT).members())] == ["w"]

    api.run(scenario)


def test_a_restarted_member_is_not_refused_for_a_reply_that_it_reads_late(
    api: Api, monkeypatch: pytest.MonkeyPatch
) -> None:
    call = Session.call
    clashes: list[Snapshot] = []

    async def call_and_read_late(session: Session, request: Any, *args: Any, **options: Any) -> Any:
        reply = await call(session, request, *args, **options)
        if isinstance(reply, Snapshot) and len(reply.admitted) == 2:
            clashes.append(reply)
            if len(clashes) == 2:  # the first reply has told until when the former member's lease lasts
                await session.runtime.sleep(100)
        return reply

    async def scenario(hf: Any) -> None:
        dies = hf.other()
        await joined(dies, name="w")
        dies.session.abandon("it died")
        monkeypatch.setattr(Session, "call", call_and_read_late)
        restarted = await joined(hf, name="w")
        assert len(clashes) == 2
        assert set(listed(restarted)) == set(range(COUNT))

    api.run(scenario)


def test_a_senior_member_that_does_nothing_is_stepped_in_for(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        senior = await joined(hf)
        senior._share._assigner.act_at = lambda: math.inf
        junior = await joined(hf.other())
        assert (len(senior.owned), len(junior.owned)) == (COUNT // 2, COUNT // 2)

    api.run(scenario)


@pytest.mark.parametrize(
    ("options", "says"),
    [
        ({"weight": 0}, "weight must be a whole number from 1"),
        ({"weight": 1.5}, "weight must be a whole number from 1"),
        ({"grace_s": 5}, "grace_s needs name="),
        ({"grace_s": -1, "name": "w"}, "grace_s must be from 0"),
        ({"name": ""}, "member's name must be 1 to 512 bytes"),
        ({"revoke_timeout_s": 0}, "revoke_timeout_s must be a finite number"),
        ({"payload": b"x" * 5000}, "payload must be at most 4096 bytes, not 5000"),
        ({"payload": "10.0.0.7"}, "payload must be bytes, not str"),
    ],
)
def test_invalid_options_are_refused_before_joining(api: Api, options: dict[str, Any], says: str) -> None:
    async def scenario(hf: Any) -> None:
        with pytest.raises(Misuse, match=says):
            await go(hf.partitions("p", COUNT).join(**options))
        assert not hf.engine.queues

    api.run(scenario)


def test_a_member_is_seen_with_all_that_it_said_of_itself(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        share = await joined(hf, payload=b"\x00 at 10.0.0.1", name="w", weight=3, zone="eu")
        (member,) = await go(hf.partitions("p", COUNT).members())
        assert member.id == share.member_id
        assert member[2:] == (b"\x00 at 10.0.0.1", member.token, "w", 3, "eu")

    api.run(scenario)


def test_a_member_that_cannot_reach_the_engine_says_so(api: Api, caplog: pytest.LogCaptureFixture) -> None:
    async def scenario(hf: Any) -> None:
        share = await joined(hf)
        with hf.engine.unavailable():
            await go(hf.clock.advance(60))
        assert "cannot update which partitions this process owns in the partition set p" in caplog.text
        await go(hf.clock.advance(60))
        assert len(share.owned) == COUNT

    api.run(scenario)
