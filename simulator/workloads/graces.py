"""Checks that a member of partitions which comes back within its ``grace_s`` is not given up."""

from typing import NamedTuple

from holdfast.core.partitions.assignment import Assignment
from holdfast.lab.checkers import Verdict
from holdfast.lab.history import Event

from ..host import Host
from ..plan import Plan

SURE_SHARE = 0.95
"""The share of a grace that passes before a fast clock can see its end."""


class Grace(NamedTuple):
    """The grace of a member that has left."""

    until: float
    epoch: int
    """The epoch of an assignment that still had the member."""


def begun(host: Host, address: str, member_id: str) -> Grace | None:
    """Return the grace of a member that is about to leave, or None if the stored assignment gives it none."""
    # A member that has lost its membership has no id, like a worker whose grace has already begun.
    if member_id and (stored := host.backend.cell(address)):
        assignment = Assignment.load(stored)
        for worker in assignment.workers:
            if worker.id == member_id and worker.grace_s:
                return Grace(host.environment.scheduler.now + SURE_SHARE * worker.grace_s, assignment.epoch)
    return None


def note_return(host: Host, address: str, member_id: str, grace: Grace) -> None:
    """Record whether a member that came back within ``grace`` was given up since it left."""
    is_still_member = any(id == member_id for _, id, _ in host.backend.status())
    stored = host.backend.cell(address)
    if not (is_still_member and stored):
        return
    assignment = Assignment.load(stored)
    changes = assignment.history[::-1][: max(0, assignment.epoch - grace.epoch)]
    was_given_up = any(f"{host.name} did not come back" in change.why for change in changes)
    host.note("returned", key=address, was_given_up=was_given_up)


def check(plan: Plan, events: list[Event]) -> Verdict:
    """Judge the returns of a tame run. In a wild one, a clock may jump over a whole grace."""
    verdict = Verdict("grace")
    for event in events:
        if plan.tame and event["what"] == "returned":
            verdict.checked += 1
            if event["was_given_up"]:
                verdict.add("cut short", f"{event['who']} came back within its grace, but was given up", event)
    return verdict
