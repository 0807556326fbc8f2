"""A leader rides out what its lease allows, and a caller's timeout is used up for a fault that can pass."""

import asyncio

import pytest

from holdfast import Misuse, Unavailable
from holdfast.core.renewal import pacer
from tests.support.apis import Api, go

TTL_S = 15.0


@pytest.fixture(params=["sync", "aio"])
def api(request):
    return Api(request.param)


@pytest.mark.parametrize("has_waited", [False, True])
@pytest.mark.parametrize("begins_after_s", [0.1, 1.0, 1.8, 1.9, 3.7, 4.9, 5.5])
def test_a_leader_outlasts_an_outage_of_two_thirds_of_its_lease(begins_after_s, has_waited):
    async def scenario(hf):
        former = await hf.other().election("e", TTL_S).campaign() if has_waited else None
        campaign = asyncio.ensure_future(hf.election("e", TTL_S).campaign())
        if former:
            await hf.clock.advance(4)
            await former.resign()
        leadership = await campaign
        await hf.clock.advance(begins_after_s)
        with hf.engine.unavailable():
            await hf.clock.advance(TTL_S * 2 / 3)
        await hf.clock.advance(TTL_S)
        assert leadership.state == "HELD"

    Api("aio").run(scenario)


@pytest.mark.parametrize(("stop_s", "least_s"), [(None, TTL_S / 8), (6, 6)])
@pytest.mark.parametrize("replies_are_lost", [False, True])
def test_a_deposed_leader_has_its_time_to_stop_before_the_next_begins(stop_s, least_s, replies_are_lost):
    async def scenario(hf):
        leadership = await hf.election("e", TTL_S, stop_s=stop_s).campaign()
        with hf.engine.unavailable(op="renew", done=replies_are_lost):
            began = hf.clock.now()
            while leadership.is_leader:
                await hf.clock.advance(0.05)
        ended = hf.clock.now()
        assert TTL_S - least_s - 0.3 < ended - began <= TTL_S - least_s
        await hf.other().election("e", TTL_S).campaign(timeout_s=60)
        assert hf.clock.now() - ended >= least_s

    Api("aio").run(scenario)


@pytest.mark.parametrize(("on_unsure", "from_s", "to_s"), [("stop", 4, 6), ("keep_until_deadline", 14.5, 15)])
def test_a_given_on_unsure_decides(api, on_unsure, from_s, to_s):
    async def scenario(hf):
        leadership = await go(hf.election("e", TTL_S, on_unsure).campaign())
        with hf.engine.unavailable():
            await go(hf.clock.advance(from_s))
            assert leadership.is_leader
            await go(hf.clock.advance(to_s - from_s))
            assert not leadership.is_leader

    api.run(scenario)


@pytest.mark.parametrize(
    "options", [{"stop_s": 8}, {"stop_s": -1}, {"stop_s": "2"}, {"stop_s": 1, "on_unsure": "stop"}]
)
def test_a_time_to_stop_that_cannot_be_kept_is_refused(api, options):
    async def scenario(hf):
        with pytest.raises(Misuse, match="stop_s"):
            hf.election("e", TTL_S, **options)

    api.run(scenario)


@pytest.mark.parametrize("callers", [1, 5])
def test_an_acquire_outlasts_an_outage_that_is_shorter_than_its_timeout(callers, monkeypatch):
    monkeypatch.setattr(pacer, "AT_ONCE", 2)  # so that some wait for their turn

    async def scenario(hf):
        await hf.ping()
        with hf.engine.unavailable():
            waits = [asyncio.ensure_future(hf.lock(f"x{n}", ttl_s=3).acquire(timeout_s=60)) for n in range(callers)]
            await hf.clock.advance(20)
        assert all(lease.is_held for lease in await asyncio.gather(*waits))

    Api("aio").run(scenario)


@pytest.mark.parametrize(
    ("options", "has_answered", "timeout_s", "lasts_s"),
    [({}, True, 60, 60), ({}, True, None, 5), ({}, False, 60, 5), ({"patience_s": 5}, True, 60, 5), ({}, True, 2, 2)],
)
def test_how_long_an_acquire_tries(api, options, has_answered, timeout_s, lasts_s):
    async def scenario(hf):
        if has_answered:
            await go(hf.ping())
        began = hf.clock.now()
        with hf.engine.unavailable(), pytest.raises(Unavailable):
            await go(hf.lock("x").acquire(timeout_s=timeout_s))
        assert hf.clock.now() - began == pytest.approx(lasts_s, abs=0.3)

    api.run(scenario, **options)


@pytest.mark.parametrize("begins_after_s", [0.1, 2.0, 4.4, 4.9, 5.4])
@pytest.mark.parametrize("wait", [lambda hf: hf.lock("x").acquire(), lambda hf: hf.election("x").campaign()])
@pytest.mark.parametrize(("outage_s", "survives"), [(TTL_S + 5, True), (1.4 * TTL_S + 5.1, False)])
def test_a_waiter_outlasts_an_outage_of_its_ttl_and_patience(begins_after_s, wait, outage_s, survives):
    async def scenario(hf):
        await wait(hf.other())
        waiter = asyncio.ensure_future(wait(hf))
        await hf.clock.advance(begins_after_s)
        with hf.engine.unavailable():
            await hf.clock.advance(outage_s)
        assert waiter.done() is not survives
        await hf.clock.advance(2)
        assert waiter.result().is_held if survives else isinstance(waiter.exception(), Unavailable)

    Api("aio").run(scenario)
