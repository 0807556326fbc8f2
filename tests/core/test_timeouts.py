"""``timeout_s`` ends an acquire in time, whatever the engine does and however long ``patience_s`` is."""

import asyncio
from collections.abc import Callable
from typing import Any

import pytest

import holdfast
from holdfast import AcquireTimeout, Adaptive, Backoff, Poll, Unavailable
from tests.support.apis import Api, go, held

TIMEOUT_S = 3.0


@pytest.fixture(params=["sync", "aio"])
def api(request: pytest.FixtureRequest) -> Api:
    return Api(request.param)


def decorated(api: Api, lock: Any) -> Any:
    return lock(api.function(lambda: "ran"))()


def both(api: Api, hf: Any) -> Any:
    return (holdfast.Both if api.name == "sync" else holdfast.aio.Both)(hf.lock("old"), hf.lock("x"))


ACQUIRES: dict[str, Callable[[Api, Any], Any]] = {
    "acquire": lambda api, hf: hf.lock("x").acquire(timeout_s=TIMEOUT_S),
    "option": lambda api, hf: hf.lock("x", timeout_s=TIMEOUT_S).acquire(),
    "sticky": lambda api, hf: hf.lock("x", sticky=True).acquire(timeout_s=TIMEOUT_S),
    "poll": lambda api, hf: hf.lock("x", strategy=Poll()).acquire(timeout_s=TIMEOUT_S),
    "backoff": lambda api, hf: hf.lock("x", strategy=Backoff()).acquire(timeout_s=TIMEOUT_S),
    "adaptive": lambda api, hf: hf.lock("x", strategy=Adaptive()).acquire(timeout_s=TIMEOUT_S),
    "write": lambda api, hf: hf.rwlock("x").write().acquire(timeout_s=TIMEOUT_S),
    "election": lambda api, hf: hf.election("x").campaign(timeout_s=TIMEOUT_S),
    "both": lambda api, hf: both(api, hf).acquire(timeout_s=TIMEOUT_S),
    "raise": lambda api, hf: decorated(api, hf.lock("x", timeout_s=TIMEOUT_S, on_busy="raise")),
    "skip": lambda api, hf: decorated(api, hf.lock("x", timeout_s=TIMEOUT_S, on_busy="skip")),
}


@pytest.mark.parametrize("acquire", ACQUIRES)
@pytest.mark.parametrize("fails", ["all", "replies", "renew and leave", "open", "put"])
def test_an_engine_that_is_away_delays_no_timeout(api: Api, acquire: str, fails: str) -> None:
    async def scenario(hf: Any) -> None:
        if fails == "renew and leave":
            await go(hf.other().lock("x").acquire())
        for op in {"all": [None], "replies": [None], "renew and leave": ["renew", "leave"]}.get(fails, [fails]):
            hf.engine.unavailable(op=op, done=fails == "replies")
        began = hf.clock.now()
        try:
            await go(ACQUIRES[acquire](api, hf))
        except Unavailable, AcquireTimeout:
            pass
        else:
            assert fails in ("renew and leave", "open", "put")  # which not every acquire needs
        assert hf.clock.now() - began < TIMEOUT_S + 1
        hf.engine.available()

    api.run(scenario, patience_s=60)


@pytest.mark.parametrize(("on_busy", "outcome"), [("raise", AcquireTimeout), ("skip", None)])
def test_a_decorated_function_waits_as_long_as_it_may_before_it_is_skipped(
    api: Api, on_busy: str, outcome: Any
) -> None:
    async def scenario(hf: Any) -> None:
        lock, began = hf.lock("x", timeout_s=TIMEOUT_S, on_busy=on_busy), hf.clock.now()
        async with held(hf.other().lock("x")):
            if outcome is None:
                assert await go(decorated(api, lock)) is None
            else:
                with pytest.raises(outcome):
                    await go(decorated(api, lock))
            assert TIMEOUT_S <= hf.clock.now() - began < TIMEOUT_S + 0.1
            at_once = hf.lock("x", on_busy="skip")
            assert await go(decorated(api, at_once)) is None
            assert hf.clock.now() - began < TIMEOUT_S + 0.1
        assert await go(decorated(api, lock)) == "ran"

    api.run(scenario)


@pytest.mark.parametrize("op", ["enter", "renew"])
@pytest.mark.parametrize("fails_from", ["the start", "the release"])
def test_a_short_outage_does_not_end_a_wait_before_its_timeout(op: str, fails_from: str) -> None:
    async def scenario(hf: Any) -> None:
        lease = await hf.other().lock("x").acquire()
        hf.engine.unavailable(1, "enter", done=True)  # so the waiter has to confirm its admission
        if fails_from == "the start":
            hf.engine.unavailable(3, op)
        waiter = asyncio.ensure_future(hf.lock("x").acquire(timeout_s=60))
        await hf.clock.advance(3)
        if fails_from == "the release":
            hf.engine.unavailable(3, op)
        await lease.release()
        await hf.clock.advance(3)
        assert (await waiter).is_held

    Api("aio").run(scenario)


def test_a_job_is_not_skipped_for_its_own_claim_whose_reply_was_lost(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        hf.engine.unavailable(1, "enter", done=True)
        hf.engine.unavailable(5)
        assert await go(decorated(api, hf.lock("x", timeout_s=0, on_busy="skip"))) == "ran"

    api.run(scenario)
