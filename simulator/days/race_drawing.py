"""Draws a day of races from a seed."""

from random import Random
from typing import NamedTuple

from .cache_drawing import NAMES

LOCK = "lock"
"""A process adds the key. If that succeeds, it may touch the key, and then deletes it."""
COUNTER = "counter"
"""A process adds the key if it is missing, and increments it."""
TOKEN = "token"
"""The first process sets the key, and the others delete it."""
MIXED = "mixed"
"""Each process makes any call."""


class RaceDay(NamedTuple):
    """What a seed has drawn."""

    seed: int
    servers: str
    """Each letter is a server."""
    processes: int
    keys: int
    use: str
    keep: bool
    fail_fast: bool
    pause_share: float
    """The share of the rounds of requests in which the calling process may stand still."""
    longest_pause_s: float
    longest_delay_s: float
    """How much longer than usual a request may take to reach its server."""
    evicts: bool = False


def draw(seed: int) -> RaceDay:
    """Return a day. Any five seeds in a row have one to five servers."""
    random = Random(f"{seed}:race day")
    return RaceDay(
        seed=seed,
        servers=NAMES[: 1 + seed % len(NAMES)],
        processes=random.randint(2, 4),
        keys=random.choice((1, 1, 2, 3)),
        use=random.choice((LOCK, LOCK, COUNTER, TOKEN, MIXED, MIXED)),
        keep=random.random() < 0.7,
        fail_fast=random.random() < 0.7,
        pause_share=random.choice((0.05, 0.2, 0.4)),
        longest_pause_s=random.choice((0.002, 0.005, 0.02, 0.02, 0.2, 1.6)),
        longest_delay_s=random.choice((0.0, 0.0002, 0.002)),
    )
