"""What `AcquireTimeout` tells a user."""

import re
from collections.abc import Callable
from typing import Any

import pytest

from holdfast import AcquireTimeout, Poll
from holdfast.core.locks.timeouts import refusal_of
from holdfast.store.maintenance import map_cell
from tests.support.apis import Api, go

WAITS: dict[str, tuple[Callable[[Any], Any], str]] = {
    "lock": (lambda hf: hf.lock("job").acquire(2.5), "hf.lock('job').holders() or `holdfast status`"),
    "polling": (lambda hf: hf.lock("job", strategy=Poll(), timeout_s=2.5).acquire(), "hf.lock('job').holders()"),
    "sticky": (lambda hf: hf.lock("job", sticky=True).acquire(2.5), "hf.lock('job').holders()"),
    "set": (lambda hf: hf.locks(["free", "job"]).acquire(2.5), "lock:job"),
    "campaign": (lambda hf: hf.election("job").campaign(timeout_s=2.5), "election.leader()"),
    "hand-over": (lambda hf: hf.election("job").hand_over(timeout_s=2.5), "no other candidate"),
    "barrier": (lambda hf: hf.barrier("start", 2).wait(2.5), "did not open"),
    "latch": (lambda hf: hf.latch("end", 2).wait(2.5), "did not open"),
}


@pytest.mark.parametrize("kind", WAITS)
def test_a_timeout_says_how_long_the_call_waited_and_for_what(api: Api, kind: str) -> None:
    wait, advice = WAITS[kind]

    async def scenario(hf: Any) -> None:
        await go(hf.lock("job").acquire())
        await go(hf.election("job").campaign())
        with pytest.raises(AcquireTimeout, match=r"; this call waited 2\.5 s") as raised:
            await go(wait(hf))
        assert advice in str(raised.value)

    api.run(scenario)


def test_the_message_costs_no_look_at_the_queue(api: Api, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(hf: Any) -> None:
        await go(hf.lock("job").acquire())
        monkeypatch.setattr(hf.engine, "look", lambda *_: pytest.fail("the queue was read"))
        with pytest.raises(AcquireTimeout, match="shows who has it"):
            await go(hf.lock("job").acquire(1))

    api.run(scenario)


TAKES: dict[str, Callable[[Any], Any]] = {
    "lock": lambda hf: hf.lock("Ann's job").acquire(1),
    "set": lambda hf: hf.locks(["job", "other"]).acquire(1),
    "set at once": lambda hf: hf.locks(["job", "other"]).acquire(0),
    "rwlock": lambda hf: hf.rwlock("job").write().acquire(1),
    "semaphore": lambda hf: hf.semaphore("job", 1).acquire(1),
    "election": lambda hf: hf.election("job").campaign(timeout_s=1),
}


@pytest.mark.parametrize("kind", TAKES)
def test_the_advised_call_finds_the_holder(api: Api, kind: str) -> None:
    async def scenario(hf: Any) -> None:
        await go(TAKES[kind](hf))
        with pytest.raises(AcquireTimeout) as raised:
            await go(TAKES[kind](hf))
        (call,) = re.findall(r" \((.+) or `holdfast status`", str(raised.value))
        objects = {"rwlock": hf.rwlock("job"), "semaphore": hf.semaphore("job", 1), "election": hf.election("job")}
        assert await go(eval(call, {"hf": hf, **objects}))

    api.run(scenario)


def test_no_call_is_advised_for_an_internal_lock(api: Api) -> None:
    async def scenario(hf: Any) -> None:
        error = refusal_of(hf.session, map_cell.turnstile_of(hf.capabilities, "users"), 15)
        assert str(error) == "store:users is taken by another holder"

    api.run(scenario)
