"""Reads and updates single documents in a store by compare-and-swap.

An update reads a document, computes its new content, and writes it only if nobody else has written in between.
Otherwise it starts again.

The operations are generators that yield requests to the store, and do no I/O themselves. So the same code runs in
threads, on an event loop and in the simulator.

A write may succeed although its reply is lost, and a client library may send it twice. The writer could then
mistake its own write for another client's. To prevent that, each write has a unique id, and each document lists
the ids of its latest writes.
"""

from __future__ import annotations

import functools
from collections.abc import Callable, Sequence
from typing import Any, Generic, NamedTuple, TypeVar

from ...errors import Misuse, OutcomeUnknown, Unavailable
from ...model import Signal
from .bells import ring
from .contents import RECENT, Format, Known, from_text, to_text
from .first_use import check_store
from .steps import LEAST_CALL_S, Call, Pause, Steps
from .store import Document, Throttled
from .timing import Timing
from .token_floor import TokenFloor

R = TypeVar("R")
S = TypeVar("S")
T = TypeVar("T")

WRITE_TIMES_KEPT = 4096
"""The maximum number of documents whose last write time a client remembers. The times are needed for databases that
limit how often a document may be written.
"""

MOST_PAUSE_S = 0.5
"""The longest pause, in seconds, before a write is retried after a compare-and-swap conflict."""

URGENT_ATTEMPTS = 4
"""How many times an urgent write, such as a lock's release, is retried at once after a compare-and-swap conflict.
Clients that want the lock pause before each retry, so the release gets through first.
"""


class Outcome(NamedTuple, Generic[S, T]):
    """The result of applying an operation to a stored document, such as the queue of a lock.

    It holds the document's new content, the reply for the caller, and the notifications to send to clients.
    """

    # `state` is the document's new content. To skip the database write, pass the old content object itself.

    state: S
    reply: T
    signals: Sequence[tuple[str | None, Signal]] = ()
    first: Callable[[], Steps[None]] | None = None
    """What has to be found out before there can be a decision. If it is given, the other fields do not count."""


class Environment(NamedTuple):
    """The dependencies and limits that are passed to the code that keeps locks in a document database.

    The dependencies are clocks, random numbers and ids. The limits are the database's maximum
    document size and write rate.
    """

    clock: Callable[[], float]
    wall: Callable[[], float]
    random: Callable[[], float]
    machine: str
    """An id of this machine since its last boot. It names `clock` in stamps, if the store tells no time."""
    new_id: Callable[[], str]
    """A function that generates a unique id for each write to the database."""
    most_bytes: int = 1_000_000
    write_every_s: float = 0.0
    waits: bool = False
    """Whether clients wait for changes by blocking in `DocumentStore.wait`.

    This is False if the database lacks that method. It is also False if the database can push changes through
    `DocumentStore.watch`, which is preferred.
    """


class Documents:
    """A helper with which one client reads JSON documents from a database, and updates them by compare-and-swap.

    It works the same for every kind of document, such as a lock's queue or a lock-protected value.
    """

    def __init__(self, environment: Environment, inbox: str) -> None:
        self.timing = Timing(environment.clock, environment.wall, environment.machine)
        self.floor = TokenFloor(environment.new_id)
        self.request_s = 0.001
        """How long a read takes on average."""
        self._environment = environment
        self._clock = environment.clock
        self._random = environment.random
        self._inbox = inbox
        self._written_at: dict[str, float] = {}
        self._is_ready = False

    def ask(self, until: float, method: str, *args: Any) -> Steps[Any]:
        """Call ``method`` of the document store, and return its reply.

        If the store throttles the call, pause and retry, but not beyond the time ``until``.
        """
        while True:
            began = self._clock()
            reply = yield Call(method, args, max(LEAST_CALL_S, until - began))
            if isinstance(reply, Throttled):
                pause_s = reply.pause_s * (1 + self._random() / 2)
                if self._clock() + pause_s >= until:
                    raise reply
                yield Pause(pause_s)
            elif isinstance(reply, Exception):
                raise reply
            else:
                if method == "read":
                    self.request_s += (self._clock() - began - self.request_s) / 8
                return reply

    def _pause(self, pause_s: float, until: float) -> Pause:
        return Pause(max(0.0, min(pause_s, until - self._clock())))

    def prepare(self, until: float) -> Steps[None]:
        """Get ready to send a request to the document store. ``until`` is the deadline.

        On first use, check the store's data format. Also read the store's clock if there is no recent reading.
        """
        if not self._is_ready:
            yield from check_store(functools.partial(self.ask, until), self._environment.new_id)
            yield from self.read_clock(until)
            self._is_ready = True
        elif self.timing.is_stale:
            yield from self.read_clock(until)

    def read_clock(self, until: float) -> Steps[None]:
        """Read the store's clock, giving up at the time ``until``."""
        return self.timing.read(functools.partial(self.ask, until))

    def read(self, form: Format[S], key: str, name: str, known: Known[S] | None, until: float) -> Steps[Known[S]]:
        """Read and deserialize the database record ``key``. Return an empty result if the record does not exist.

        ``until`` is the deadline. ``known`` is the result of the previous read, or None.
        """
        asked_at = self._clock()
        found: Document | None = yield from self.ask(until, "read", key)
        if found is None:
            return Known(asked_at=asked_at, answered_at=self._clock())
        state = None if known is None else known.state
        known = from_text(form, name, found.text, found.version, state, self.timing)
        return known._replace(asked_at=asked_at, answered_at=self._clock())

    def _write(self, key: str, text: str, version: Any, until: float) -> Steps[Any]:
        if len(text) > self._environment.most_bytes:
            raise Misuse(
                f"the stored data for {key} would have {len(text):,} bytes, but this store allows at most "
                f"{self._environment.most_bytes:,}; write a smaller value, or for a lock, let fewer clients "
                "wait, since each waiter is stored too"
            )
        if every_s := self._environment.write_every_s:
            early_s = self._written_at.get(key, -every_s) + every_s - self._clock()
            if early_s > 0:
                yield self._pause(early_s, until)
            if len(self._written_at) >= WRITE_TIMES_KEPT:
                self._written_at.clear()
            self._written_at[key] = self._clock()
        return (yield from self.ask(until, "write", key, text, version))

    def change(
        self,
        form: Format[S],
        key: str,
        name: str,
        known: Known[S] | None,
        decide: Callable[[S | None, bool], Outcome[S | None, T]],
        keep: Callable[[Known[S]], None],
        until: float,
        *,
        is_newest: bool = False,
        is_urgent: bool = False,
    ) -> Steps[T]:
        """Update the database record ``key`` by compare-and-swap, retrying on conflicts until the deadline ``until``.

        The callback ``decide`` gets the current content. It returns the new content, and a result
        for this method to return.

        - ``form`` converts the content to and from JSON.
        - ``name`` is the record's readable name, such as a lock's name.
        - ``known`` is the cached copy of the record, or None.
        - ``keep`` is called to update the cache after each read and each successful write.
        """
        if known is None:
            known, is_newest = (yield from self.read(form, key, name, None, until)), True
            keep(known)
        attempts: dict[str, Outcome[S | None, T]] = {}
        unanswered: OutcomeUnknown | None = None
        may_be_done = False

        def found_out(reading: Steps[R]) -> Steps[R]:
            """Run a read. If it fails, nothing can tell whether the attempts so far were executed."""
            try:
                return (yield from reading)
            except Unavailable as error:
                if attempts:
                    raise unanswered or OutcomeUnknown(*error.args) from error
                raise

        while True:
            outcome = decide(known.state, may_be_done)
            if outcome.first is not None:
                yield from found_out(outcome.first())
                continue
            if outcome.state is not known.state and outcome.state is not None:
                id, asked_at = self._environment.new_id(), self._clock()
                writes, recent = known.writes + 1, (*known.recent, id)[-RECENT:]
                text = to_text(form, name, outcome.state, writes, recent)
                try:
                    version = yield from self._write(key, text, known.version, until)
                except OutcomeUnknown as error:
                    version, unanswered = None, error
                except Unavailable as error:
                    if unanswered is not None or may_be_done:  # an earlier attempt may have been executed
                        raise OutcomeUnknown(*error.args) from error
                    raise
                if version is not None:
                    keep(Known(outcome.state, version, writes, recent, asked_at, self._clock(), True))
                    yield from self._ring(outcome.signals, until)
                    return outcome.reply
                attempts[id] = outcome
                conflicts = len(attempts) - URGENT_ATTEMPTS * is_urgent
                if conflicts > 0:
                    longest_s = self.request_s * 2 ** min(conflicts, 10)
                    yield self._pause(min(MOST_PAUSE_S, longest_s) * self._random(), until)
            elif is_newest:
                return outcome.reply
            before = known
            known, is_newest = (yield from found_out(self.read(form, key, name, known, until))), True
            keep(known)
            for id in known.recent:
                if id in attempts:
                    yield from self._ring(attempts[id].signals, until)
                    return attempts[id].reply
            if attempts and known.version != before.version:
                # A database record lists the ids of its last `RECENT` writes, and ours is not among them. But if there
                # were more writes than that, ours may have succeeded and dropped off the list.
                may_be_done |= not before.writes < known.writes <= before.writes + RECENT
            if self._clock() >= until:
                why = f"{name} could not be changed in time: the store is slow, or many clients write to it at once"
                raise unanswered or (OutcomeUnknown if may_be_done else Unavailable)(why)

    def _ring(self, signals: Sequence[tuple[str | None, Signal]], until: float) -> Steps[None]:
        """Send notifications to other clients, by writing them to each client's inbox record in the
        database. Errors are ignored.

        ``signals`` lists (recipient's id, notification) pairs, and ``until`` is the deadline. Do nothing if clients of
        this database do not use inboxes.
        """
        if not self._environment.waits:
            return
        for inbox in dict.fromkeys(inbox for inbox, _ in signals if inbox and inbox != self._inbox):
            theirs = [one for to, one in signals if to == inbox]
            ask = functools.partial(self.ask, until)
            yield from ring(ask, self._environment.new_id, self._environment.wall(), inbox, theirs)
