"""Handing over the lead of an election on request. In virtual time, with both APIs."""

import asyncio
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest

from holdfast import AcquireTimeout, Misuse
from holdfast.core.election import ElectionRules
from holdfast.core.hand_over import hand_over
from holdfast.core.hand_over_requests import is_named
from holdfast.model import UNBOUNDED, Claim, Turnstile
from tests.support.apis import Api, go
from tests.support.stage import TTL_S, Stage

SEAT = Turnstile("election", "e", 1, announces=True)


def begin(api: Api, call: Callable[[], Any]) -> Any:
    """Run a call of the API beside the test, and return its future."""
    if api.name == "aio":
        return asyncio.ensure_future(call())
    pool = ThreadPoolExecutor(1)
    try:
        return pool.submit(call)
    finally:
        pool.shutdown(wait=False)


async def until(holds: Callable[[], Any]) -> None:
    while not holds():  # noqa: ASYNC110, threads set what is waited for
        await asyncio.sleep(0.001)


def stand_by(hf: Any, id: str) -> None:
    """Put a candidate into the queue that never does anything itself."""
    hf.engine.blocking_link().call(hf.engine.enter(SEAT, Claim(id, 1, 86_400.0, "", f"host-{id}:1"), False), 1.0)


def election_of(hf: Any, owner: str) -> Any:
    """Return the election as another process with this name sees it."""
    other = hf.other()
    other.session.owner = owner
    return other.election("e")


async def candidate(api: Api, hf: Any, owner: str) -> Any:
    """Let another process campaign. Return the future of its leadership as soon as it waits."""
    before, election = len(waiting(hf)), election_of(hf, owner)
    campaign = begin(api, election.campaign)
    await until(lambda: len(waiting(hf)) > before)
    return campaign


def requests_of(hf: Any) -> list[str]:
    """Return the ids of the requests to hand over that the engine has."""
    queue = hf.engine.queues.get("handover:e")
    return [] if queue is None else list(queue.claims)


def waiting(hf: Any) -> list[str]:
    return [id for id, one in list(hf.engine.queues[SEAT.address].claims.items()) if not one.admitted]


def test_the_next_candidate_leads_only_when_the_leader_has_stopped_its_work(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        first = await go(hf.election("e").campaign())
        requests: list[Any] = []
        first.on_hand_over(requests.append)
        asked = begin(api, lambda: hf.other().election("e").hand_over(stay_out_s=60))
        second = begin(api, lambda: hf.other().election("e").campaign(b"second"))
        await until(lambda: requests)
        assert (requests[0].owner, requests[0].stay_out_s) == (hf.session.owner, 60)
        assert (first.is_leader, second.done(), asked.done()) == (True, False, False)
        await go(first.resign())
        await until(asked.done)
        leader = asked.result()
        assert (leader.payload, leader.token) == (b"second", second.result().token)
        assert not any("handover" in address for address in hf.engine.queues), "the request is withdrawn"

    api.run(scenario)


def test_a_leader_is_not_disturbed_while_nobody_could_follow_it(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        first = await go(hf.election("e").campaign())
        requests: list[Any] = []
        first.on_hand_over(requests.append)
        with pytest.raises(AcquireTimeout, match="no other candidate stands by"):
            await go(hf.other().election("e").hand_over(timeout_s=20))
        stand_by(hf, "b")
        with pytest.raises(
            AcquireTimeout, match=r"no candidate 'elsewhere' stands by for election:e; these do: host-b"
        ):
            await go(hf.other().election("e").hand_over("elsewhere", timeout_s=20))
        assert (requests, first.is_leader, waiting(hf)) == ([], True, ["b"])

    api.run(scenario)


def test_the_candidates_before_the_named_one_let_it_pass_and_none_is_evicted(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        first = await go(election_of(hf, "a").campaign())
        b, c, d = [await candidate(api, hf, owner) for owner in "bcd"]
        queued = waiting(hf)
        asked = begin(api, lambda: hf.other().election("e").hand_over("d"))
        await until(lambda: requests_of(hf))
        assert waiting(hf) == queued, "a candidate that is removed may have begun to lead a moment before"
        await go(first.resign())
        await until(lambda: asked.done() and d.done() and len(waiting(hf)) == 2)
        assert (asked.result().owner, b.done(), c.done()) == ("d", False, False)
        assert len(await go(hf.election("e").history())) == 2
        await go(d.result().resign())
        await until(lambda: b.done() or c.done())

    api.run(scenario)


def test_of_two_requests_that_name_different_candidates_the_older_one_comes_first(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        first = await go(election_of(hf, "a").campaign())
        b, c = [await candidate(api, hf, owner) for owner in "bc"]
        for_c = begin(api, lambda: hf.other().election("e").hand_over("c"))
        await until(lambda: requests_of(hf))
        for_b = begin(api, lambda: hf.other().election("e").hand_over("b"))
        await until(lambda: len(requests_of(hf)) == 2)
        await go(first.resign())
        await until(lambda: b.done() or c.done())
        assert not b.done()
        await until(for_c.done)
        await go(c.result().resign())
        await until(b.done)
        await until(for_b.done)

    api.run(scenario)


def test_a_leader_that_is_elected_again_has_not_handed_over(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        election = election_of(hf, "a")
        first = await go(election.campaign())
        stand_by(hf, "b")
        asked = begin(api, lambda: hf.other().election("e").hand_over())
        await until(lambda: requests_of(hf))
        hf.engine.blocking_link().call(hf.engine.leave(SEAT, "b", False), 1.0)
        await go(first.resign())
        again = await go(election.campaign())
        end = hf.clock.now() + 20
        await until(lambda: asked.done() or hf.clock.now() >= end)
        assert not asked.done()
        requests: list[Any] = []
        again.on_hand_over(requests.append)
        await candidate(api, hf, "c")
        await until(lambda: requests)
        await go(again.resign())
        await until(asked.done)
        assert asked.result().owner == "c"

    api.run(scenario)


def test_a_leader_that_is_elected_after_the_call_is_not_asked(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        asked, end = begin(api, lambda: hf.other().election("e").hand_over()), hf.clock.now() + 1
        await until(lambda: hf.clock.now() >= end)  # the call moves the clock once it waits
        first = await go(hf.election("e").campaign())
        await until(asked.done)
        assert asked.result().token == first.token

    api.run(scenario)


@pytest.mark.parametrize("claim_ids", ["", "bc"])
def test_a_hand_over_from_a_leader_that_has_gone_asks_nobody(stage: Stage, claim_ids: str) -> None:
    for claim_id in claim_ids:
        stage.rival(SEAT, claim_id)
    rules = ElectionRules(SEAT, TTL_S, None)
    assert stage.outcome(hand_over(stage.session, rules, None, 0, 3, leader_id="a")) == (Misuse, 0)
    assert not stage.sent("enter")


def test_a_request_that_was_lost_is_made_again(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        await go(hf.election("e").campaign())
        stand_by(hf, "b")
        asked = begin(api, lambda: hf.other().election("e").hand_over())
        await until(lambda: requests_of(hf))
        [lost] = requests_of(hf)
        requests = Turnstile("handover", "e", UNBOUNDED, announces=True)
        hf.engine.blocking_link().call(hf.engine.leave(requests, lost, True), 1.0)
        await until(lambda: requests_of(hf))
        asked.cancel()

    api.run(scenario)


def test_another_candidate_than_the_named_one_does_not_keep_the_lead(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        first = await go(hf.election("e").campaign())
        stand_by(hf, "b")
        asked = begin(api, lambda: hf.other().election("e").hand_over("host-b", stay_out_s=60))
        await until(lambda: requests_of(hf))
        third = await candidate(api, hf, "third")
        hf.engine.blocking_link().call(hf.engine.leave(SEAT, "b", False), 1.0)  # the named one dies
        await go(first.resign())
        await until(third.done)
        requests: list[Any] = []
        third.result().on_hand_over(requests.append)
        assert not asked.done()
        stand_by(hf, "b")
        await until(lambda: requests)
        assert requests[0].stay_out_s == 0, "it may lead again at once"
        asked.cancel()

    api.run(scenario)


def test_a_request_is_for_one_leader_and_not_for_those_after_it(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        first = await go(hf.election("e").campaign())
        stand_by(hf, "b")
        asked = begin(api, lambda: hf.other().election("e").hand_over())
        await until(lambda: requests_of(hf))
        third = await candidate(api, hf, "third")
        requests: list[Any] = []
        await go(first.resign())
        hf.engine.blocking_link().call(hf.engine.leave(SEAT, "b", False), 1.0)
        await until(third.done)
        third.result().on_hand_over(requests.append)
        await until(asked.done)
        assert asked.result().owner == "third"
        assert (requests, third.result().is_leader) == ([], True)

    api.run(scenario)


def test_a_successor_that_leads_already_or_a_former_leader_is_not_asked_to_resign(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        first = await go(hf.election("e").campaign())
        assert (await go(hf.other().election("e").hand_over(hf.session.owner))).token == first.token
        await go(first.resign())
        first.on_hand_over(pytest.fail)
        with pytest.raises(AcquireTimeout, match="nobody leads"):
            await go(hf.other().election("e").hand_over(timeout_s=1))
        for wrong in ({"to": ""}, {"stay_out_s": -1}, {"stay_out_s": float("nan")}, {"timeout_s": -1}):
            with pytest.raises(Misuse):
                await go(hf.other().election("e").hand_over(**wrong))

    api.run(scenario)


def test_a_candidate_is_named_by_its_host_or_whole() -> None:
    assert is_named("db-1", "db-1:4711")
    assert is_named("db-1:4711", "db-1:4711")
    assert is_named("blue", "blue"), "an owner that the user chose"
    assert not is_named("db", "db-1:4711")
    assert not is_named("db-1:47", "db-1:4711")


@pytest.mark.parametrize("has_former", [False, True])
def test_a_winner_that_has_not_begun_to_lead_does_not_complete_a_hand_over(api: Api, has_former: bool) -> None:
    async def scenario(hf: Any) -> None:
        if has_former:  # whose record stays
            await go((await go(hf.election("e").campaign())).resign())
        stand_by(hf, "b")
        with pytest.raises(AcquireTimeout, match="has not begun to lead"):
            await go(hf.election("e").hand_over("host-b", timeout_s=0.1))

    api.run(scenario)
