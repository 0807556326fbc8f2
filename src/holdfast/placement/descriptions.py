"""Describes a change of nodes for users."""

from collections.abc import Sequence

from .base import Placement
from .plan import Plan, Step


def in_words(before: Placement, after: Placement, plan: Plan) -> str:
    """Say in a few sentences how the nodes differ, and how much data ``plan`` moves."""
    changes = _changed_nodes(before, after)
    phrases = [_names_and_verb(names, *verbs) for verbs, names in changes.items() if names]
    text = f"{'; '.join(phrases)}. " if phrases else "No node changes. "
    if not plan.steps:
        return f"{text}Nothing moves."
    changed = {name for names in changes.values() for name in names}
    return f"{text}{_amount_moved(plan)} {_needless_moves(plan, changed)}"


def _changed_nodes(before: Placement, after: Placement) -> dict[tuple[str, str], list[str]]:
    """Return the names of the nodes for each kind of change. The key has its verb for one node and for several."""
    old = before.nodes
    new = after.nodes
    staying = [name for name in new if name in old]
    return {
        ("joins", "join"): [name for name in new if name not in old],
        ("leaves", "leave"): [name for name in old if name not in new],
        ("has another weight", "have another weight"): [
            name for name in staying if new[name].weight != old[name].weight
        ],
        ("is in another zone", "are in another zone"): [name for name in staying if new[name].zone != old[name].zone],
    }


def _amount_moved(plan: Plan) -> str:
    unit = "keys" if plan.replicas == 1 else "copies"
    text = f"{percent(plan.moved)} of the {unit} move"
    targets = {step.target for step in plan.steps}
    if len(targets) == 1:
        text += f", all to {min(targets)}"
    sources = {loser(step) for step in plan.steps}
    if len(sources) == 1:
        text += f", all from {min(sources)}"
    return f"{text}; {plan.ideal:.1%} would move if the data were spread exactly by node weight."


def _needless_moves(plan: Plan, changed: set[str]) -> str:
    needless = sum(step.size for step in plan.steps if step.target not in changed and loser(step) not in changed)
    if not needless:
        return "Nothing moves between nodes that did not change."
    part = needless / sum(step.size for step in plan.steps)
    return f"{percent(part)} of the moved data goes between nodes that did not change."


def percent(part: float) -> str:
    return f"{part:.1%}" if part >= 0.0005 or not part else "under 0.1%"


def _names_and_verb(names: Sequence[str], singular: str, plural: str) -> str:
    """Return a phrase such as "cache-1 joins" or "5 nodes join"."""
    if len(names) == 1:
        return f"{names[0]} {singular}"
    if len(names) <= 3:
        return f"{', '.join(names[:-1])} and {names[-1]} {plural}"
    return f"{len(names)} nodes {plural}"


def loser(step: Step) -> str:
    """Return the node that gives up the step's keys. The ``source`` may be any replica, and may well keep them."""
    return step.source if step.drop is None else step.drop
