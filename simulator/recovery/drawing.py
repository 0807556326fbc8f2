"""Draws the scene of a seed. Each load is one that a plain queue serves in full, even if all messages are slow."""

import math
from dataclasses import replace
from random import Random
from typing import NamedTuple, get_args

from holdfast.core.locks.options import QUEUE
from holdfast.core.locks.waiting import Adaptive, Backoff, Poll, Strategy

from .scene import JITTER, PERIOD_S, Manner, Recipe, Scene, Stream, Trigger, TriggerKind

RECIPES: tuple[Recipe, ...] = get_args(Recipe)
TRIGGERS: tuple[TriggerKind, ...] = get_args(TriggerKind)

MANNERS: dict[Recipe, tuple[Manner, ...]] = {
    "lock": ("wait", "wait", "wait", "try", "skip", "skip", "cancel"),
    "semaphore": ("wait", "wait", "wait", "try", "skip", "cancel"),
    "rwlock": ("wait", "wait", "wait", "try", "skip", "cancel"),
    "rate": ("wait", "wait", "wait", "try", "cancel"),
    "once": ("wait", "wait", "wait", "cancel"),
}
STRATEGIES: tuple[Strategy, ...] = (*[QUEUE] * 9, Adaptive(), Backoff(0.05), Poll(0.2))

MOST_LOAD = 0.6
"""The share of a lock's time or permits that a stream uses at most. The rest clears a backlog within two timeouts."""

ONCE_TRIPS = 6
"""The round trips of a call of `once` that does the work."""


class Shape(NamedTuple):
    """The choices for a stream, and for what surrounds it."""

    round_trips_s: tuple[float, ...] = (0.001, 0.01, 0.03, 0.08)
    timeouts_s: tuple[float, ...] = (0.0, 0.0, 0.05, 0.3, 1.0, 2.0)
    rates_per_s: tuple[int, ...] = (20, 40)
    names: tuple[int, ...] = (1, 1, 3, 12, 40)
    shares: tuple[tuple[int, ...], ...] = ((1,), (1, 1), (6, 1), (8, 1, 1))
    has_stuck_locks: bool = False


ONE_LARGE = ((1,), (1,), (9, 1))

ANY = Shape()
HASTY = Shape(
    round_trips_s=(0.08, 0.12), timeouts_s=(0.02, 0.05, 0.3), rates_per_s=(50, 70), names=(1,), shares=ONE_LARGE
)
MANY_NAMES = Shape(timeouts_s=(0.5, 1.0), rates_per_s=(40, 60), names=(10, 12, 24), shares=ONE_LARGE)
BESIDE_STUCK_LOCKS = Shape(
    round_trips_s=(0.03, 0.08), timeouts_s=(0.05, 0.3, 1.0), names=(1, 1, 3), shares=ONE_LARGE, has_stuck_locks=True
)
SHAPES = (ANY, HASTY, MANY_NAMES, BESIDE_STUCK_LOCKS)
"""Failures feed themselves only under several conditions at once, which independent draws would seldom meet."""

SIDE = Shape(timeouts_s=(0.0, 0.05, 0.3, 1.0), rates_per_s=(10,), shares=((1,), (1, 1), (2, 1)))


def scene_of(seed: int) -> Scene:
    """Return the scene of a seed. Consecutive seeds go through all pairs of a recipe and a trigger."""
    random = Random(f"recovery:{seed}")
    recipe = RECIPES[seed % len(RECIPES)]
    kind = TRIGGERS[seed // len(RECIPES) % len(TRIGGERS)]
    shape = random.choice(SHAPES)
    round_trip_s = random.choice(shape.round_trips_s)
    if recipe == "lock" and shape is HASTY:  # one mutex cannot serve that rate
        round_trip_s = min(ANY.round_trips_s)
        streams = [_workers(random)]
    else:
        streams = _streams(random, recipe, shape, JITTER * round_trip_s)
    timeout_s = streams[0].timeout_s
    trigger = Trigger(
        kind,
        at=round(max(1.5, timeout_s) + 0.5 * random.random(), 3),
        for_s=round(random.choice((0.8, 1.5, 2.5)) + (0.0 if kind == "stall" else timeout_s), 3),
        spike_calls=random.choice((100, 200)),
    )
    return Scene(
        seed,
        round_trip_s=round_trip_s,
        ttl_s=3.0 if kind in ("killed holder", "loss") else random.choice((3.0, 15.0)),
        patience_s=random.choice((None, None, 2.0)),
        trigger=trigger,
        streams=tuple(streams),
        fail_fast_s=random.choice((math.inf, math.inf, 0.3)),  # shorter than any trigger
    )


def _streams(random: Random, recipe: Recipe, shape: Shape, trip_s: float) -> list[Stream]:
    """Draw the main stream, and up to two others that share its clients."""
    streams = [_steady(random, "main", recipe, shape=shape, trip_s=trip_s)]
    if random.random() < 0.4:
        streams.append(_steady(random, "side", random.choice(RECIPES), shape=SIDE, trip_s=trip_s))
    if shape.has_stuck_locks:
        timeout_s = random.choice((0.5, 1.0))
        streams.append(Stream("stuck", "lock", "wait", timeout_s, shares=(1,), per_s=40, names=10, is_stuck=True))
    return streams


def _steady(random: Random, label: str, recipe: Recipe, *, shape: Shape, trip_s: float) -> Stream:
    """Draw a stream of even arrivals. ``trip_s`` is the longest round trip."""
    manner = random.choice(MANNERS[recipe])
    per_s = random.choice(shape.rates_per_s)
    hold_s = random.choice((0.0, 0.005, 0.05))
    turn_s = hold_s + trip_s * (ONCE_TRIPS if recipe == "once" else 1)
    timeout_s = 0.0 if manner == "try" else random.choice(shape.timeouts_s)
    if manner == "cancel":  # unlike a timeout, a cancellation does not wait for the reply that is under way
        timeout_s = max(timeout_s, round(3 * turn_s, 3))
    stream = Stream(
        label,
        recipe,
        manner,
        timeout_s,
        shares=random.choice(shape.shares),
        per_s=per_s,
        names=random.choice(shape.names),
        hold_s=hold_s,
        has_payloads=random.random() < 0.2,
        strategy=random.choice(STRATEGIES),
    )
    can_queue = timeout_s >= 6 * turn_s and stream.strategy is QUEUE
    at_once = math.ceil(per_s * (turn_s + (PERIOD_S if recipe == "rate" else 0.0)) / MOST_LOAD)
    match recipe:
        case "lock":
            return replace(stream, names=max(stream.names, at_once))
        case "semaphore" | "rate":
            return replace(stream, permits=random.choice((math.ceil(at_once / stream.names) + 1, 1000)))
        case "rwlock":
            # A writer costs two turns: its own, and that of the readers ahead of it.
            return replace(stream, writes_every=random.choice((0, 4 * at_once + 1)) if can_queue else 0)
        case "once":
            return replace(stream, duplicates=random.choice((1, 3, 40)) if can_queue else 1)


def _workers(random: Random) -> Stream:
    """Draw a large client and some small ones, whose workers keep one lock busy.

    Clients take turns, so the workers of the large one wait longest: about half their timeout.
    """
    shares = (random.choice((20, 30)), *[random.choice((6, 12))] * 3)
    timeout_s = random.choice((2.0, 3.0))
    hold_s = round(timeout_s / 2 / (len(shares) * max(shares)), 4)
    manner: Manner = random.choice(("wait", "wait", "cancel"))
    return Stream("main", "lock", manner, timeout_s, shares=shares, per_s=None, hold_s=hold_s)
