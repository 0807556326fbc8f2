"""Elections: one leader at a time, how it stops, and what it is notified of. In virtual time, with both APIs."""

import asyncio
import threading
from collections.abc import Iterator
from typing import Any

import pytest

import holdfast
from holdfast import AcquireTimeout, LeaseLost, Misuse, StaleToken, Unavailable, Unsupported, testing
from holdfast.core.election import rules
from holdfast.engines.memory import CAPABILITIES
from holdfast.hooks import Event
from holdfast.model import Claim, Fence, Turnstile
from tests.support.apis import Api, go, held

SEAT = Turnstile("election", "e", 1, announces=True)
TTL_S = 15


async def following(observed: Any) -> Any:
    """What an observer sees next; False once it has ended."""
    return next(observed, False) if isinstance(observed, Iterator) else await anext(observed, False)


def ask(hf: Any, request: Any) -> Any:
    return hf.engine.blocking_link().call(request, 1.0)


def status_by(hf: Any, id: str, payload: bytes = b"") -> None:
    """A candidate that dies when its turn comes: it leads, and never says so."""
    ask(hf, hf.engine.enter(SEAT, Claim(id, 1, float(TTL_S), "", f"host:{id}", payload), False))


def stands(hf: Any) -> list[str]:
    return [id for queue in hf.engine.queues.values() for id in queue.claims]


# -- to lead


def test_the_leader_is_published_before_campaign_returns(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        election = hf.election("e")
        assert await go(election.leader()) is None
        leadership = await go(election.campaign(b"10.0.0.1:80"))
        leader = await go(hf.other().election("e").leader())
        assert (leader.payload, leader.token, leader.owner) == (b"10.0.0.1:80", leadership.token, hf.session.owner)
        assert (leader.since > 1.6e9, leader.age_s >= 0) == (True, True)
        assert (leadership.is_leader, leadership.name, leadership.payload) == (True, "e", b"10.0.0.1:80")
        await go(leadership.resign())
        assert (leadership.is_leader, await go(election.leader())) == (False, None)
        await go(leadership.resign())

    api.run(scenario)


def test_candidates_wait_in_the_order_of_their_turn_and_the_first_leads_next(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        election = hf.election("e")
        async with held(await go(election.campaign(b"first"))):
            for id in ("second", "third"):
                status_by(hf, id, id.encode())
            await go(hf.clock.advance(4))
            waiting = await go(election.candidates())
            assert [(one.owner, one.payload, one.waited_s) for one in waiting] == [
                ("host:second", b"second", 4.0),
                ("host:third", b"third", 4.0),
            ]
        assert (await go(election.leader())).owner == "host:second"
        assert [one.owner for one in await go(election.candidates())] == ["host:third"]

    api.run(scenario)


def test_one_election_object_serves_many_candidates_at_once() -> None:
    with testing.client() as hf:
        election, led = hf.election("e"), []

        def lead() -> None:
            with election.campaign() as leadership:
                leader = election.leader()
                assert leader is not None
                led.append((leader.token, leadership.token))

        threads = [threading.Thread(target=lead) for _ in range(8)]
        for one in threads:
            one.start()
        for one in threads:
            one.join(30)
        assert len(set(led)) == 8
        assert all(shown == own for shown, own in led)

    async def main() -> None:
        ahf = testing.aio_client()
        election, led = ahf.election("e"), []

        async def lead() -> None:
            async with await election.campaign() as leadership:
                leader = await election.leader()
                assert leader is not None
                led.append((leader.token, leadership.token))

        await asyncio.gather(*(lead() for _ in range(8)))
        assert len(set(led)) == 8
        assert all(shown == own for shown, own in led)
        await ahf.aclose()

    asyncio.run(main())


def test_a_campaign_that_is_not_won_in_time_leaves_no_candidate(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        async with held(await go(hf.election("e").campaign())):
            with pytest.raises(AcquireTimeout):
                await go(hf.other().election("e").campaign(timeout_s=3))
            assert await go(hf.election("e").candidates()) == []

    api.run(scenario)


@pytest.mark.parametrize("op", ["open", "put"])
@pytest.mark.parametrize("done", [False, True])
def test_a_candidate_that_cannot_store_its_record_does_not_lead(api: Api, op: Any, done: bool) -> None:
    async def scenario(hf: Any) -> None:
        with hf.engine.unavailable(op=op, done=done), pytest.raises(OSError, match=op):
            await go(hf.election("e").campaign(b"p"))
        await go(hf.clock.advance(0))
        assert (stands(hf), await go(hf.election("e").leader())) == ([], None)
        with hf.engine.unavailable(op=op, done=done, times=1):
            async with held(await go(hf.election("e").campaign(b"p"))) as leadership:
                assert (await go(hf.election("e").leader())).token == leadership.token

    api.run(scenario)


def test_a_candidate_whose_lease_ends_before_its_record_is_stored_does_not_lead(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        later = Fence(SEAT.address, 10**15, "later", 1)
        assert ask(hf, hf.engine.open(SEAT.address, later)).accepted
        with pytest.raises(LeaseLost, match="another candidate has become the leader"):
            await go(hf.election("e").campaign())
        assert stands(hf) == []

    api.run(scenario)


# -- an unsure lease


def test_a_leader_that_stops_when_unsure_is_none_from_the_first_renewal_that_failed(api: Api) -> None:
    steps: list[str] = []

    async def scenario(hf: Any) -> None:
        lost: list[float] = []
        leadership = await go(hf.election("e", on_unsure="stop").campaign(b"p"))
        leadership.on_lost(lambda: lost.append(hf.clock.now()))
        began = hf.clock.now()
        hf.engine.unavailable()
        await go(hf.clock.advance(6))
        assert (leadership.is_leader, leadership.state, leadership.remaining_s) == (False, "LOST", 0)
        assert len(lost) == 1
        assert lost[0] - began < 6
        assert await go(leadership.wait_lost(0))
        assert len(stands(hf)) == 1, "the engine does not know yet"
        hf.engine.available()
        await go(hf.clock.advance(2))
        assert stands(hf) == [], "it is free long before its lease would have ended"
        with pytest.raises(LeaseLost, match="a renewal failed"):
            await go(leadership.resign())
        with pytest.raises(LeaseLost, match="a renewal failed"):
            await go(leadership.update(b"again"))
        await go(hf.clock.advance(60))
        assert (leadership.is_leader, len(lost)) == (False, 1)

    def note(event: Event) -> None:
        steps.append(event.kind)

    api.run(scenario, hooks=[note])
    assert steps == ["held", "unsure", "lost"]


def test_a_leader_stops_though_the_renewal_after_the_one_that_failed_would_have_succeeded(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        leadership = await go(hf.election("e", on_unsure="stop").campaign())
        status_by(hf, "next")
        hf.engine.unavailable(op="renew", times=1)
        await go(hf.clock.advance(6))
        assert not leadership.is_leader
        assert (await go(hf.election("e").leader())).owner == "host:next"

    api.run(scenario)


def test_a_leader_that_keeps_on_while_unsure_leads_until_its_deadline(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        election = hf.election("e", on_unsure="keep_until_deadline")
        leadership = await go(election.campaign())
        hf.engine.unavailable(op="renew", times=3)
        await go(hf.clock.advance(6))
        assert (leadership.is_leader, leadership.state) == (True, "UNSURE")
        await go(hf.clock.advance(9))
        assert (leadership.is_leader, leadership.state) == (True, "HELD")
        hf.engine.unavailable()
        await go(hf.clock.advance(9))
        assert leadership.is_leader
        await go(hf.clock.advance(6))
        assert (leadership.is_leader, leadership.state) == (False, "LOST")
        hf.engine.available()

    api.run(scenario)


def test_an_unsure_candidate_goes_on_waiting(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        status_by(hf, "leader")
        hf.engine.unavailable(op="renew", times=2)
        async with held(await go(hf.election("e").campaign(timeout_s=60))) as leadership:
            assert leadership.is_leader

    api.run(scenario)


# -- to look


def test_a_past_leaders_record_is_never_shown_as_the_present_ones(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        election = hf.election("e")
        leadership = await go(election.campaign(b"old"))
        await go(leadership.update(b"older"))
        status_by(hf, "next", b"new")
        hf.lose(leadership)
        leader = await go(election.leader())
        assert (leader.owner, leader.payload, leader.since, leader.age_s) == ("host:next", b"new", None, None)
        assert leader.token > leadership.token
        await go(hf.clock.advance(TTL_S + 1))
        assert await go(election.leader()) is None

    api.run(scenario)


def test_a_record_that_was_rewritten_is_seen_by_who_looks_and_who_observes(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        election = hf.election("e")
        observed = hf.other().election("e").observe(timeout_s=60)
        async with held(await go(election.campaign(b"starting"))) as leadership:
            assert (await following(observed)).payload == b"starting"
            await go(leadership.update(b"ready"))
            assert leadership.payload == b"ready"
            assert (await go(election.leader())).payload == b"ready"
            assert (await following(observed)).payload == b"ready"
            with pytest.raises(Misuse, match="4096"):
                await go(leadership.update(bytes(4097)))
            assert (await go(election.leader())).payload == b"ready"

    api.run(scenario)


def test_a_replaced_leader_cannot_write_and_learns_of_the_loss(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        first = await go(hf.election("e").campaign(b"first"))
        assert ask(hf, hf.engine.leave(SEAT, stands(hf)[0], False))  # as if its lease had ended while it was paused
        async with held(await go(hf.other().election("e").campaign(b"second"))):
            with pytest.raises(StaleToken):
                await go(first.update(b"still me"))
            assert (await go(hf.election("e").leader())).payload == b"second"
            with pytest.raises(LeaseLost):
                await go(first.resign())

    api.run(scenario)


def test_an_observer_sees_leaders_come_and_go_and_ends_when_nothing_changes(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        election = hf.election("e")
        observed = hf.other().election("e").observe(timeout_s=60)
        assert await following(observed) is None
        first = await go(election.campaign(b"a"))
        assert (await following(observed)).payload == b"a"
        status_by(hf, "b", b"b")
        await go(first.resign())
        assert (await following(observed)).payload == b"b"
        before = hf.clock.now()
        assert await following(observed) is None, "its lease ended, and no signal said so"
        assert hf.clock.now() - before < TTL_S + 1
        before = hf.clock.now()
        assert await following(observed) is False
        assert 60 <= hf.clock.now() - before < 66

    api.run(scenario)


def test_an_observer_outlasts_an_engine_that_is_away_and_sees_what_happened_meanwhile(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        observed = hf.other().election("e").observe()
        status_by(hf, "a")
        assert (await following(observed)).owner == "host:a"
        ask(hf, hf.engine.leave(SEAT, "a", False))
        status_by(hf, "b")
        hf.engine.unavailable(op="read", times=30)  # for longer than its patience
        before = hf.clock.now()
        assert (await following(observed)).owner == "host:b"
        assert hf.clock.now() - before > 6

    api.run(scenario, patience_s=2)


def test_an_observer_that_cannot_know_says_so_at_its_end(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        observed = hf.election("e").observe(timeout_s=20)
        assert await following(observed) is None
        hf.engine.unavailable()
        with pytest.raises(Unavailable):
            await following(observed)
        hf.engine.available()

    api.run(scenario)


# -- wrong uses


def test_what_is_wrong_is_said_when_it_is_asked_for(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        for wrong in ({"on_unsure": "pass"}, {"ttl_s": 0}, {"name": ""}, {"name": "x" * 513}):
            with pytest.raises(Misuse):
                hf.election(**{"name": "e"} | wrong)
        for payload, why in ((bytes(4097), "4096 bytes, not 4097"), ("text", "bytes, not str")):
            with pytest.raises(Misuse, match=why):
                await go(hf.election("e").campaign(payload))
        with pytest.raises(Misuse, match="timeout_s"):
            await go(hf.election("e").campaign(timeout_s=-1))
        assert stands(hf) == []

    api.run(scenario)


def test_an_engine_without_cells_has_no_elections() -> None:
    import dataclasses

    with pytest.raises(Unsupported, match="cells"):
        rules(dataclasses.replace(CAPABILITIES, cells=False), "e", None, "stop")


def test_a_leadership_that_ends_while_the_hooks_hear_of_it_is_not_returned() -> None:
    def fail_a_renewal(event: Event) -> None:
        if event.kind == "held":
            (claim_state,) = hf.session.claim_states.values()
            hf.session.registry.handle_failure(claim_state, "no reply", again_at=0.0, sent=None)

    with holdfast.connect("memory://", hooks=[fail_a_renewal]) as hf, pytest.raises(LeaseLost, match="no reply"):
        hf.election("e", on_unsure="stop").campaign()
