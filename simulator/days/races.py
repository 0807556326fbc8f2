"""Carries out a day on which processes race on a few keys of a cache, while all servers are well.

Each process has a `ShardedCache` of its own, and makes one call at a time. It may stand still between two sends. It
calls ``get`` only right after its own write. The module ``one_redis`` judges the results.
"""

import gc
from collections.abc import Callable
from contextlib import ExitStack
from functools import partial
from itertools import count
from random import Random
from typing import Any

from holdfast import OutcomeUnknown, ShardedStore, Unavailable
from holdfast.integrations.django.cache import ShardedCache
from holdfast.lab.checkers.models import DONE, UNKNOWN
from holdfast.lab.history import Event

from ..simulation import quiet
from .cache_promises import CALM_S
from .one_redis import Outcome, judge
from .race_drawing import COUNTER, LOCK, TOKEN, RaceDay, draw
from .simulated_servers import SimulatedServers, simulated_servers

__all__ = ["draw", "run"]

TURNS = 25
"""How often each process uses a key."""

TIMEOUT_S = 3600
VALUE_STEP = 1000
"""The distance between the values that are added or set. No increments bridge it, so a value names its write."""


class _Cache(ShardedCache):
    """Django's backend on a given store. Backends with equal settings would share one, as threads do."""

    def __init__(self, store: ShardedStore) -> None:
        self._own_store = store
        super().__init__([], {"TIMEOUT": TIMEOUT_S})

    @property
    def store(self) -> ShardedStore:
        return self._own_store


class _Racer:
    """A process, which writes its calls into the day's history."""

    def __init__(self, day: RaceDay, number: int, cache: _Cache, world: SimulatedServers, history: list[Event]) -> None:
        self._day = day
        self._number = number
        self._cache = cache
        self._world = world
        self._history = history
        self._random = Random(f"{day.seed}:racer {number}")
        self._values = count((number + 1) * VALUE_STEP**2, VALUE_STEP)

    def run(self) -> None:
        for _ in range(TURNS):
            # Without the longer rests, a process would use up its turns during one pause of another.
            longest_rest_s = self._random.choice((0.001, self._day.longest_pause_s))
            self._world.sleep(self._random.uniform(0, longest_rest_s))
            self._use(f"key:{self._random.randrange(self._day.keys)}")

    def _use(self, key: str) -> None:
        use = self._day.use
        if use == LOCK:
            if self._call_and_read("add", key):
                if self._random.random() < 0.3:
                    self._call("touch", key)
                self._call_and_read("delete", key)
        elif use == COUNTER:
            if self._call_and_read("incr", key) is None:
                self._call("add", key)
        elif use == TOKEN:
            self._call_and_read("set" if self._number == 0 else "delete", key)
        else:
            self._call_and_read(self._random.choice(("add", "add", "delete", "incr", "incr", "set", "touch")), key)

    def _call_and_read(self, verb: str, key: str) -> Any:
        """Make a call, and return its result. If it has written, perhaps read the key."""
        result = self._call(verb, key)
        has_written = self._history[-1]["what"] == DONE and (verb in ("set", "delete") or result)
        if has_written and self._random.random() < 0.4:
            self._call("get", key)
        return result

    def _call(self, verb: str, key: str) -> Any:
        """Make a call, and return its result, or None after an error."""
        call_id = len(self._history)
        arguments = [next(self._values)] if verb in ("add", "set") else []
        method: Callable[..., Any] = partial(_incr, self._cache) if verb == "incr" else getattr(self._cache, verb)
        self._note("call", call_id, key=key, op=verb, value=arguments[0] if arguments else None)
        try:
            result = method(key, *arguments)
        except (OutcomeUnknown, Unavailable) as error:
            self._note(UNKNOWN if isinstance(error, OutcomeUnknown) else "failed", call_id, error=str(error))
            return None
        self._note(DONE, call_id, value=result, arrives_s=self._world.last_arrival_at(self._cache.store))
        return result

    def _note(self, what: str, call_id: int, **details: Any) -> None:
        who = f"p{self._number}"
        # A call begins at the virtual time at which the last one has ended, so by time the two would be concurrent.
        position = len(self._history)
        event = {"at": position, "time_s": self._world.now(), "what": what, "who": who, "id": call_id}
        self._history.append(event | details)


def _incr(cache: ShardedCache, key: str) -> int | None:
    """Increment ``key``. Return None if it is missing."""
    try:
        return cache.incr(key)
    except ValueError:
        return None


def run(day: RaceDay) -> Outcome:
    """Carry out a day in the simulator, and judge it."""
    history: list[Event] = []
    random = Random(f"{day.seed}:pauses")

    def draw_pauses_s(number: int) -> list[float]:
        if random.random() >= day.pause_share:
            return []
        # A process on a busy machine often stands still several times in a row.
        return [random.uniform(0, day.longest_pause_s) if random.random() < 0.7 else 0.0 for _ in range(number)]

    with quiet(), simulated_servers(day) as world, ExitStack() as stores:
        racers: list[_Racer] = []
        for number in range(day.processes):
            store = stores.enter_context(world.open_cache(day.servers, keep=day.keep, fail_fast=day.fail_fast))
            store.get("start")  # a process connects at its first call
            racers.append(_Racer(day, number, _Cache(store), world, history))
        world.sleep(CALM_S)
        world.draw_pauses_s = draw_pauses_s
        world.draw_delay_s = lambda: random.uniform(0, day.longest_delay_s)
        world.race([racer.run for racer in racers])
        gc.collect(0)  # nothing was collected during the run
    return judge(history)
