"""Programs that call ``batched``: random ones, and fixed ones that are disturbed at each of their places in turn.

In all of them, a rival client holds the lock while callers of the first client arrive. It releases at about the time at
which the hasty callers give up. So there is a race between a caller that gives up, one that gets its turn, and a batch
that takes items.
"""

import itertools
from collections.abc import Callable, Iterator
from dataclasses import replace
from random import Random
from typing import Literal, NamedTuple

from .finder import Finder
from .plan import PATIENT_S, STALL_S, Disturbance, LockUse, Outcome, Plan, Step

HASTY_S = 0.2

LOCKS = (
    LockUse("a", options=(("timeout_s", PATIENT_S),)),
    LockUse("a", options=(("timeout_s", HASTY_S),)),
    LockUse("a", options=(("timeout_s", PATIENT_S), ("max_waiters", 3))),
    LockUse("a", client=1),
)
PATIENT, HASTY, BOUNDED, OF_RIVAL = range(len(LOCKS))

RIVAL, IN_HANDLER, FIRST_CALLER = range(1, 4)
"""The variables of the steps, which are also their items. Further callers have the following numbers."""

LARGE = 500
MAX_SIZES = (LARGE, LARGE, LARGE, 2)
"""Calls that differ in this option cannot share a batch."""

ALL_WAIT_S = 0.09
"""By this time all callers of a fixed program are asleep."""

PLACES = 400
"""A random disturbance of a thread comes at one of so many places, which is about as many as a leader's call has."""


def draw(seed: int, words: frozenset[str]) -> Plan:
    """Return a random program. ``words`` has its host, and may allow disturbances and a close."""
    random = Random(f"batched {seed}")
    callers: list[tuple[Step, ...]] = []
    for item in range(FIRST_CALLER, FIRST_CALLER + random.randint(3, 6)):
        lock = random.choice((PATIENT, PATIENT, HASTY, HASTY, HASTY, BOUNDED))
        call = _submit(item, lock, random.choice(MAX_SIZES))
        if random.random() < 0.15:
            call = Step("block", "with", lock, item, bodies=((_sleep(0.004),),))
        is_late = random.random() < 0.2  # it arrives as the first batch begins
        at_s = HASTY_S * is_late + random.uniform(0.02, 0.04)
        callers.append((_sleep(at_s), replace(call, disturbance=_disturbance(random, words, is_main=not callers))))
    if "close" in words and random.random() < 0.5:
        callers.append((_sleep(HASTY_S + random.uniform(0.02, 0.06)), Step("close")))
    rival = _rival(HASTY_S + random.uniform(0.0, 0.03))
    main = (Step("children", "leave", bodies=(rival, *callers[1:])), *callers[0])
    return Plan(seed, words, LOCKS, (main,), switch_chance=random.choice((0.0, 0.002, 0.01, 0.03)))


def _disturbance(random: Random, words: frozenset[str], *, is_main: bool) -> Disturbance | None:
    possible = {"time-limit", "stall", "cancel"} | ({"ctrl-c", "handler"} if is_main else set())
    kinds = sorted(words & possible)
    if not kinds or not (is_main or random.random() < 0.3):
        return None
    kind = random.choice(kinds)
    place = random.randrange(8 if kind == "cancel" else random.choice((30, PLACES)))
    return _at(kind, place, from_s=random.choice((0.0, HASTY_S)))


def _at(kind: str, place: int, *, from_s: float) -> Disturbance:
    # The handler is hasty, since it may wait for the call that it interrupts.
    handler = (_submit(IN_HANDLER, HASTY),) if kind == "handler" else ()
    return Disturbance(kind, (place,), is_caught=True, handler=handler, from_s=from_s)


def _submit(item: int, lock: int, max_size: int = LARGE) -> Step:
    return Step("submit", target=lock, lease=item, amount=max_size)


def _sleep(delay_s: float) -> Step:
    return Step("sleep", amount=round(delay_s, 4))


def _rival(work_s: float) -> tuple[Step, ...]:
    return (Step("block", "with", OF_RIVAL, RIVAL, bodies=((_sleep(work_s),),)),)


class Scene(NamedTuple):
    """Which of three callers is disturbed, whether it is about to time out, and what disturbs it."""

    disturbed: Literal["leader", "follower"]
    patience: Literal["patient", "hasty"]
    kind: Literal["ctrl-c", "handler", "stall", "cancel"]

    def __str__(self) -> str:
        return "-".join(self)


SCENES = [
    Scene(disturbed, patience, kind)
    for disturbed in ("leader", "follower")
    for patience in ("patient", "hasty")
    for kind in ("ctrl-c", "handler", "stall", "cancel")
]


def plan_of(scene: Scene, place: int) -> Plan:
    """Return the program of a scene, with its disturbance at ``place``."""
    callers = [(_sleep(0.02 * (1 + number)), _submit(FIRST_CALLER + number, PATIENT)) for number in range(3)]
    pause, call = callers.pop(0 if scene.disturbed == "leader" else 1)
    from_s = 0.0 if scene.kind == "cancel" else ALL_WAIT_S  # a task has only a few places, which are its waits
    lock = HASTY if scene.patience == "hasty" else PATIENT
    call = replace(call, target=lock, disturbance=_at(scene.kind, place, from_s=from_s))
    # The lock becomes free while a hasty caller is stalled, or in its handler, on its way out.
    rival = _rival(pause.amount + HASTY_S + STALL_S / 4)
    main = (Step("children", "leave", bodies=(rival, *callers)), pause, call)
    host = "tasks" if scene.kind == "cancel" else "threads"
    return Plan(place, frozenset({host, scene.kind}), LOCKS, (main,))


def sweep(
    finder: Finder, scene: Scene, *, stride: int = 1, prepare: Callable[[], object] | None = None
) -> Iterator[tuple[Plan, Outcome]]:
    """Yield a run for every ``stride``-th place of the disturbed call, and one that nothing disturbs."""
    for place in itertools.count(0, stride):
        plan = replace(plan_of(scene, place), prepare=prepare)
        outcome = finder.run(plan)
        yield plan, outcome
        if not outcome.was_disturbed:
            return
