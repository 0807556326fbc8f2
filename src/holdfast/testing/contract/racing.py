"""`Race`, which makes the operations of several clients overlap, round after round.

Chance alone seldom hits the gap between an operation's read and its write. So where an operation takes several
requests, the rivals run before each of them in turn. Further rounds start all operations at once, which finds what a
server fails to do atomically.
"""

import copy
import dataclasses
import functools
import reprlib
import threading
import time
from collections.abc import Callable, Generator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple, cast, override

from ...contract import Capabilities, Request
from ...engines.document.engine import DocumentEngine
from ...errors import OutcomeUnknown, Unavailable
from .seats import Seat

type Action = Callable[[], object]

type Schedule = Callable[[Sequence[Action]], None]
"""Runs each action once, and returns when all have ended."""

MOST_STEPS = 8
"""Before how many of an operation's requests the rivals run."""

TRIES = 8
"""How often a request is sent that gets no answer, or that its engine gives up because of the rivals."""

_SHORT = reprlib.Repr()
_SHORT.maxother = 400


class RaceRound(NamedTuple):
    """One round of a race. ``run`` makes the actions overlap, and ``is_at_once`` says that it leaves that to chance."""

    number: int
    schedule: Schedule
    is_at_once: bool
    capabilities: Capabilities

    def run(self, *actions: Action) -> None:
        self.schedule(actions)


def at_once(actions: Sequence[Action]) -> None:
    """Start the actions together, each in a thread of its own."""
    start = threading.Barrier(len(actions))

    def run(action: Action) -> None:
        start.wait()
        action()

    with ThreadPoolExecutor(len(actions)) as threads:
        list(threads.map(run, actions))


class Race:
    """Repeats a race under several schedules. A failure shows the history of its round.

    ``schedules`` are further ways to make actions overlap, which only one kind of server allows. ``brief`` leaves
    out the interruptions and most repetitions. It suits an engine whose operations are raced in full elsewhere.
    """

    def __init__(self, seats: Callable[..., Seat], schedules: Sequence[Schedule] = (), *, brief: bool = False) -> None:
        self.history: list[str] = []
        self.interruption: _Interruption | None = None
        self._seats = seats
        self._schedules = schedules
        self._is_brief = brief
        self._racers: list[Racer] = []
        self._rounds = 0

    def racers(self, count: int, *, connected: bool = True) -> list[Racer]:
        """Return new clients, each with its own link."""
        new = [Racer(self._seats(), f"client {len(self._racers) + number}", self) for number in range(count)]
        self._racers += new
        if connected:
            for racer in new:
                racer.call(racer.engine.ping())
        return new

    def repeat(self, play: Callable[[RaceRound], None], *, rounds_at_once: int = 0, interrupted: int = 2) -> None:
        """Call ``play`` for each round. Each of its first ``interrupted`` actions is in turn overtaken by the rest."""
        racer = self._racers[0]
        for first in range(interrupted):
            for schedule in self._schedules:
                self.play(play, functools.partial(_starting_with, first, schedule), f"action {first} is held up")
            # An interruption would block an event loop. Both kinds of links run the same operations.
            for step in range(MOST_STEPS if racer.loop is None and not self._is_brief else 0):
                interruption = _Interruption(self, step)
                how = f"action {first} is interrupted before its request {step}"
                self.play(play, functools.partial(_starting_with, first, interruption.run), how)
                # An action that was overtaken may end early. Only one that was not shows that no request is left.
                if interruption.steps <= step:
                    break
        # A store's requests cost the most, and the interruptions have covered all but its compare-and-swap.
        rounds = rounds_at_once or (1 if isinstance(racer.engine, DocumentEngine) else 6)
        for _ in range(min(rounds, 2) if self._is_brief else rounds):
            self.play(play)

    def play(self, play: Callable[[RaceRound], None], schedule: Schedule = at_once, how: str = "all at once") -> None:
        """Play one round."""
        self._rounds += 1
        self.history.clear()
        try:
            play(RaceRound(self._rounds, schedule, schedule is at_once, self._racers[0].engine.capabilities))
        except Exception as error:
            error.add_note("\n  ".join([f"round {self._rounds}, {how}:", *self.history]))
            raise


def _starting_with(first: int, schedule: Schedule, actions: Sequence[Action]) -> None:
    schedule([actions[first], *actions[:first], *actions[first + 1 :]])


class _Interruption:
    """The schedule that runs all other actions just before the request number ``step`` of the first."""

    def __init__(self, race: Race, step: int) -> None:
        self.steps = 0
        self._race = race
        self._step = step
        self._rivals: list[Action] = []
        self._error: Exception | None = None

    def run(self, actions: Sequence[Action]) -> None:
        first, *self._rivals = actions
        self._race.interruption = self
        try:
            first()
        finally:
            self._race.interruption = None
        self._run_rivals()  # if the first action had too few requests
        if self._error is not None:
            raise self._error

    def _run_rivals(self) -> None:
        try:
            while self._rivals:
                self._rivals.pop(0)()
        except Exception as error:
            self._error = error  # the interrupted operation would take it for its own

    def stepped[T](self, request: Request[T]) -> Request[T]:
        """Return a copy of ``request`` that counts its steps, if its body starts an operation."""
        body: Any = request.body  # of any engine
        if not callable(start := getattr(body, "start", body)):
            return request

        def counting(*args: Any) -> Any:
            started: Any = start(*args)
            return self._count(cast(Any, started)) if isinstance(started, Generator) else started

        if start is body:
            body = counting
        elif hasattr(body, "_replace"):
            body = body._replace(start=counting)
        else:
            body = copy.copy(body)
            body.start = counting
        return dataclasses.replace(request, body=body)

    def _count[T](self, operation: Generator[Any, Any, T]) -> Generator[Any, Any, T]:
        reply = None
        try:
            while True:
                requests = operation.send(reply)
                if self.steps == self._step:
                    self._race.interruption = None
                    self._run_rivals()
                self.steps += 1
                reply = yield requests
        except StopIteration as end:
            return cast(T, end.value)
        finally:
            operation.close()


class Racer(Seat):
    """A seat that records its requests in the history of a race, and sends them again as a client would."""

    def __init__(self, seat: Seat, name: str, race: Race) -> None:
        self.engine = seat.engine
        self.loop = seat.loop
        self.link = seat.link
        self.signals = []
        self.looks = 0
        self.was_unsure = False
        """Whether an earlier attempt of the last request may have been executed."""
        self._seat = seat
        self._name = name
        self._race = race

    @override
    def call[T](self, request: Request[T]) -> T:
        return self._insist(self._seat.call, request)

    @override
    def call_many[T](self, requests: Sequence[Request[T]]) -> list[T | Exception]:
        def call(request: Request[T]) -> T:
            (reply,) = self._seat.call_many([request])
            if isinstance(reply, Exception):
                raise reply
            return reply

        return [self._insist(call, request) for request in requests]

    def _insist[T](self, call: Callable[[Request[T]], T], request: Request[T]) -> T:
        note = self._race.history.append
        self.was_unsure = False
        for attempt in range(1, TRIES + 1):
            interruption = self._race.interruption
            note(f"{self._name} sends {request.op}")
            try:
                reply = call(request if interruption is None else interruption.stepped(request))
            except (OutcomeUnknown, Unavailable) as error:
                note(f"{self._name} gets {error!r}")
                self.was_unsure |= isinstance(error, OutcomeUnknown)
                if attempt == TRIES and self.was_unsure:  # although the last attempt may have had no effect
                    raise OutcomeUnknown(str(error)) from error
                if attempt == TRIES:
                    raise
                time.sleep(0.002 * attempt)
            else:
                note(f"{self._name} gets {_SHORT.repr(reply)}")
                return reply
        raise AssertionError("unreachable")
