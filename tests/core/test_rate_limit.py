"""Rate limits: at most so many calls in any period, whoever makes them. In virtual time, with both APIs."""

import asyncio
import pickle
from typing import Any

import pytest

from holdfast import AcquireTimeout, Misuse, RateLimited, Unavailable
from holdfast.core.locks import lease
from tests.support.apis import Api, go


def test_all_processes_together_stay_within_the_limit(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        limits = [client.rate_limit("api", 5, per_s=60) for client in (hf, hf.other())]
        calls: list[float] = []
        while len(calls) < 23:
            if await go(limits[len(calls) % 2].take()):
                calls.append(hf.clock.now())
            else:
                await go(hf.clock.advance(1))
        assert all(later - first >= 59.9 for first, later in zip(calls, calls[5:], strict=False))
        assert calls[-1] - calls[0] < 4 * 60 + 5, "and they use it up"

    api.run(scenario)


def test_a_call_that_is_not_allowed_now_is_refused_at_once(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        limit = hf.rate_limit("api", 2, per_s=10)
        assert [await go(limit.take()) for _ in range(3)] == [True, True, False]
        with pytest.raises(AcquireTimeout):
            await go(limit.wait(timeout_s=3))
        await go(limit.wait(timeout_s=8))

    api.run(scenario)


def test_a_process_that_ends_gives_no_calls_back(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        ends = hf.other()
        assert await go(ends.rate_limit("api", 1).take())
        await go(ends.close() if api.name == "sync" else ends.aclose())
        assert not await go(hf.rate_limit("api", 1).take())

    api.run(scenario)


def test_a_limit_can_change_while_it_is_in_use(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        for _ in range(2):
            assert await go(hf.rate_limit("api", 2).take())
        assert not await go(hf.rate_limit("api", 2).take())
        assert await go(hf.other().rate_limit("api", 3).take())

    api.run(scenario)


@pytest.mark.parametrize("call", ["wait", "take"])
def test_a_process_that_is_paused_for_longer_than_the_period_asks_again(
    api: Api, call: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    pauses = [7.0, 0.0]  # seconds after the first and the second permit

    def pausing(acquire: Any) -> Any:
        async def paused(session: Any, *args: Any, **options: Any) -> Any:
            found = await acquire(session, *args, **options)
            if pause_s := pauses.pop(0):
                await session.runtime.sleep(pause_s)
            return found

        return paused

    for name in ("acquire", "try_acquire"):
        monkeypatch.setattr(lease, name, pausing(getattr(lease, name)))

    async def scenario(hf: Any) -> None:
        await go(getattr(hf.rate_limit("api", 1, per_s=5), call)())
        assert pauses == []

    api.run(scenario)


@pytest.mark.parametrize("call", ["wait", "take"])
def test_a_call_that_failed_does_not_count(api: Api, call: str) -> None:
    async def scenario(hf: Any) -> None:
        limit = hf.rate_limit("api", 1, per_s=600)
        with hf.engine.unavailable(op="renew"), pytest.raises(Unavailable):
            await go(getattr(limit, call)())
        assert await go(limit.take())

    api.run(scenario)


def test_a_wrong_limit_is_refused(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        for wrong in ({"calls": 0}, {"calls": 1.5}, {"calls": 1, "per_s": 0}, {"calls": 1, "per_s": "60"}):
            with pytest.raises(Misuse, match=r"calls|per_s"):
                hf.rate_limit("api", **wrong)
        for name in ("", None, b"api"):
            with pytest.raises(Misuse, match="a name must be"):
                hf.rate_limit(name, 1)

    api.run(scenario)


def test_a_refusal_says_when_to_try_again(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        limit = hf.rate_limit("api", 3, per_s=60)
        for _ in range(3):
            assert await go(limit.retry_after_s()) == 0
            await go(limit.wait())
            await go(hf.clock.advance(10))
        with pytest.raises(RateLimited, match=r"^the rate limit 'api' \(3 in 60 s\) .* again in 30.0 s$") as refused:
            await go(limit.wait(timeout_s=0))
        after_s = pickle.loads(pickle.dumps(refused.value)).retry_after_s
        assert after_s == await go(limit.retry_after_s()) == 30
        assert await go(hf.rate_limit("api", 1, per_s=60).retry_after_s()) == 50, "a lower limit needs more to expire"
        with hf.engine.unavailable(op="look"), pytest.raises(RateLimited, match=r"in 60\.0 s"):
            await go(limit.wait(timeout_s=0))
        await go(hf.clock.advance(await go(limit.retry_after_s())))
        assert await go(limit.take())

    api.run(scenario)


def test_a_refusal_names_one_period_at_most(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        limit = hf.rate_limit("api", 1, per_s=60)
        # A permit of a longer period stands for whatever makes the estimate long.
        assert await go(hf.other().rate_limit("api", 1, per_s=600).take())
        with pytest.raises(RateLimited, match=r"try again in 60\.0 s") as refused:
            await go(limit.wait(timeout_s=0))
        assert refused.value.retry_after_s == 60
        assert await go(limit.retry_after_s()) == 600

    api.run(scenario)


def test_the_time_to_try_again_comes_after_all_waiters() -> None:
    async def scenario(hf: Any) -> None:
        limit, waits, times = hf.rate_limit("api", 2, per_s=600), list[Any](), list[float]()
        for _ in range(6):
            times.append(hf.clock.now() + await limit.retry_after_s())
            waits.append(asyncio.create_task(limit.wait()))
            await hf.clock.advance(50)
        assert [round(at - times[0]) for at in times] == [0, 50, 600, 650, 1200, 1250]
        await hf.clock.advance(times[-1] + 1 - hf.clock.now())
        assert all(wait.done() for wait in waits)

    Api("aio").run(scenario)


def test_a_pickled_refusal_keeps_its_class_and_its_wait() -> None:
    error = RateLimited("no more calls")
    error.retry_after_s = 3.0
    loaded = pickle.loads(pickle.dumps(error))
    assert (type(loaded), loaded.args, vars(loaded)) == (RateLimited, error.args, vars(error))


def test_a_refusal_by_a_large_limit_does_not_read_its_calls(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        limit = hf.rate_limit("api", 201, per_s=60)
        while await go(limit.take()):
            pass
        await go(hf.clock.advance(10))
        with pytest.raises(RateLimited) as refused:
            await go(limit.wait(timeout_s=0))
        assert (refused.value.retry_after_s, await go(limit.retry_after_s())) == (60, 50)

    api.run(scenario)


def test_a_heavy_call_waits_until_enough_calls_have_expired(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        limit = hf.rate_limit("tokens", 10, per_s=60)
        for weight in (2, 3, 4):
            assert await go(limit.take(weight=weight))
            await go(hf.clock.advance(10))
        assert [await go(limit.retry_after_s(weight=weight)) for weight in (1, 2, 3, 4, 6, 7)] == [
            0,
            30,
            30,
            40,
            40,
            50,
        ]
        with pytest.raises(RateLimited, match="that weigh 4") as refused:
            await go(limit.wait(0, weight=4))
        assert refused.value.retry_after_s == 40
        await go(limit.wait(41, weight=4))
        assert await go(limit.remaining()) == 2
        assert await go(hf.rate_limit("tokens", 5, per_s=60).remaining()) == 0
        await go(limit.reset())
        assert await go(limit.remaining()) == 10

    api.run(scenario)


@pytest.mark.parametrize("weight", [11, 0, -1, 1.5, "2", None])
def test_a_weight_that_can_never_fit_is_refused(hf: Any, weight: Any) -> None:
    limit = hf.rate_limit("tokens", 10)
    for call in (limit.take, limit.wait, limit.retry_after_s):
        with pytest.raises(Misuse, match="weight must be a whole number from 1 to 10"):
            call(weight=weight)


def test_two_periods_of_one_name_are_logged_once(hf: Any, caplog: pytest.LogCaptureFixture) -> None:
    for name, calls, per_s in [("a", 2, 1), ("a", 3, 1), ("b", 2, 60)]:
        assert hf.rate_limit(name, calls, per_s).take()
    assert not caplog.text
    for user in ("ann", "bob"):
        assert hf.rate_limit(user, 2, 1).take()
        assert hf.rate_limit(user, 100, 86_400).take()
    (message,) = caplog.messages
    assert "'ann' (100 in 86400 s) shares its name" in message


def test_the_longer_period_of_another_process_is_logged(hf: Any, caplog: pytest.LogCaptureFixture) -> None:
    hf.semaphore("rate:ann", 100, ttl_s=86_400).acquire().detach()
    assert hf.rate_limit("ann", 1, 1).retry_after_s() == 86_400
    assert "shares its name" in caplog.text
