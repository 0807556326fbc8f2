"""Carries out a day of a cache, and judges each call beside the plain way.

**The plain way** is a bare ring with a loop: it tries a key's first three servers in turn, each for `PLAIN_TRY_S`. Its
ring has the cache's own order of servers, so that neither side is luckier. A call on many keys waits once for each
server. A scan gives each server its three tries, and is served if any server answers.

**A day is red** if the plain way has served a call, and the cache

* has raised an error, although one of the two nodes of each of the call's keys was up; or
* has taken over `FAR_LONGER_S` longer. The first call of a process includes its start.

It is also red if a result breaks one of the `cache_promises`. The servers always have room.

**``fail_fast`` waits for no hung node**, so it refuses calls until its next trial, a second at most. Such a day is red
too, and its lines begin with "refused".

**The cache has no third try.** If both nodes of a key are away, it raises an error even though the loop's third server
is up. Such calls are counted as `Outcome.third_tries`, and always reported, but make no day red.
"""

import gc
import math
from collections import defaultdict
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager, closing
from dataclasses import dataclass, field
from random import Random
from typing import Protocol

from holdfast import HoldfastError, ShardedStore
from holdfast.store.data.map import StoreMap
from holdfast.store.protocol.operation_run import TRIAL_EVERY_S

from ..simulation import quiet
from .cache_drawing import (
    DEPLOY,
    EVICT,
    HANG,
    QUIET,
    REPAIR_S,
    RESUME,
    ROLL,
    SAVE,
    STOP,
    Day,
    Step,
    draw,
)
from .cache_promises import CALM_S, Promises
from .simulated_servers import simulated_servers

__all__ = ["Outcome", "draw", "failures", "run"]

TRIES = 3
PLAIN_TRY_S = 0.5
FAR_LONGER_S = 1.0

PAGES = [f"page:{number}" for number in range(24)]
COUNTERS = [f"count:{number}" for number in range(4)]
CALLS = ("get", "get", "get", "set", "set", "delete", "get_many", "set_many", "delete_many", "incr", "incr", "keys")
CALLS_IN_STEP = 14


class Servers(Protocol):
    """The servers of a day, and their time."""

    def now(self) -> float: ...

    def sleep(self, delay_s: float) -> None: ...

    def undergo(self, event: str, name: str) -> None: ...

    def open_cache(self, names: str, *, keep: bool, fail_fast: bool) -> ShardedStore: ...

    def ask_plainly(self, name: str, timeout_s: float) -> tuple[bool, float]:
        """Make one try of the plain way. Return whether the server has answered, and how long the try took."""
        ...


@dataclass
class Outcome:
    """What a day has shown."""

    failures: list[str] = field(default_factory=list[str])
    """Each line begins with "failed", "refused", "slow" or "wrong"."""
    calls: int = 0
    """How many calls the plain way has served."""
    third_tries: int = 0
    """How many of those the cache has failed while both nodes of a key were away."""
    promised_reads: int = 0


class _Run:
    def __init__(self, day: Day, servers: Servers) -> None:
        self.outcome = Outcome()
        self._day = day
        self._servers = servers
        self._random = Random(f"{day.seed}:calls")
        self._promises = Promises()
        self._values: defaultdict[str, set[bytes | None]] = defaultdict(lambda: {None})  # all that each key has had
        self._listed = day.servers
        self._map = _first_map(self._open())
        self._processes = [self._open() for _ in range(day.processes)]
        self._away: set[str] = set()
        self._hung: set[str] = set()
        self._hang_ended_at = -math.inf
        self._has_two_lists = False
        self._is_edit_unrepaired = False
        self._disturbed_at = -CALM_S + servers.now()
        self._overlooked: set[str] = set()  # by the process that makes the present call
        self._place = ""

    def run(self) -> None:
        try:
            for number, step in enumerate(self._day.steps):
                self._place = f"step {number} ({step})"
                self._undergo(step)
                self._pause(step.pause_s)
                self._make_calls()
        finally:
            for cache in self._processes:
                cache.close()

    def _open(self) -> ShardedStore:
        return self._servers.open_cache(self._listed, keep=self._day.keep, fail_fast=self._day.fail_fast)

    def _nodes_of(self, key: str) -> set[str]:
        return _nodes(self._map, key)

    def _undergo(self, step: Step) -> None:
        if step.event in (DEPLOY, ROLL):
            self._deploy(step)
            return
        for name in step.servers:
            self._servers.undergo(step.event, name)
        if step.event in (QUIET, SAVE):
            return
        self._disturbed_at = self._servers.now()
        if step.event == HANG:
            self._hung.update(step.servers)
        elif step.event != EVICT and self._hung.intersection(step.servers):
            self._hung.difference_update(step.servers)
            self._hang_ended_at = self._servers.now()
        if step.event in (STOP, HANG):
            self._away.update(step.servers)
            self._promises.interrupted(step.servers)
        elif step.event == EVICT:
            self._promises.evicted(step.servers, self._nodes_of)
        else:
            self._away.difference_update(step.servers)
            if step.event != RESUME:
                self._promises.lost(step.servers, self._listed)

    def _deploy(self, step: Step) -> None:
        is_edit = step.servers != self._listed
        if is_edit or self._has_two_lists:
            self._disturbed_at = self._servers.now()
        if is_edit:
            if self._is_edit_unrepaired:
                self._promises.forget_all()  # the guide asks for a repair between two edits
            self._is_edit_unrepaired = True
            self._promises.added(set(step.servers).difference(self._listed))
            self._listed = step.servers
            self._map = _first_map(self._open())
            self._promises.moved(self._nodes_of)
        self._has_two_lists = is_edit and step.event == ROLL and len(self._processes) > 1
        for index, cache in enumerate(self._processes[:1] if step.event == ROLL else self._processes):
            cache.close()
            self._processes[index] = self._open()

    def _pause(self, pause_s: float) -> None:
        if pause_s < REPAIR_S or not self._processes:
            self._servers.sleep(pause_s)
            return
        self._call(self._processes[0], "get")  # a process connects at its first call
        self._servers.sleep(pause_s)
        if self._day.keep and self._away.isdisjoint(self._listed) and not self._has_two_lists:
            self._promises.repaired(self._nodes_of)
            self._is_edit_unrepaired = False

    def _make_calls(self) -> None:
        """Make the calls of a step. A short-lived process takes part, and ends with the step."""
        with closing(self._open()) as short_lived:
            caches = [*self._processes, *self._processes, short_lived]
            for _ in range(CALLS_IN_STEP):
                self._call(self._random.choice(caches), self._random.choice(CALLS))
                self._servers.sleep(self._random.choice((0.005, 0.005, 0.1)))

    def _call(self, cache: ShardedStore, verb: str) -> None:
        keys = self._keys_for(verb)
        map_before = _present_map(cache)
        began = self._servers.now()
        error = self._try(cache, verb, keys)
        took_s = self._servers.now() - began
        map = _present_map(cache)
        partitions = range(map.partitions) if verb == "keys" else [map.partition(key) for key in keys]
        is_served, plain_s = self._scan_plainly(map) if verb == "keys" else self._call_plainly(map, partitions)
        if verb != "keys" and any(map.sets(partition) != map_before.sets(partition) for partition in partitions):
            # The end of an edit has changed the order during the call, which may have followed either one.
            plain_s = max(plain_s, self._call_plainly(map_before, partitions)[1])
        if not is_served:
            return
        self.outcome.calls += 1
        if error and any(self._away.issuperset(map.sets(partition)[0]) for partition in partitions):
            self.outcome.third_tries += 1
        elif error:
            follows_hang = bool(self._hung) or began - self._hang_ended_at <= TRIAL_EVERY_S
            is_refusal = self._day.fail_fast and follows_hang and "too few nodes answer;" in str(error)
            self._fail("refused" if is_refusal else "failed", f"{verb} raised {type(error).__name__}: {error}")
        elif took_s > plain_s + FAR_LONGER_S:
            self._fail("slow", f"{verb} took {took_s:.2f} s, and the plain way {plain_s:.2f} s")

    def _try(self, cache: ShardedStore, verb: str, keys: list[str]) -> HoldfastError | None:
        try:
            self._perform(cache, verb, keys)
        except HoldfastError as error:
            if not verb.startswith(("get", "keys")):
                for key in keys:
                    self._promises.forget(key)
            return error
        return None

    def _keys_for(self, verb: str) -> list[str]:
        if verb == "keys":
            return PAGES
        return self._random.sample(COUNTERS if verb == "incr" else PAGES, 6 if verb.endswith("_many") else 1)

    def _call_plainly(self, map: StoreMap, partitions: Sequence[int]) -> tuple[bool, float]:
        """Return whether the plain way serves keys of all ``partitions``, and how long it takes."""
        tries: dict[str, tuple[bool, float]] = {}

        def answers(name: str) -> bool:
            if name not in tries:
                tries[name] = self._servers.ask_plainly(name, PLAIN_TRY_S)
            return tries[name][0]

        orders = [(*map.sets(partition)[0], *map.spares(partition))[:TRIES] for partition in partitions]
        is_served = all(any(answers(name) for name in order) for order in orders)
        return is_served, sum(took_s for _, took_s in tries.values())

    def _scan_plainly(self, map: StoreMap) -> tuple[bool, float]:
        tries = [self._servers.ask_plainly(name, PLAIN_TRY_S) for name in map.nodes]
        total_s = sum(took_s if has_answered else TRIES * took_s for has_answered, took_s in tries)
        return any(has_answered for has_answered, _ in tries), total_s

    def _perform(self, cache: ShardedStore, verb: str, keys: list[str]) -> None:
        map = _first_map(cache)
        key = keys[0]
        self._overlooked = self._overlooked_by(cache)
        if verb == "keys":
            listed = cache.keys("page:")
            for key in keys:
                self._check(map, verb, key, lambda due, key=key: (due is not None) == (key.encode() in listed))
        elif verb == "incr":
            count = cache.incr(key)
            self._check(map, f"incr to {count}", key, lambda due: int(due or 0) + 1 == count)
            self._note_write(map, key, b"%d" % count)
        elif verb.startswith("get"):
            found = cache.get_many(keys) if verb == "get_many" else {key: cache.get(key)}
            for key in keys:
                self._check_value(map, verb, key, found.get(key))
        else:
            value = f"{self._place} call {self._random.randrange(10**6)}".encode() if verb.startswith("set") else None
            for key in keys:
                self._values[key].add(value)
            _write(cache, keys, value)
            for key in keys:
                self._note_write(map, key, value)

    def _overlooked_by(self, cache: ShardedStore) -> set[str]:
        """Return the servers whose return a process has not noticed. With ``keep=False``, only its calls show that."""
        running = cache._running
        if self._day.keep or running is None:
            return set()
        return {name for name in running.map.nodes if not running.health.is_well(name)} - self._away

    def _note_write(self, map: StoreMap, key: str, value: bytes | None) -> None:
        nodes = _nodes(map, key)
        is_calm = self._servers.now() - self._disturbed_at >= CALM_S and self._overlooked.isdisjoint(nodes)
        # An `incr` counts on from the node that it reaches, so an absent node may have a later count.
        may_be_overtaken = key in COUNTERS and not (is_calm and self._away.isdisjoint(nodes))
        # The repair of an edit cannot tell such a value from one of the old list, and drops it unless it is confirmed.
        may_be_dropped = value is not None and self._is_edit_unrepaired and not is_calm
        if self._has_two_lists or may_be_overtaken or may_be_dropped:
            self._promises.forget(key)
        else:
            self._promises.written(key, value, nodes, self._away, is_calm=is_calm)

    def _check_value(self, map: StoreMap, verb: str, key: str, value: bytes | None) -> None:
        if value not in self._values[key]:
            self._fail("wrong", f"{verb} of {key} returned {value!r}, which nobody has written")
        self._check(map, f"{verb} of {value!r}", key, lambda due: due == value)

    def _check(self, map: StoreMap, what: str, key: str, agrees_with: Callable[[bytes | None], bool]) -> None:
        nodes = _nodes(map, key)
        write = self._promises.due(key, nodes, self._away)
        if write and self._overlooked.isdisjoint(nodes):
            self.outcome.promised_reads += 1
            if not agrees_with(write.value):
                self._fail("wrong", f"{what}, although {key} on {''.join(sorted(nodes))} must be {write.value!r}")

    def _fail(self, kind: str, text: str) -> None:
        self.outcome.failures.append(f"{kind} in {self._place}: {text}")


def _first_map(cache: ShardedStore) -> StoreMap:
    """Return the cache's list of servers. Unlike `ShardedStore.map`, this does not connect."""
    assert cache._map is not None
    return cache._map


def _present_map(cache: ShardedStore) -> StoreMap:
    return cache._running.map if cache._running else _first_map(cache)


def _nodes(map: StoreMap, key: str) -> set[str]:
    return set(map.sets(map.partition(key))[0])


def _write(cache: ShardedStore, keys: list[str], value: bytes | None) -> None:
    match keys, value:
        case [key], None:
            cache.delete(key)
        case _, None:
            cache.delete_many(keys)
        case [key], bytes():
            cache.set(key, value, ttl_s=3600)
        case _, bytes():
            cache.set_many(dict.fromkeys(keys, value), ttl_s=3600)


def run(day: Day, start: Callable[[Day], AbstractContextManager[Servers]] = simulated_servers) -> Outcome:
    """Carry out a day on the servers that ``start`` provides."""
    with quiet(), start(day) as servers:
        day_run = _Run(day, servers)
        day_run.run()
        gc.collect(0)  # nothing was collected during the run
    return day_run.outcome


def failures(day: Day) -> list[str]:
    """Carry out a day in the simulator, and return a line for each call that makes it red."""
    return run(day).failures
