"""Simplifies a failing simulator test scenario (a plan), by removing faults and machines for
as long as it still fails.
"""

from collections.abc import Callable, Iterator

from .plan import Plan

MOST_RUNS = 400
"""The maximum number of simulations that are run while searching for a simpler version of a failing test scenario."""


def shrink(plan: Plan, fails: Callable[[Plan], bool]) -> Plan:
    """Return the simplest plan for which ``fails(plan)`` is still true. It has the fewest faults and machines."""
    runs = 0
    while runs < MOST_RUNS:
        for smaller in _smaller(plan):
            runs += 1
            if fails(smaller):
                plan = smaller
                break
            if runs >= MOST_RUNS:
                break
        else:
            break
    return plan


def _smaller(plan: Plan) -> Iterator[Plan]:
    """Yield simpler variants of the test scenario ``plan``, such as ones with fewer faults or fewer machines.

    The biggest simplifications come first.
    """
    faults = plan.faults
    for size in _halves(len(faults)):
        for start in range(0, len(faults), size):
            yield plan.but(faults=faults[:start] + faults[start + size :])
    for hosts in range(1, plan.hosts):
        rates = plan.rates[:hosts] + plan.rates[plan.hosts :]
        yield plan.but(hosts=hosts, rates=rates, faults=tuple(fault for fault in faults if fault.on < hosts))
    for rounds in range(1, plan.rounds):
        yield plan.but(rounds=rounds)
    for size in _halves(len(plan.constants)):
        for start in range(0, len(plan.constants), size):
            yield plan.but(constants=plan.constants[:start] + plan.constants[start + size :])
    if plan.least_ttl_s < plan.ttl_s:
        yield plan.but(least_ttl_s=plan.ttl_s)
    if plan.keys > 1:
        yield plan.but(keys=1)
    if plan.tasks > 1:
        yield plan.but(tasks=1)
    if plan.think_s:
        yield plan.but(think_s=0.0)
    if any(rate != 1.0 for rate in plan.rates):
        yield plan.but(rates=(1.0,) * len(plan.rates))
    for at, fault in enumerate(faults):
        for simpler in (fault._replace(at=round(fault.at, 1)), fault._replace(for_s=round(fault.for_s, 1))):
            if simpler != fault and (simpler.for_s > 0 or not fault.for_s):
                yield plan.but(faults=(*faults[:at], simpler, *faults[at + 1 :]))


def _halves(size: int) -> Iterator[int]:
    """Yield ``size``, and then keep halving it, rounding down. For example, 10 gives 10, 5, 2, 1."""
    while size:
        yield size
        size //= 2
