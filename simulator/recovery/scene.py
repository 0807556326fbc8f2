"""What one run consists of: streams of calls, and a trigger."""

import math
from dataclasses import dataclass
from typing import Literal

from holdfast.core.locks.options import QUEUE
from holdfast.core.locks.waiting import Strategy
from holdfast.model import UNBOUNDED, Turnstile

Recipe = Literal["lock", "semaphore", "rwlock", "rate", "once"]

type Manner = Literal["wait", "try", "skip", "cancel"]
"""A caller passes its timeout, only tries, runs a job with ``on_busy="skip"``, or is cancelled at its timeout."""

TriggerKind = Literal["stall", "outage", "loss", "hung shard", "slow network", "slow holder", "killed holder", "spike"]

JITTER = 1.5
"""A message takes up to this many times its least delay."""

PERIOD_S = 1.0
"""The period of each rate limit."""


@dataclass(frozen=True, slots=True)
class Stream:
    """Calls with equal options, on names that no other stream uses."""

    label: str
    recipe: Recipe
    manner: Manner
    timeout_s: float
    shares: tuple[int, ...]
    """The size of each client: its share of the calls, or the number of its workers."""
    per_s: float | None
    """How many calls arrive, whatever becomes of them. With None, each worker calls again as soon as its call ends."""
    names: int = 1
    """How many names the calls use in turn. A key of `once` is replaced after ``duplicates`` calls."""
    duplicates: int = 1
    hold_s: float = 0.0
    permits: int = 1
    writes_every: int = 0
    """One in so many calls of a read-write lock is a writer's. With 0, none is."""
    has_payloads: bool = False
    strategy: Strategy = QUEUE
    is_stuck: bool = False
    """Whether another client holds the names for the whole run, so that this stream is never served."""

    def name(self, number: int) -> str:
        """Return the name that the call with this number uses."""
        name = f"{self.label}-{number % self.names}"
        return f"{name}-{number // (self.names * self.duplicates)}" if self.recipe == "once" else name

    def turnstile(self, number: int) -> Turnstile:
        """Return the turnstile that can keep this call out."""
        name = self.name(number)
        match self.recipe:
            case "lock" | "once":
                return Turnstile("lock", name, 1)
            case "semaphore":
                return Turnstile("semaphore", name, self.permits)
            case "rate":
                return Turnstile("semaphore", f"rate:{name}", self.permits)
            case "rwlock":
                return Turnstile("rwlock", name, UNBOUNDED)

    def weight(self, number: int) -> int:
        """Return the weight of this call's claim."""
        return UNBOUNDED if self.writes_every and number % self.writes_every == 0 else 1


@dataclass(frozen=True, slots=True)
class Trigger:
    """What disturbs a run. A holder or a spike concerns only the first stream."""

    kind: TriggerKind
    at: float
    for_s: float
    spike_calls: int


@dataclass(frozen=True, slots=True)
class Scene:
    """The settings of one run."""

    seed: int
    round_trip_s: float
    ttl_s: float
    patience_s: float | None
    trigger: Trigger
    streams: tuple[Stream, ...]
    fail_fast_s: float = math.inf

    def __str__(self) -> str:
        head = f"seed {self.seed}: round_trip_s={self.round_trip_s} ttl_s={self.ttl_s} patience_s={self.patience_s}"
        head += f" fail_fast_s={self.fail_fast_s}"
        return "\n  ".join(map(str, (head, self.trigger, *self.streams)))
