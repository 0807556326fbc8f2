"""A wait in the simulator ends by the clock of its host, whatever happens to that clock."""

from collections.abc import Callable
from random import Random
from types import SimpleNamespace
from typing import Any, cast

import pytest

from simulator.clocks import Clock
from simulator.runtime import Link, SimulatedRuntime
from simulator.scheduler import Process, Scheduler, Task

LINK = cast(Link, SimpleNamespace(inbox="", call=None, call_many=None, listen=None, watch=None, unwatch=None))


async def sleeps(runtime: SimulatedRuntime) -> None:
    await runtime.sleep(10.0)


async def waits(runtime: SimulatedRuntime) -> None:
    assert await runtime.wait_signal(runtime.mailbox(), runtime.now() + 10.0) is None


async def shields(runtime: SimulatedRuntime) -> None:
    await runtime.shield(runtime.sleep(1000.0), 10.0)


@pytest.mark.parametrize("wait", [sleeps, waits, shields])
@pytest.mark.parametrize(
    ("befalls", "true_s"),
    [
        pytest.param([], 10.0, id="nothing"),
        pytest.param([(0.0, 0.1), (5.0, 1.0)], 14.5, id="slow and healed"),
        pytest.param([(0.0, 0.5), (5.0, 3.0), (6.0, 1.0)], 10.5, id="slow, fast and healed"),
        pytest.param([(5.0, 0.1), (105.0, 1.0)], 55.0, id="slow until then"),
        pytest.param([(4.0, 3.0)], 6.0, id="fast until then"),
    ],
)
def test_a_wait_ends_by_its_clock_though_it_drifted_meanwhile(
    wait: Callable[[SimulatedRuntime], Any], befalls: list[tuple[float, float]], true_s: float
) -> None:
    assert took_s(wait, [(at, Clock.drift, rate) for at, rate in befalls]) == pytest.approx(true_s)


@pytest.mark.parametrize("wait", [sleeps, waits, shields])
@pytest.mark.parametrize(("by_s", "true_s"), [(3.0, 7.0), (20.0, 4.0), (-3.0, 13.0)])
def test_a_wait_ends_by_its_clock_though_it_leapt_meanwhile(
    wait: Callable[[SimulatedRuntime], Any], by_s: float, true_s: float
) -> None:
    assert took_s(wait, [(4.0, Clock.leap, by_s)]) == pytest.approx(true_s)


def test_a_clock_that_drifted_twice_at_once_is_mended_whole() -> None:
    scheduler = Scheduler()
    clock = Clock(scheduler, 1.001, 1000.0, 0.0)
    clock.drift(0.1)
    clock.drift(1.1)
    clock.mend()
    assert clock.rate == 1.001
    clock.mend()
    assert clock.rate == 1.001


def took_s(
    wait: Callable[[SimulatedRuntime], Any], befalls: list[tuple[float, Callable[[Clock, float], None], float]]
) -> float:
    """In true time."""
    scheduler, process, ended = Scheduler(), Process(), list[float]()
    clock = Clock(scheduler, 1.0, 1000.0, 0.0)
    runtime = SimulatedRuntime(scheduler, process, clock, LINK, Random(1))

    async def timed() -> None:
        await wait(runtime)
        ended.append(scheduler.now)

    for at, what, amount in befalls:
        scheduler.at(at, None, lambda do: do[0](clock, do[1]), (what, amount))
    Task(scheduler, process, timed())
    scheduler.run(500.0)
    (end,) = ended
    scheduler.kill(process)
    return end


def test_what_is_due_after_a_run_is_done_in_the_next() -> None:
    scheduler, done = Scheduler(), list[str]()
    for at, what in ((1.0, "first"), (3.0, "second")):
        scheduler.at(at, None, done.append, what)
    scheduler.run(2.0)
    assert (scheduler.now, done) == (2.0, ["first"])
    scheduler.run(4.0)
    assert (scheduler.now, done) == (3.0, ["first", "second"])


def test_a_change_of_the_clock_does_not_move_a_deadline_that_has_passed() -> None:
    """A paused host records the end of its lease only when it runs again."""
    scheduler = Scheduler()
    clock = Clock(scheduler, 1.0, 0.0, 0.0)
    for at, change, size in ((4.0, clock.drift, 0.5), (6.0, clock.drift, 1.0), (8.0, clock.leap, 10.0)):
        scheduler.at(at, None, change, size)
    scheduler.run(9.0)
    assert [clock.true(local) for local in (3.0, 4.5, 6.0, 12.0, 20.0)] == pytest.approx([3.0, 5.0, 7.0, 8.0, 11.0])
