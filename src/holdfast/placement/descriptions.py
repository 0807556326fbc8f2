"""Describes a change of nodes for users."""

from __future__ import annotations

from collections.abc import Sequence

from .base import Placement
from .plan import Plan, Step


def in_words(before: Placement, after: Placement, plan: Plan) -> str:
    """Say in a few sentences how the nodes differ, and how much data ``plan`` moves."""
    old, new = before.nodes, after.nodes
    came, gone = [name for name in new if name not in old], [name for name in old if name not in new]
    other = [name for name in new if name in old and new[name].weight != old[name].weight]
    zones = [name for name in new if name in old and new[name].zone != old[name].zone]
    changes = [_names_and_verb(names, *verbs) for names, verbs in (
        (came, ("joins", "join")), (gone, ("leaves", "leave")),
        (other, ("has another weight", "have another weight")), (zones, ("is in another zone", "are in another zone")),
    ) if names]  # fmt: skip
    unit = "keys" if plan.replicas == 1 else "copies"
    text = f"{'; '.join(changes)}. " if changes else "No node changes. "
    if not plan.steps:
        return f"{text}Nothing moves."
    text += f"{percent(plan.moved)} of the {unit} move"
    sources, targets = {loser(step) for step in plan.steps}, {step.target for step in plan.steps}
    if len(targets) == 1:
        text += f", all to {min(targets)}"
    if len(sources) == 1:
        text += f", all from {min(sources)}"
    text += f"; {plan.ideal:.1%} would move if the data were spread exactly by node weight. "
    changed = {*came, *gone, *other, *zones}
    idle = sum(step.size for step in plan.steps
               if step.target not in changed and loser(step) not in changed)  # fmt: skip
    if not idle:
        return text + "Nothing moves between nodes that did not change."
    part = idle / sum(step.size for step in plan.steps)
    return text + f"{percent(part)} of the moved data goes between nodes that did not change."


def percent(part: float) -> str:
    return f"{part:.1%}" if part >= 0.0005 or not part else "under 0.1%"


def _names_and_verb(names: Sequence[str], one: str, many: str) -> str:
    """Return a phrase such as "cache-1 joins" or "5 nodes join"."""
    if len(names) == 1:
        return f"{names[0]} {one}"
    if len(names) <= 3:
        return f"{', '.join(names[:-1])} and {names[-1]} {many}"
    return f"{len(names)} nodes {many}"


def loser(step: Step) -> str:
    """Return the node that gives up the step's keys. The ``source`` may be any replica, and may well keep them."""
    return step.source if step.drop is None else step.drop
