"""Draws a day of a cache from a seed."""

from random import Random
from typing import NamedTuple

NAMES = "abcde"

RESTART = "restart"
"""The servers restart without data. This also ends an outage."""
RESTORE = "restore"
"""The servers restart from their latest snapshots. This also ends an outage."""
SAVE = "save"
FLUSH = "flush"
EVICT = "evict"
STOP = "stop"
HANG = "hang"
RESUME = "resume"
DEPLOY = "deploy"
"""All processes restart, with these servers as their list."""
ROLL = "roll"
"""Only the first process does. The next step is the `DEPLOY` of the others."""
QUIET = "quiet"

EVENTS = (RESTART, RESTART, RESTORE, SAVE, FLUSH, FLUSH, EVICT, STOP, STOP, HANG, HANG, DEPLOY, ROLL, QUIET)

REPAIR_S = 40.0
"""The time that running programs get to repair a cache."""

PAUSES_S = (0.0, 0.0, 0.3, 1.0, 2.0, 6.0, 6.0, REPAIR_S)


class Step(NamedTuple):
    """An event on some servers. A pause follows it, and then calls."""

    event: str
    servers: str
    pause_s: float

    def __repr__(self) -> str:
        return f"{self.event} {self.servers} +{self.pause_s:g}s"


class Day(NamedTuple):
    """What a seed has drawn."""

    seed: int
    servers: str
    """The first list. Each letter is a server."""
    processes: int
    """How many processes run all day. Short-lived ones come and go beside them."""
    keep: bool
    fail_fast: bool
    evicts: bool
    steps: tuple[Step, ...]


def draw(seed: int) -> Day:
    """Return a day. Any five seeds in a row begin with one to five servers."""
    random = Random(f"{seed}:cache day")
    first = NAMES[: 1 + seed % len(NAMES)]
    evicts = random.random() < 0.4
    events = [event for event in EVENTS if evicts or event != EVICT]
    listed = first
    away: dict[str, str] = {}  # the event that has taken each server away
    steps = [Step(QUIET, "", random.choice((0.0, 6.0)))]
    for _ in range(random.randint(4, 8)):
        event = random.choice(events)
        if away and random.random() < 0.5:
            name = random.choice(sorted(away))
            event = RESUME if away[name] == HANG and random.random() < 0.8 else random.choice((RESTART, RESTORE))
            servers = "".join(other for other in away if away[other] == away[name] and random.random() < 0.5) or name
        elif event in (DEPLOY, ROLL):
            servers = listed = _edited(random, listed)
        else:
            servers = _some(random, [name for name in listed if name not in away], is_outage=event in (STOP, HANG))
        if event in (STOP, HANG):
            away |= dict.fromkeys(servers, event)
        elif event in (RESTART, RESTORE, RESUME):
            away = {name: why for name, why in away.items() if name not in servers}
        steps.append(Step(event, "" if event == QUIET else servers, random.choice(PAUSES_S)))
        if event == ROLL:
            steps.append(Step(DEPLOY, listed, random.choice(PAUSES_S)))
    return Day(
        seed=seed,
        servers=first,
        processes=random.choice((0, 1, 2, 2)),
        keep=random.random() < 0.7,
        fail_fast=random.random() < 0.5,
        evicts=evicts,
        steps=tuple(steps),
    )


def _some(random: Random, names: list[str], *, is_outage: bool) -> str:
    """Return one of ``names``, all, or any set of them."""
    several = random.randint(1, len(NAMES))
    count = random.choice((1, 1, 1, 1, several) if is_outage else (1, 1, several, len(names)))
    return "".join(sorted(random.sample(names, min(count, len(names)))))


def _edited(random: Random, listed: str) -> str:
    """Return the same list, one with a server more or less, or any other."""
    one_changed = set(listed) ^ {random.choice(NAMES)}
    other = set(random.sample(NAMES, random.randint(1, len(NAMES))))
    return "".join(sorted(random.choice((set(listed), one_changed, one_changed, one_changed, other)))) or listed
