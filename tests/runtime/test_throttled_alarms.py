"""When many waits end, in virtual time."""

import asyncio

import pytest

from holdfast._runtime import throttled_alarms
from tests.support.slow_server import VirtualLoop


def ends_of(deadlines, cost_s=0.0, step_s=0.0):
    """Return when each wait ends, if each task then takes ``cost_s``, and other work ``step_s`` of each round."""
    loop = VirtualLoop()
    alarms = throttled_alarms.ThrottledAlarms(loop, loop.time)

    async def wait(deadline):
        alarms.add(deadline, waiter := loop.create_future())
        await waiter
        loop.now += cost_s
        return loop.now

    async def main():
        waits = asyncio.gather(*map(wait, deadlines))
        while step_s and not waits.done():
            loop.now += step_s
            await asyncio.sleep(0)
        return await waits

    with asyncio.Runner(loop_factory=lambda: loop) as runner:
        return runner.run(main())


def test_a_few_waits_end_on_time_in_whatever_order_they_began():
    assert ends_of([3, 1, 2, 2]) == pytest.approx([3, 1, 2, 2], abs=0.001)


def test_many_waits_that_cost_nothing_end_on_time():
    assert max(ends_of([1] * 6000)) < 1.02


def test_many_waits_leave_most_of_the_time_to_other_work():
    busy_s = 500 * 0.0002
    assert max(ends_of([1] * 500, cost_s=0.0002)) - 1 == pytest.approx(4 * busy_s, rel=0.15)


def test_a_stream_that_needs_most_of_the_time_gets_it_before_it_is_two_seconds_late():
    deadlines = [number / 800 for number in range(16_000)]
    ends = ends_of(deadlines, cost_s=0.001)
    assert max(end - deadline for end, deadline in zip(ends, deadlines, strict=True)) < throttled_alarms.MOST_OVERDUE_S


def test_long_rounds_of_other_work_delay_many_waits_only_by_two_seconds():
    assert max(ends_of([1] * 6000, step_s=0.02)) < 1 + throttled_alarms.MOST_OVERDUE_S + 0.1


def test_a_stall_delays_the_next_wait_only_by_itself():
    _, second = ends_of([1, 2], cost_s=1)
    assert second == pytest.approx(3, abs=2 * throttled_alarms.LONGEST_REST_S)
