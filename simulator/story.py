"""Formats the result of a simulated test run as readable text: the violated guarantees, and
the events that led to them.
"""

from __future__ import annotations

from collections.abc import Iterator

from holdfast.lab.history import Event

from .plan import Plan
from .simulation import Outcome

MOST_LINES = 60
"""The number of events to show. These are the last ones before the violation."""


def command(plan: Plan) -> str:
    """Return the shell command that reruns the simulation of the test scenario ``plan``."""
    return f"python -m simulator --protocol {plan.protocol} --seeds {plan.seed}"


def story(outcome: Outcome) -> str:
    """Return a multi-line report on a simulated test run. It lists the guarantees that were violated, and the
    events that led up to that.
    """
    plan = outcome.plan
    found = [f"VIOLATION {text}" for text in outcome.violations[:3]] or ["nothing was violated"]
    proofs = [event for verdict in outcome.verdicts for one in verdict.violations[:1] for event in one.events]
    last = max((event["at"] for event in proofs), default=float("inf"))
    lines = [_line(event, event in proofs) for event in outcome.events if event["at"] <= last]
    skipped = len(lines) - MOST_LINES
    if skipped > 0:
        lines = [f"  … {skipped} events before", *lines[-MOST_LINES:]]
    return "\n".join([*found, *_scene(plan), *lines])


def _scene(plan: Plan) -> Iterator[str]:
    """Yield one line of text that summarises a simulation's settings, such as its seed and its
    numbers of machines and faults.
    """
    spec = "clocks and servers behave as specified" if plan.tame else "clocks and servers may break their specification"
    yield (
        f"{plan.protocol}, seed {plan.seed}: {plan.hosts} hosts of {plan.tasks} tasks, {plan.rounds} rounds each, "
        f"{plan.keys} keys, leases of {plan.ttl_s:g} s, {len(plan.faults)} faults; {spec}"
    )
    if plan.constants:
        yield ", ".join(f"{key} = {value}" for key, value in plan.constants)


def _line(event: Event, proves: bool) -> str:
    """Format a simulation event as one line of text.

    ``proves`` says that the event is evidence of a violated guarantee. The line then starts with ">".
    """
    rest = {name: value for name, value in event.items() if name not in ("at", "what", "who")}
    details = " ".join(f"{name}={value}" for name, value in rest.items())
    return f"{'>' if proves else ' '} {event['at']:10.4f}  {event.get('who', ''):4} {event['what']:8} {details}"
