"""The record of a leader: its predecessor, the reason for the change, and notes. In virtual time, with both APIs."""

from typing import Any

import pytest

from holdfast import Misuse, Unavailable
from holdfast.core import changes as stored_changes
from holdfast.core.leadership_record import LeadershipRecord
from holdfast.model import Fence, Turnstile
from tests.support.apis import Api, go, held

SEAT = Turnstile("election", "e", 1, announces=True)
TTL_S = 15


def ask(hf: Any, request: Any) -> Any:
    return hf.engine.blocking_link().call(request, 1.0)


def stands(hf: Any) -> list[str]:
    return [id for queue in hf.engine.queues.values() for id in queue.claims]


def test_each_leader_notes_whom_it_follows_and_why(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        election, owner = hf.election("e"), hf.session.owner
        assert await go(election.history()) == []
        async with held(await go(election.campaign())):
            pass
        lost = await go(election.campaign())
        hf.lose(lost)
        await go((await go(election.campaign())).release())
        first, second, third = await go(election.history())
        assert (first.what, first.why, first.by) == (f"{owner} leads", "no earlier leader is recorded", owner)
        assert (second.what, second.why) == (f"{owner} leads after {owner}", f"{owner} resigned")
        assert (third.what, third.why) == (f"{owner} leads after {owner}", f"{owner} stopped without resigning")
        assert [step.what for step in second.steps] == ["resigned", "admitted", "leads"]
        assert [step.what for step in third.steps] == ["admitted", "leads"]
        assert 0 <= second.took_s < 60

    api.run(scenario)


def test_what_a_leader_notes_is_written_with_its_next_update_or_as_it_resigns(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        election = hf.election("e")
        leadership = await go(election.campaign(b"p"))
        leadership.note("loaded", state="starting")
        leadership.note("serves", state="ready")
        assert ((await go(election.leader())).state, len((await go(election.history()))[-1].steps)) == ("", 2)
        await go(leadership.update())
        leader = await go(election.leader())
        assert (leader.state, leader.payload) == ("ready", b"p")
        leadership.note(state="busy")
        await go(leadership.update(b"q"))
        leader = await go(election.leader())
        assert (leader.state, leader.payload) == ("busy", b"q")
        leadership.note("drained")
        await go(leadership.resign())
        (change,) = await go(election.history())
        assert [step.what for step in change.steps] == ["admitted", "leads", "loaded", "serves", "drained"]

    api.run(scenario)


def test_what_was_noted_is_written_later_where_an_update_failed(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        election = hf.election("e")
        async with held(await go(election.campaign(b"p"))) as leadership:
            leadership.note("loaded", state="ready")
            with hf.engine.unavailable(op="put", done=False), pytest.raises(Unavailable):
                await go(leadership.update(b"q"))
            assert leadership.payload == b"p"
            leadership.note("serves")
            await go(leadership.update())
            leader = await go(election.leader())
            assert (leader.state, leader.payload) == ("ready", b"p")
            assert [step.what for step in (await go(election.history()))[-1].steps][2:] == ["loaded", "serves"]

    api.run(scenario)


def test_a_record_stays_small_however_much_is_noted(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        election = hf.election("e")
        async with held(await go(election.campaign())) as leadership:
            for number in range(1000):
                leadership.note(f"{number} " + "x" * 10_000, state="y" * 10_000)
            await go(leadership.update())
            steps = (await go(election.history()))[-1].steps
            assert 10 < len(steps) < 30
            assert max(len(step.what) for step in steps) == len((await go(election.leader())).state) == 200

    api.run(scenario)


def test_a_leader_knows_whether_the_one_before_resigned(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        election, owner = hf.election("e"), hf.session.owner
        first = await go(election.campaign())
        assert first.predecessor is None
        first.note(state="ready")
        await go(first.resign())
        second = await go(election.campaign())
        assert (second.predecessor.owner, second.predecessor.resigned) == (owner, True)
        with pytest.raises(Misuse, match="reserved for resign"):
            second.note(state="resigned")
        second.note(state="ready")
        await go(second.update())
        hf.lose(second)
        async with held(await go(election.campaign())) as third:
            assert (third.predecessor.owner, third.predecessor.resigned) == (owner, False)

    api.run(scenario)


def test_the_last_changes_are_kept(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        election = hf.election("e")
        for _ in range(stored_changes.KEPT + 3):
            await go((await go(election.campaign())).resign())
        changes = await go(election.history())
        assert len(changes) == stored_changes.KEPT
        assert changes[0].why != "no earlier leader is recorded"

    api.run(scenario)


def test_a_leader_resigns_though_it_cannot_say_so(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        election = hf.election("e")
        leadership = await go(election.campaign())
        with hf.engine.unavailable(op="put"):
            await go(leadership.resign())
        assert (leadership.state, stands(hf)) == ("RELEASED", [])
        async with held(await go(election.campaign())):
            assert (await go(election.history()))[-1].why.endswith("stopped without resigning")

    api.run(scenario)


@pytest.mark.parametrize("value", [b"", b"{", b"[]", b'{"leader": 1}', b"\xff", b'{"leader":"a","token":[],"since":0}'])
def test_a_record_that_nobody_can_read_is_passed_over(api: Api, value: bytes) -> None:
    async def scenario(hf: Any) -> None:
        fence = Fence(SEAT.address, 1, "before", 1)
        version = ask(hf, hf.engine.open(SEAT.address, fence)).version
        assert ask(hf, hf.engine.put(SEAT.address, fence, version, "op", value, ())).accepted
        election = hf.election("e")
        assert (await go(election.leader()), await go(election.history())) == (None, [])
        async with held(await go(election.campaign(b"p"))):
            assert (await go(election.leader())).payload == b"p"

    api.run(scenario)


def test_a_record_comes_back_as_it_was_written() -> None:
    change = stored_changes.FailoverChange(
        "b leads after a", "a resigned", "b", (stored_changes.ChangeStep("admitted", 1.5),)
    )
    record = LeadershipRecord("b", 7, 2.5, 3.5, bytes(range(256)), "resigned", (change,))
    assert LeadershipRecord.load(record.dump()) == record
    assert LeadershipRecord.load(None) is None
