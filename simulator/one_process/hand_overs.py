"""Fixed programs in which a claim goes from one caller to the next, disturbed at each of its places in turn.

Three callers of one client queue for a lock: the *giver*, its *heir*, and one more. The giver or the heir is disturbed.
Besides the usual checks, the callers behind it must soon get the lock.
"""

import itertools
from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Literal, NamedTuple

from .finder import Finder
from .plan import TTL_S, Check, Disturbance, LockUse, Outcome, Plan, Step

GIVER, HEIR, LAST, FIRST, RIVAL, IN_HANDLER = range(1, 7)
"""The variables of the acquisitions."""

PATIENT, HASTY, OF_RIVAL = range(3)
"""The numbers of the locks."""

WORK_S = 0.001
HASTY_S = 0.2

ALL_WAIT_S = 0.09
"""By this time all callers are asleep, and nothing has been passed on."""

SERVED_S = TTL_S / 5
"""By this time the others have had the lock. No renewal has come yet that could repair a hand-over."""


class Scene(NamedTuple):
    """What is passed on, who is disturbed, and by what."""

    passed: Literal["admitted", "waiting", "sticky"]
    disturbed: Literal["giver", "heir"]
    kind: Literal["ctrl-c", "handler", "cancel"]

    def __str__(self) -> str:
        return "-".join(self)


SCENES = [
    Scene(passed, disturbed, kind)
    for passed in ("admitted", "waiting", "sticky")
    for disturbed in ("giver", "heir")
    for kind in ("ctrl-c", "handler", "cancel")
]


def plan_of(scene: Scene, place: int) -> Plan:
    """Return the program of a scene, with its disturbance at ``place``."""
    is_waiting = scene.passed == "waiting"  # the giver times out behind the rival
    sticky = (("sticky", True),) if scene.passed == "sticky" else ()
    locks = (
        LockUse("a", options=(*sticky, ("timeout_s", TTL_S / 2))),
        LockUse("a", options=(*sticky, ("timeout_s", HASTY_S))),
        LockUse("a", client=1),
    )
    callers = {
        RIVAL: _visit(RIVAL, OF_RIVAL, at_s=0.0, work_s=2 * HASTY_S if is_waiting else 0.1),
        FIRST: _visit(FIRST, PATIENT, at_s=0.02),  # a client's first waiter shares nothing
        GIVER: _visit(GIVER, HASTY if is_waiting else PATIENT, at_s=0.04),
        HEIR: _visit(HEIR, PATIENT, at_s=0.06),
        LAST: _visit(LAST, PATIENT, at_s=0.08),
    }
    pause, block = callers.pop(GIVER if scene.disturbed == "giver" else HEIR)
    in_handler = Step("block", "with", HASTY, IN_HANDLER, bodies=((),))  # it may wait for the call that it interrupts
    disturbance = Disturbance(
        scene.kind,
        (place,),
        at_exit=scene.disturbed == "giver" and not is_waiting,
        is_caught=True,
        handler=(in_handler,) if scene.kind == "handler" else (),
        from_s=0.0 if scene.kind == "cancel" else ALL_WAIT_S,  # a task has only a few places, which are its waits
    )
    main = (Step("children", "leave", bodies=tuple(callers.values())), pause, replace(block, disturbance=disturbance))
    host = "tasks" if scene.kind == "cancel" else "threads"
    return Plan(place, frozenset({host, scene.kind}), locks, (main,))


def _visit(variable: int, lock: int, *, at_s: float, work_s: float = WORK_S) -> tuple[Step, Step]:
    work = Step("sleep", amount=work_s)
    return Step("sleep", amount=at_s), Step("block", "with", lock, variable, bodies=((work,),))


def sweep(
    finder: Finder, scene: Scene, *, first: int = 0, stride: int = 1, prepare: Callable[[], object] | None = None
) -> Iterator[tuple[Plan, Outcome]]:
    """Yield a run for every ``stride``-th place of the disturbed call, and one that nothing disturbs."""
    for place in itertools.count(first, stride):
        plan = replace(plan_of(scene, place), prepare=prepare)
        outcome = finder.run(plan)
        yield plan, outcome if outcome.broken else _with_check_of_others(scene, outcome)
        if not outcome.was_disturbed:
            return


def _with_check_of_others(scene: Scene, outcome: Outcome) -> Outcome:
    for variable in (LAST, HEIR) if scene.disturbed == "giver" else (LAST,):
        if not any(event.what == f"holds 'a' as v{variable}" and event.at_s < SERVED_S for event in outcome.events):
            return replace(outcome, broken=Check.SERVED, why=f"v{variable} has not got the lock after {SERVED_S:g} s")
    return outcome
