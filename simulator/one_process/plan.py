"""What a run is to do, and what came of it. Both are plain data, which travels between processes."""

from collections.abc import Callable, Iterator
from dataclasses import dataclass
from enum import StrEnum
from typing import NamedTuple

TTL_S = 15.0
"""The TTL of renewed leases. No pause of a run comes near it, so such a lease has no excuse to be lost."""

SHORT_S = 1.0
"""How long a lease with ``max_hold_s`` or ``renew=False`` lasts."""

TIMEOUT_S = 2.0
"""The timeout of every acquisition, so that a program cannot deadlock by its own fault."""

PATIENT_S = TTL_S / 5
"""A call of ``batched`` with this timeout must be served, before a renewal or an expiry can repair anything."""

STALL_S = 0.1
"""How long a stalled thread stands still. Another thread can begin and end a release meanwhile."""

CELLS = 3


class Check(StrEnum):
    """The promises that a run can break."""

    EXCLUSION = "never two inside"
    TOKENS = "tokens rise with every holder"
    SERVED = "one caller's interruption costs no other the lock"
    OWN_RELEASE = "a release frees only its own acquisition"
    OWN_REPLY = "no reply is taken for another request's"
    ENDS = "nothing is renewed for ever"
    KEPT = "a lease is not lost without a cause"
    TOLD = "a holder whose lease ended under it is told, once"
    DETACHED = "a detached lease outlives its former holder"
    NO_HANG = "no run hangs"
    ERRORS = "holdfast raises only its own errors"
    NO_REFUSAL = "Misuse is raised only for a wait that cannot end"
    ONCE = "an item runs at most once"
    REFUSED = "an item whose caller got AcquireTimeout never runs"
    OWN_RESULT = "each caller of a batch gets its own item's result"
    RELEASED = "a batch answers nobody while it holds its lease"


@dataclass(frozen=True)
class LockUse:
    """How a program makes a lock. ``kind`` is lock, semaphore, read or write."""

    name: str
    client: int = 0
    kind: str = "lock"
    options: tuple[tuple[str, object], ...] = ()
    is_shared: bool = True
    """Whether all steps use one object, or each makes its own."""

    def has(self, option: str) -> bool:
        return any(name == option for name, _ in self.options)

    @property
    def is_short(self) -> bool:
        return self.has("max_hold_s") or self.has("renew")

    @property
    def share(self) -> float:
        """The part of the lock that one holder takes."""
        return {"semaphore": 0.5, "read": 1 / 1024}.get(self.kind, 1.0)


@dataclass(frozen=True)
class Disturbance:
    """What comes from outside during a step. ``kind`` is ctrl-c, time-limit, handler, stall or cancel."""

    kind: str
    places: tuple[int, ...]
    """At which of the places where it could come it does, counted from the start of the call."""
    at_exit: bool = False
    """Whether the call is the end of the step's block."""
    is_caught: bool = False
    """Whether the exception is caught around this step. Otherwise it ends all enclosing blocks."""
    handler: tuple[Step, ...] = ()
    from_s: float = 0.0
    """Places before this time of the run are not counted."""


@dataclass(frozen=True)
class Step:
    """One statement of a program. `actors.Actor` has a method for each ``verb``."""

    verb: str
    how: str = ""
    target: int = 0
    """The number of the lock, or for a verb without a lock that of the client."""
    lease: int = 0
    """The variable that the step sets or uses."""
    amount: float = 0
    """The seconds of a sleep, the number of a cell, a batch's ``max_size``, or the variable whose lease is attached."""
    bodies: tuple[tuple[Step, ...], ...] = ()
    disturbance: Disturbance | None = None
    is_wrapped: bool = False
    """Whether the step's block is that of a `holders.Wrapper` around the lock."""


class Switch(NamedTuple):
    """A thread or task lets the others run when it comes to a line for the ``nth`` time."""

    who: str
    file: str
    line: int
    nth: int
    pause_s: float


@dataclass(frozen=True)
class Plan:
    """A program, and the circumstances under which it runs."""

    seed: int
    words: frozenset[str]
    locks: tuple[LockUse, ...]
    actors: tuple[tuple[Step, ...], ...]
    latencies_s: tuple[float, ...] = (0.001,)
    """The time that data takes in each direction, for one connection after another."""
    switch_chance: float = 0.0
    switches: tuple[Switch, ...] | None = None
    """All switches. If this is None, the run draws them from the seed."""
    prepare: Callable[[], object] | None = None
    """A function that the run calls first. Tests plant bugs with it."""

    @property
    def has_tasks(self) -> bool:
        return "threads" not in self.words

    @property
    def is_async(self) -> bool:
        """Whether the clients are those of `holdfast.aio`."""
        return "tasks" in self.words

    @property
    def names(self) -> list[str]:
        """The names of the actors. Only the main thread gets signals."""
        return [*([] if self.has_tasks else ["main"]), *"ABC"][: len(self.actors)]

    def steps(self) -> Iterator[Step]:
        """Yield all steps, also those in blocks, children and handlers."""
        left = [step for actor in self.actors for step in actor]
        while left:
            yield (step := left.pop())
            left += [inner for body in step.bodies for inner in body]
            left += step.disturbance.handler if step.disturbance else ()


class Event(NamedTuple):
    at_s: float
    who: str
    what: str


@dataclass(frozen=True)
class Outcome:
    """The end of a run. ``broken`` is None if every check held."""

    broken: Check | None
    why: str
    events: tuple[Event, ...]
    switches: tuple[Switch, ...]
    lines: int

    @property
    def was_disturbed(self) -> bool:
        return any(event.what.startswith(("gets a ", "is CANCELLED")) for event in self.events)
