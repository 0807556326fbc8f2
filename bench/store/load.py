"""Send a steady stream of reads and writes to a key-value store, from several threads that share one client.

Each thread uses its own keys, so it knows which values are correct.
"""

import random
import threading
import time
from collections.abc import Callable, Sequence
from typing import NamedTuple

from .clients import Client

LANES, KEYS, PACE_S = 8, 250, 0.02
"""`LANES` threads each use `KEYS` keys, and make a call every `PACE_S` seconds. That is 400 calls a second in total."""

MANY = 20
SIZE = 100
"""The size of a value in bytes."""

EVERY_NTH_SETS, EVERY_NTH_IS_MANY = 5, 20

type Event = tuple[float, Callable[[], object]]
"""An action during the load, with its time in seconds since the load began."""


class Done(NamedTuple):
    """A record of one finished call to a key-value store.

    ``at_s`` is when the call started, in seconds since the run began. ``trouble`` is the name of the exception that it
    raised, if any. ``wrong`` is set if the call read a bad result, for example to "stale" or "lost".
    """

    at_s: float
    took_s: float
    trouble: str = ""
    wrong: str = ""
    hits: int = 0
    misses: int = 0


class Lane:
    """Reads and writes the keys that belong to one load-generating thread, and checks each value that it reads.

    A stale value always counts as an error. With ``keeps=True``, a missing value does too.
    """

    def __init__(self, client: Client, number: int, *, keeps: bool) -> None:
        self._client, self._keeps = client, keeps
        self.keys = [f"{number}:{key}" for key in range(KEYS)]
        # Each written value contains a sequence number. For each key, this is the highest one acknowledged or read so
        # far. A read that returns a lower one is stale.
        self._least: dict[str, int] = {}
        self._written = 0
        self._random = random.Random(number)

    def fill(self) -> None:
        """Write an initial value to the store for every key in ``self.keys``."""
        for key in self.keys:
            self._set(key)

    def step(self, count: int) -> tuple[str, int, int]:
        """Make one call to the store: a write, a read, or a read of many keys. The call's
        sequence number ``count`` decides.

        Return ``(problem, hits, misses)``. The problem is a word such as "stale" if a read gave a bad result, and
        otherwise empty. Hits and misses count the keys that were found and not found.
        """
        if count % EVERY_NTH_SETS == 0:
            self._set(self._random.choice(self.keys))
            return "", 0, 0
        if count % EVERY_NTH_IS_MANY == 1:
            some = self._random.sample(self.keys, MANY)
            found = self._client.get_many(some)
            values = [found.get(key) for key in some]
        else:
            some = [self._random.choice(self.keys)]
            values = [self._client.get(some[0])]
        wrong = [self._judge(key, value) for key, value in zip(some, values, strict=True)]
        misses = values.count(None)
        return next(filter(None, wrong), ""), len(values) - misses, misses

    def _set(self, key: str) -> None:
        self._written += 1
        number = self._written
        self._client.set(key, f"{key}={number}".ljust(SIZE).encode())
        self._least[key] = max(number, self._least.get(key, 0))

    def _judge(self, key: str, value: bytes | None) -> str:
        """Return what is wrong with a value that was read, or an empty string."""
        least = self._least.get(key, 0)
        if value is None:
            return "lost" if self._keeps and least else ""
        whose, _, number = value.decode().partition("=")
        if whose != key or not least <= int(number) <= self._written:
            return "stale" if whose == key and int(number) < least else "another's"
        self._least[key] = int(number)
        return ""


def run(
    lanes: Sequence[Lane],
    seconds: float,
    events: Sequence[Event] = (),
    until: Callable[[], bool] = lambda: False,
) -> list[Done]:
    """Read and write a store from one thread per item of ``lanes``. Return a record of each call, sorted by start time.

    The run lasts ``seconds`` seconds, or until ``until()`` is true. ``events`` are pairs of a time and a function. Each
    function is called that many seconds into the run.
    """
    began = time.monotonic()
    found: list[list[Done]] = [[] for _ in lanes]
    threads = [
        threading.Thread(target=_drive, args=(lane, began, seconds, until, done))
        for lane, done in zip(lanes, found, strict=True)
    ]
    for thread in threads:
        thread.start()
    for at_s, happen in events:
        time.sleep(max(0.0, began + at_s - time.monotonic()))
        happen()
    for thread in threads:
        thread.join()
    return sorted(one for done in found for one in done)


def _drive(lane: Lane, began: float, seconds: float, until: Callable[[], bool], done: list[Done]) -> None:
    due, count = began + random.random() * PACE_S, 0
    while (now := time.monotonic()) < began + seconds and not until():
        if due > now:
            time.sleep(due - now)
        # Schedule the next call. After a slow call, skip ahead instead of catching up in a burst.
        due = max(due + PACE_S, time.monotonic() - PACE_S)
        count += 1
        started = time.monotonic()
        trouble, wrong, hits, misses = "", "", 0, 0
        try:
            wrong, hits, misses = lane.step(count)
        except Exception as raised:
            trouble = type(raised).__name__
        done.append(Done(started - began, time.monotonic() - started, trouble, wrong, hits, misses))
